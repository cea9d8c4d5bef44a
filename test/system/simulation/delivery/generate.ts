// Turns a seed into a plan. Each seed enables a random subset of the features (swarm testing). A theme also enables
// features that only matter together, and that would otherwise meet in one seed of a hundred.
import type { Random } from '../../../helpers/random.js'
import { MINUTE, SECOND } from '../time.js'
import type { SinkFault } from '../world/sink.js'
import { NO_SPACE } from './policy.js'
import type { Actions, ConsumerPlan, Plan, Step } from './scenario.js'

/**
 * - `overflow`: a small log, large entries and a slow sink.
 * - `traits`: an outage of a sink with lasting limits.
 * - `failures`: a sink that fails in several ways, and little else.
 * - `erasure`: deletions and compaction while a sink fails.
 * - `disk`: a full or damaged disk.
 * - `readers`: tails and replays, and bursts that are larger than what retention keeps.
 * - `crowd`: more failing keys than a run keeps track of.
 * - `flood`: appends that arrive faster than a slow disk commits, so that some are always pending while retention is due.
 * - `bulk`: writes that outgrow the default reserve, and a disk that fills just before the process ends in one of them.
 * - `history`: a late restart during an outage, behind many delivered segments on a slow disk.
 */
type Theme =
  | 'none'
  | 'overflow'
  | 'traits'
  | 'failures'
  | 'erasure'
  | 'disk'
  | 'readers'
  | 'crowd'
  | 'flood'
  | 'history'
  | 'bulk'
type Operation = Exclude<keyof Actions, 'write' | 'read' | 'sinkFault'>

const POLICIES = ['default', 'default', 'dead-letter', 'skip', 'stop'] as const
const DEAD_LETTERS = ['function', 'function', 'log', 'small-log', 'lazy-log', 'foreign-log'] as const
const REPORT_FAULTS: SinkFault[] = [
  { kind: 'down' },
  { kind: 'down', status: NO_SPACE },
  { kind: 'hang' },
  { kind: 'store-then-fail', probability: 0.3 },
]
const SLOW_DISK_MS = 20
const BULK_EVERY_MS = 10 * SECOND
const KIB = 1024
const DAY = 24 * 60 * MINUTE

export function generate(random: Random): Plan {
  return new Generator(random).plan()
}

class Generator {
  readonly #random: Random
  readonly #theme: Theme
  /** The probability that a feature is enabled. */
  readonly #density: number
  readonly #healsAt: number
  readonly #keys: number

  constructor(random: Random) {
    this.#random = random
    // A crowd costs as much as ten other runs.
    this.#theme =
      random.maybe(0.005, 'crowd') ??
      random.maybe(0.08, 'flood', 'history', 'history', 'bulk') ??
      random.pick('none', 'overflow', 'overflow', 'traits', 'failures', 'failures', 'erasure', 'disk', 'readers')
    this.#density = random.pick(0.2, 0.35, 0.5)
    this.#healsAt = (this.#forTheme({ traits: 8, crowd: 3 }) ?? random.pick(3, 5, 10)) * MINUTE
    this.#keys = this.#forTheme({ crowd: 5000 }) ?? random.pick(this.#theme === 'erasure' ? 2 : 0, 1, 3, 3, 8, 8, 20)
  }

  plan(): Plan {
    const random = this.#random
    const consumers = Array.from({ length: random.pick(1, 1, 1, 2) }, (_, position) => this.#consumer(position))
    const wal = this.#wal(consumers)
    if (wal.retention?.maxBytes !== undefined && wal.retention.whenFull !== 'drop-oldest')
      for (const consumer of consumers) consumer.appends = undefined

    const needsBatches = consumers.some(({ options }) => options.wholeBatches)
    const anyConsumer = () => random.pick(...consumers).name
    const steps = [...this.#writes(needsBatches), ...this.#sinkFaults(anyConsumer)]
    if (this.#theme === 'history') steps.push({ at: this.#healsAt - random.pick(30, 35, 40) * SECOND, do: 'restart' })
    if (this.#theme === 'bulk') steps.push(...this.#endInWrite(steps[0]!.at))
    for (const name of this.#operations()) {
      // During a recovery, that would take the space which the reserve has freed.
      if (this.#theme === 'bulk' && name === 'diskFull') continue
      // Races need two steps at almost the same time.
      const at = random.chance(0.4) ? random.pick(...steps).at + random.pick(1, 30, 2000) : this.#anyTime()
      if (at < this.#healsAt) steps.push({ at, do: name, ...this.#argumentsOf(name, anyConsumer()) } as Step)
    }
    steps.push(...this.#reads(steps))
    steps.sort((a, b) => a.at - b.at)

    const diskLatencyMs =
      this.#forTheme({ flood: SLOW_DISK_MS, history: SLOW_DISK_MS, bulk: SLOW_DISK_MS }) ??
      random.maybe(0.4, 2, SLOW_DISK_MS)
    return { healsAt: this.#healsAt, diskLatencyMs, wal, consumers, steps }
  }

  /** The first write grows the reserve, which takes about twenty operations. A failed fsync leaves a whole write to copy. */
  #endInWrite(firstAt: number): Step[] {
    const random = this.#random
    const seed = random.below(100)
    const full = { do: 'diskFull', freeBytes: random.pick(0, 0, 20_000, 500_000), forMs: 40 * SECOND } as const
    if (random.chance(0.5)) {
      const at = firstAt + random.below(30) * SLOW_DISK_MS
      return [
        { at, ...full },
        { at: at + 1, do: random.pick('kill', 'powerLoss'), seed },
      ]
    }
    const at = firstAt + BULK_EVERY_MS
    return [
      { at: at - 1, do: 'failSync', endsBy: random.pick('kill', 'kill', 'crash'), seed },
      { at: at + SECOND / 2, ...full },
    ]
  }

  #consumer(position: number): ConsumerPlan {
    const random = this.#random
    const isCrowd = this.#theme === 'crowd'
    const isSequential = !isCrowd && this.#theme !== 'history' && random.chance(0.45)
    const isOnFollower = random.maybe(position === 0 ? 0.02 : 0.4, true)
    const persistent = ['retry', 'by-status', 'http', 'webhooks'] as const
    const isPersistent = this.#theme === 'traits' || this.#theme === 'history' || isCrowd
    const policy = random.pick(...persistent, ...(isPersistent ? [] : POLICIES))
    const fitting = DEAD_LETTERS.filter(kind => this.#theme !== 'bulk' || kind !== 'small-log')
    const deadLetter = random.maybe(policy === 'dead-letter' ? 1 : isCrowd ? 0 : 0.6, ...fitting)
    const retry = {
      attempts: random.maybe(isPersistent ? 0 : 0.3, 1, 3, 4),
      whenExhausted: random.maybe(isPersistent ? 0 : 0.3, 'skip', 'stop', deadLetter && 'dead-letter'),
      minDelayMs: random.maybe(0.3, SECOND, 5 * SECOND),
      maxDelayMs: random.maybe(0.6, 5 * SECOND, 30 * SECOND, MINUTE),
      jitter: random.maybe(0.2, true, 0.5, false),
    }
    return {
      name: `c${position}`,
      policy,
      sinkLatencyMs: random.pick(1, 20, 200),
      options: {
        concurrency: isSequential ? undefined : random.pick(1, 2, 4, 16),
        lingerMs: isSequential ? random.maybe(0.4, 200, 5 * SECOND, 90 * SECOND) : undefined,
        wholeBatches: isSequential ? random.maybe(0.3, true) : undefined,
        chunkMaxEntries: random.maybe(0.4, 1, 3, 8, 100),
        chunkMaxBytes: random.maybe(0.15, 2000, 10_000, 1024 * KIB),
        handlerTimeoutMs: random.maybe(0.6, 2 * SECOND, 30 * SECOND),
        maxAgeMs: random.maybe(0.25, 25 * SECOND, 2 * MINUTE),
        maxRejectionsInRow: random.maybe(0.3, 2, 1000),
      },
      retry: isCrowd ? { minDelayMs: MINUTE, maxDelayMs: 2 * MINUTE } : random.maybe(0.75, retry),
      agent: random.maybe(0.3, 'fixed', 'function'),
      variesHeaders: random.maybe(policy === 'webhooks' ? 0.3 : 0, true),
      sendsNdjson: random.maybe(policy === 'webhooks' && !isSequential ? 0.5 : 0, true),
      failures: random.maybe(policy === 'http' || policy === 'webhooks' ? 0.5 : 0, 'in-body', 'broken', 'early-200'),
      checkpointIntervalMs: random.maybe(0.2, 1, 5 * SECOND, 2 * MINUTE),
      stallTimeoutMs: random.maybe(0.4, 20 * SECOND, 2 * MINUTE),
      filter: random.maybe(isCrowd ? 0 : 0.35, 'prefix', 'data', 'metadata'),
      hasOnLost: random.maybe(0.85, true),
      deadLetter,
      appends: random.maybe(isOnFollower ? 0 : 0.2, true),
      isOnFollower,
    }
  }

  #wal(consumers: ConsumerPlan[]): Plan['wal'] {
    const random = this.#random
    if (this.#theme === 'flood')
      return { retention: { maxSegments: 2, holdForConsumers: random.maybe(0.7, false) }, segmentMaxBytes: 16 * KIB }
    if (this.#theme === 'history') return { segmentMaxBytes: 16 * KIB, compression: random.maybe(0.7, 'gzip') }
    if (this.#theme === 'bulk') return { retention: random.maybe(0.3, { maxSegments: 2 }) }

    const isOverflow = this.#theme === 'overflow'
    const hasFollower = consumers.some(consumer => consumer.isOnFollower)
    const hasReaders = this.#theme === 'readers'
    const limits = {
      maxBytes: random.maybe(isOverflow ? 1 : 0.25, 256 * KIB, 256 * KIB, 384 * KIB),
      maxSegments: random.maybe(hasReaders ? 0.8 : 0.15, 2, 5),
      maxAgeMs: random.maybe(0.2, MINUTE, 3 * MINUTE),
      deleteConsumed: random.maybe(hasFollower ? 0 : 0.15, true),
    }
    const retention = {
      ...limits,
      whenFull: random.maybe(isOverflow ? 0.6 : 0.5, 'drop-oldest'),
      // A consumer that is not listed holds too.
      holdForConsumers: limits.deleteConsumed
        ? consumers.slice(0, random.pick(1, 2)).map(({ name }) => name)
        : random.maybe(hasReaders ? 0.9 : 0.25, false, consumers[0]!.isOnFollower ? false : ['c0']),
    }
    return {
      retention: Object.values(limits).some(Boolean) ? retention : undefined,
      // A follower sees only what is synced.
      sync: random.maybe(0.3, { intervalMs: SECOND }, hasFollower ? 'always' : 'never'),
      segmentMaxBytes: random.maybe(limits.maxBytes ? 0 : 0.8, 16 * KIB, 64 * KIB),
      compression: random.maybe(0.15, 'gzip'),
      readCacheBytes: random.maybe(0.4, 64 * KIB),
      reserveBytes: random.maybe(0.67, 32 * KIB),
    }
  }

  #writes(needsBatches: boolean): Step[] {
    const random = this.#random
    const keys = this.#keys
    if (this.#theme === 'crowd')
      return [{ at: 0, do: 'write', via: 'batch', count: 330, everyMs: 100, bytes: 20, keys, seed: random.below(1e6) }]
    // It lasts 40 s, which is longer than the oracle waits for a deletion.
    if (this.#theme === 'flood')
      return [
        {
          at: 0,
          do: 'write',
          via: 'append',
          count: 2000,
          everyMs: SLOW_DISK_MS,
          bytes: 20,
          keys,
          seed: random.below(1e6),
        },
      ]
    if (this.#theme === 'bulk') {
      const [bytes, seed] = [random.pick(140_000, 300_000, 700_000), random.below(1e6)]
      return [{ at: 5 * SECOND, do: 'write', via: 'append', count: 5, everyMs: BULK_EVERY_MS, bytes, keys, seed }]
    }
    if (this.#theme === 'history') {
      const everyMs = this.#healsAt / 150
      return [{ at: 0, do: 'write', via: 'append', count: 150, everyMs, bytes: 16_000, keys, seed: random.below(1e6) }]
    }

    const methods = [
      'append' as const,
      ...random.some(this.#density, 'batch', 'producer', 'command', 'stream', 'import'),
    ]
    const hasDeletions = this.#theme === 'erasure' || random.chance(this.#density)
    return Array.from({ length: random.pick(1, 2, 2) }, (_, position) => {
      const isSteady = position === 0 && (this.#theme === 'traits' || random.chance(0.6))
      const via = needsBatches && position === 0 ? 'batch' : random.pick(...methods)
      const count = isSteady ? random.pick(40, 60, 100) : random.pick(3, 20, 20, 60)
      return {
        at: isSteady || random.chance(0.3) ? 0 : this.#anyTime(),
        do: 'write',
        via,
        count: via === 'batch' ? Math.ceil(count / 2) : count,
        everyMs: isSteady
          ? ((via === 'batch' ? 2 : 1) * this.#healsAt) / count
          : random.pick(0, 0, 10, SECOND, 10 * SECOND),
        bytes: ['overflow', 'readers'].includes(this.#theme)
          ? random.pick(5000, 10_000)
          : random.pick(20, 20, 400, 400, 3000),
        keys,
        seed: random.below(1e6),
        key: this.#maybeKey(isSteady ? 0 : 0.5),
        deletes: random.maybe(hasDeletions ? 0.8 : 0, 0.03, 0.3),
        backdatesMs: random.maybe(0.15, 20 * SECOND, 5 * MINUTE),
        thinkMs: random.maybe(0.3, 10, 300),
      }
    })
  }

  /** Readers begin just before or after another step. */
  #reads(steps: Step[]): Step[] {
    const random = this.#random
    const probability =
      this.#forTheme({ readers: 1, crowd: 0, flood: 0, history: 0, bulk: 0 }) ?? random.pick(0, this.#density)
    return random.some(probability, ...steps).map(step => ({
      at: Math.max(0, step.at + random.pick(-500, 0, 1, 30)),
      do: 'read',
      count: step.do === 'write' ? 10 : 3,
      seed: random.below(1e6),
    }))
  }

  #sinkFaults(anyConsumer: () => string): Step[] {
    const random = this.#random
    const step = (fault: SinkFault, at: number, forMs: number): Step => {
      return { at, do: 'sinkFault', consumer: anyConsumer(), fault, forMs }
    }

    if (this.#theme === 'crowd') return [step(this.#fault('down', 0.3), 0, this.#healsAt)]
    if (this.#theme === 'history') return [step(this.#fault('down', 0.2), this.#healsAt - 50 * SECOND, 50 * SECOND)]
    if (this.#theme === 'traits') {
      const traits = [random.pick('rate', 'size', 'age', 'slow'), ...random.some(this.#density, 'rate', 'size')]
      const outage = step(this.#fault(random.pick('down', 'hang'), 0.2), 20 * SECOND, random.pick(1, 4) * MINUTE)
      return [...traits.map(kind => step(this.#fault(kind, 0.2), 0, this.#healsAt)), outage]
    }

    const failures = ['down', 'hang', 'rate', 'size', 'poison', 'refuse', 'flaky', 'store-then-fail'] as const
    const any = [...failures, 'down', 'slow', 'age'] as const
    const themed = this.#forTheme<SinkFault['kind'][]>({
      overflow: ['down', 'down', 'slow'],
      erasure: ['down'],
      failures: ['down', random.pick('poison', 'refuse'), random.pick(...failures)],
    })
    return [...random.some(0.4 * this.#density, ...any), ...random.some(0.7, ...(themed ?? []))].map(kind =>
      step(this.#fault(kind, 0.45), random.chance(0.4) ? 0 : this.#anyTime(), this.#anyDuration()),
    )
  }

  #fault(kind: SinkFault['kind'], keyProbability: number): SinkFault {
    const random = this.#random
    const keyPrefix = this.#maybeKey(keyProbability)
    const outage = random.maybe(0.6, 301, 401, 403, 404, 408, 409, 500, 502)
    const refusal = random.maybe(0.6, 413, 422)
    switch (kind) {
      case 'down':
        return { kind, keyPrefix, status: outage, retryAfterMs: random.maybe(0.2, 3 * SECOND, 45 * SECOND) }
      case 'refuse':
        return { kind, keyPrefix, status: refusal }
      case 'slow':
        return { kind, keyPrefix, msPerEntry: random.pick(100, 1500, 10 * SECOND) }
      case 'flaky':
      case 'store-then-fail':
        return { kind, keyPrefix, status: outage, probability: random.pick(0.05, 0.3) }
      case 'poison':
        return { kind, keyPrefix, status: refusal, every: random.pick(7, 97) }
      case 'age':
        return { kind, keyPrefix, olderThanMs: random.pick(30 * SECOND, 150 * SECOND) }
      case 'size':
        return { kind, maxEntries: random.pick(1, 5, 30), status: random.pick(413, 413, 500) }
      case 'rate': {
        const intervalMs = random.pick(500, 2 * SECOND, 20 * SECOND)
        return { kind, keyPrefix, intervalMs, sendsRetryAfter: random.maybe(0.6, true) }
      }
      default:
        return { kind, keyPrefix }
    }
  }

  #operations(): Operation[] {
    const any: Operation[] = [
      ...(['restart', 'restart', 'powerLoss', 'kill', 'pauseConsumer', 'pauseConsumer', 'seek', 'seek'] as const),
      ...(['waitForProcessed', 'rotate', 'compact', 'compact', 'truncateBefore', 'truncateAfter'] as const),
      ...(['trimDeleted', 'backup', 'restore', 'copy', 'clockStep', 'reset', 'reportFault'] as const),
      ...(['diskFull', 'failSync', 'failSync', 'badSector', 'flipBit', 'badDecoder'] as const),
    ]
    const themed = this.#forTheme<Operation[]>({
      overflow: [this.#random.pick('restart', 'kill'), this.#random.pick('backup', 'reportFault')],
      failures: [this.#random.pick('restart', 'kill', 'powerLoss'), this.#random.pick('seek', 'reportFault')],
      erasure: ['compact', 'compact', 'restart', 'trimDeleted'],
      disk: [
        'diskFull',
        'diskFull',
        'failSync',
        'restart',
        'backup',
        'compact',
        this.#random.pick('badSector', 'flipBit'),
      ],
      crowd: ['restart'],
    })
    const probability =
      this.#density *
      (this.#forTheme({ traits: 0.1, failures: 0.1, crowd: 0.2, flood: 0.2, history: 0.1, bulk: 0.1 }) ?? 0.5)
    return [...this.#random.some(0.7, ...(themed ?? [])), ...this.#random.some(probability, ...any)]
  }

  #argumentsOf(name: Operation, consumer: string): object {
    const random = this.#random
    const fraction = random.below(100) / 100
    const forMs = this.#anyDuration()
    const byName: Partial<Actions> = {
      reportFault: { consumer, fault: random.pick(...REPORT_FAULTS), forMs },
      restart: { drains: random.maybe(0.5, true) },
      powerLoss: { seed: random.below(100) },
      kill: { seed: random.below(100) },
      pauseConsumer: { consumer, forMs: random.pick(0, forMs) },
      seek: { consumer, fraction: random.pick(fraction, fraction, 1) },
      waitForProcessed: { consumer },
      compact: { ignoresHolds: random.maybe(0.4, true) },
      truncateBefore: { fraction, sparesFirst: fraction < 0.5 },
      truncateAfter: { count: random.below(40) },
      reset: { gap: random.maybe(0.6, 0, 50) },
      backup: { stallsMs: random.maybe(0.7, 100 * SECOND) },
      clockStep: { byMs: random.pick(-DAY, DAY) },
      diskFull: { freeBytes: random.pick(0, 20_000), forMs },
      failSync: {
        file: random.maybe(0.5, 'checkpoint', 'checkpoint', 'dead-letters'),
        endsBy: random.maybe(0.5, 'kill', 'crash'),
        seed: random.below(100),
      },
      badSector: { fraction, forMs },
      flipBit: { fraction, forMs },
      badDecoder: { every: random.pick(7, 97), forMs },
    }
    return byName[name] ?? {}
  }

  #forTheme<T>(values: Partial<Record<Theme, T>>): T | undefined {
    return values[this.#theme]
  }

  #maybeKey(probability: number): string | undefined {
    const hasKey = this.#keys > 0 && this.#random.chance(probability)
    return hasKey ? `k${this.#random.below(Math.min(this.#keys, 4))}` : undefined
  }

  #anyTime(): number {
    return this.#random.below(this.#healsAt)
  }

  #anyDuration(): number {
    return this.#random.pick(3 * SECOND, 40 * SECOND, 200 * SECOND, this.#healsAt, this.#healsAt)
  }
}
