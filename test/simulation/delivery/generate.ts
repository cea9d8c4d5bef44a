// Turns a seed into a plan. Each seed enables a random subset of the features (swarm testing). A theme also enables
// features that only matter together, and that would otherwise meet in one seed of a hundred.
import type { Random } from '../random.js'
import { MINUTE, SECOND } from '../time.js'
import type { SinkFault } from '../world/sink.js'
import type { Actions, ConsumerPlan, Plan, Step } from './scenario.js'

/**
 * - `overflow`: a small log, large entries and a slow sink.
 * - `traits`: an outage of a sink with lasting limits.
 * - `erasure`: deletions and compaction while a sink fails.
 * - `disk`: a full or damaged disk.
 * - `crowd`: more failing keys than a run keeps track of.
 */
type Theme = 'none' | 'overflow' | 'traits' | 'erasure' | 'disk' | 'crowd'
type Operation = Exclude<keyof Actions, 'write' | 'sinkFault'>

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
      random.maybe(0.02, 'crowd') ?? random.pick('none', 'overflow', 'overflow', 'traits', 'traits', 'erasure', 'disk')
    this.#density = random.pick(0.2, 0.35, 0.5)
    this.#healsAt = (this.#forTheme({ traits: 15, crowd: 5 }) ?? random.pick(5, 10, 20)) * MINUTE
    this.#keys = this.#forTheme({ crowd: 5000 }) ?? random.pick(this.#theme === 'erasure' ? 2 : 0, 1, 3, 3, 8, 8, 40)
  }

  plan(): Plan {
    const random = this.#random
    const consumers = Array.from({ length: random.pick(1, 1, 1, 2) }, (_, position) => this.#consumer(position))
    const wal = this.#wal(consumers)
    if (wal.retention?.maxBytes !== undefined && wal.retention.whenFull !== 'drop-oldest')
      for (const consumer of consumers) consumer.appends = undefined

    const anyConsumer = () => random.pick(...consumers).name
    const steps = [...this.#writes(), ...this.#sinkFaults(anyConsumer)]
    for (const name of this.#operations()) {
      // Races need two steps at almost the same time.
      const at = random.chance(0.4) ? random.pick(...steps).at + random.pick(1, 30, 2000) : this.#anyTime()
      if (at < this.#healsAt) steps.push({ at, do: name, ...this.#argumentsOf(name, anyConsumer()) } as Step)
    }
    steps.sort((a, b) => a.at - b.at)

    return { healsAt: this.#healsAt, diskLatencyMs: random.maybe(0.4, 2, 20), wal, consumers, steps }
  }

  #consumer(position: number): ConsumerPlan {
    const random = this.#random
    const isCrowd = this.#theme === 'crowd'
    const isSequential = !isCrowd && random.chance(0.45)
    const isOnFollower = random.maybe(position === 0 ? 0.02 : 0.4, true)
    const persistent = ['retry', 'by-status', 'http'] as const
    const impatient = ['three-attempts', 'dead-letter', 'skip', 'stop'] as const
    return {
      name: `c${position}`,
      policy:
        this.#theme === 'traits' || isCrowd
          ? random.pick(...persistent)
          : random.pick(...persistent, ...persistent, ...impatient, 'webhooks'),
      sinkLatencyMs: random.pick(1, 20, 200),
      options: {
        concurrency: isSequential ? undefined : random.pick(1, 2, 4, 16),
        lingerMs: isSequential ? random.maybe(0.4, 200, 5 * SECOND, 90 * SECOND) : undefined,
        wholeBatches: isSequential ? random.maybe(0.3, true) : undefined,
        chunkMaxEntries: random.maybe(0.4, 1, 8, 100),
        chunkMaxBytes: random.maybe(0.15, 2000, 1024 * KIB),
        handlerTimeoutMs: random.maybe(0.6, 2 * SECOND, 30 * SECOND),
        maxAgeMs: random.maybe(0.2, 25 * SECOND, 4 * MINUTE),
      },
      retry: isCrowd
        ? { minDelayMs: MINUTE, maxDelayMs: 2 * MINUTE }
        : { maxDelayMs: random.maybe(0.4, 2 * SECOND, MINUTE, 2 * MINUTE), jitter: random.maybe(0.2, true) },
      agent: random.maybe(0.3, 'fixed', 'function'),
      checkpointIntervalMs: random.maybe(0.2, 1, 5 * SECOND, 2 * MINUTE),
      filter: random.maybe(isCrowd ? 0 : 0.35, 'prefix', 'data', 'metadata'),
      onLost: random.maybe(0.85, 'log', 'log', 'sink'),
      deadLetter: random.maybe(0.4, 'log', 'small-log'),
      isStepwise: random.maybe(0.15, true),
      appends: random.maybe(isOnFollower ? 0 : 0.2, true),
      isOnFollower,
    }
  }

  #wal(consumers: ConsumerPlan[]): Plan['wal'] {
    const random = this.#random
    const isOverflow = this.#theme === 'overflow'
    const hasFollower = consumers.some(consumer => consumer.isOnFollower)
    const limits = {
      maxBytes: random.maybe(isOverflow ? 1 : 0.5, 64 * KIB, 128 * KIB, (isOverflow ? 256 : 512) * KIB),
      maxSegments: random.maybe(0.15, 2, 5),
      maxAgeMs: random.maybe(0.2, MINUTE, 10 * MINUTE),
      deleteConsumed: random.maybe(hasFollower ? 0 : 0.15, true),
    }
    const retention = {
      ...limits,
      whenFull: random.maybe(isOverflow ? 0.7 : 0.5, 'drop-oldest'),
      holdForConsumers: limits.deleteConsumed
        ? consumers.map(({ name }) => name)
        : random.maybe(0.25, false, consumers[0]!.isOnFollower ? false : ['c0']),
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

  #writes(): Step[] {
    const random = this.#random
    const keys = this.#keys
    if (this.#theme === 'crowd')
      return [{ at: 0, do: 'write', via: 'batch', count: 450, everyMs: 100, bytes: 20, keys, seed: random.below(1e6) }]

    const methods = ['append' as const, ...random.some(this.#density, 'batch', 'producer', 'command', 'stream')]
    const hasDeletions = this.#theme === 'erasure' || random.chance(this.#density)
    return Array.from({ length: random.pick(1, 2, 3) }, (_, position) => {
      const isSteady = position === 0 && (this.#theme === 'traits' || random.chance(0.6))
      const count = isSteady ? random.pick(60, 100, 200) : random.pick(3, 20, 60, 150)
      return {
        at: isSteady || random.chance(0.3) ? 0 : this.#anyTime(),
        do: 'write',
        via: random.pick(...methods),
        count,
        everyMs: isSteady ? this.#healsAt / count : random.pick(0, 0, 10, SECOND, 10 * SECOND),
        bytes: this.#theme === 'overflow' ? random.pick(1000, 3000) : random.pick(20, 20, 400, 400, 3000),
        keys,
        seed: random.below(1e6),
        key: this.#maybeKey(isSteady ? 0 : 0.5),
        deletes: random.maybe(hasDeletions ? 0.8 : 0, 0.03, 0.3),
        thinkMs: random.maybe(0.3, 10, 300),
      }
    })
  }

  #sinkFaults(anyConsumer: () => string): Step[] {
    const random = this.#random
    const step = (fault: SinkFault, at: number, forMs: number): Step => {
      return { at, do: 'sinkFault', consumer: anyConsumer(), fault, forMs }
    }

    if (this.#theme === 'crowd') return [step(this.#fault('down', 0.3), 0, this.#healsAt)]
    if (this.#theme === 'traits') {
      const traits = [random.pick('rate', 'size', 'age', 'slow'), ...random.some(this.#density, 'rate', 'size')]
      const outage = step(this.#fault(random.pick('down', 'hang'), 0.2), 20 * SECOND, random.pick(1, 7) * MINUTE)
      return [...traits.map(kind => step(this.#fault(kind, 0.2), 0, this.#healsAt)), outage]
    }

    const any = ['down', 'down', 'hang', 'slow', 'rate', 'size', 'age', 'poison', 'refuse', 'flaky'] as const
    const themed = this.#forTheme<SinkFault['kind'][]>({ overflow: ['down', 'slow', 'slow'], erasure: ['down'] }) ?? []
    return [...random.some(0.6 * this.#density, ...any), ...random.some(0.7, ...themed)].map(kind =>
      step(this.#fault(kind, 0.65), random.chance(0.4) ? 0 : this.#anyTime(), this.#anyDuration()),
    )
  }

  #fault(kind: SinkFault['kind'], keyProbability: number): SinkFault {
    const random = this.#random
    const keyPrefix = this.#maybeKey(keyProbability)
    switch (kind) {
      case 'slow':
        return { kind, keyPrefix, msPerEntry: random.pick(100, 1500, 10 * SECOND) }
      case 'flaky':
        return { kind, keyPrefix, probability: random.pick(0.05, 0.3) }
      case 'poison':
        return { kind, keyPrefix, every: random.pick(7, 97) }
      case 'age':
        return { kind, keyPrefix, olderThanMs: random.pick(30 * SECOND, 5 * MINUTE) }
      case 'size':
        return { kind, maxEntries: random.pick(1, 5, 30), status: random.pick(413, 500) }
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
      ...(['trimDeleted', 'backup', 'restore', 'copy', 'clockStep'] as const),
      ...(['diskFull', 'badSector', 'flipBit', 'badDecoder'] as const),
    ]
    const themed = this.#forTheme<Operation[]>({
      overflow: ['restart'],
      erasure: ['compact', 'compact', 'restart', 'trimDeleted'],
      disk: ['diskFull', 'diskFull', 'restart', 'backup', 'compact', this.#random.pick('badSector', 'flipBit')],
      crowd: ['restart'],
    })
    const probability = this.#density * (this.#forTheme({ traits: 0.1, crowd: 0.2 }) ?? 0.6)
    return [...this.#random.some(0.7, ...(themed ?? [])), ...this.#random.some(probability, ...any)]
  }

  #argumentsOf(name: Operation, consumer: string): object {
    const random = this.#random
    const fraction = random.below(100) / 100
    const forMs = this.#anyDuration()
    const byName: Partial<Actions> = {
      restart: { drains: random.maybe(0.5, true) },
      powerLoss: { seed: random.below(100) },
      kill: { seed: random.below(100) },
      pauseConsumer: { consumer, forMs: random.pick(0, forMs) },
      seek: { consumer, fraction: random.pick(fraction, fraction, 1) },
      waitForProcessed: { consumer },
      compact: { ignoresHolds: random.maybe(0.4, true) },
      truncateBefore: { fraction },
      truncateAfter: { count: random.below(40) },
      clockStep: { byMs: random.pick(-DAY, DAY) },
      diskFull: { freeBytes: random.pick(0, 20_000), forMs },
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
