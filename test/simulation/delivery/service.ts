import { EventEmitter } from 'node:events'
import {
  type Aggregates,
  aggregates,
  type DropInfo,
  followWal,
  type HealthReport,
  health,
  json,
  type Logger,
  openWal,
  type Wal,
  type WalError,
  type WalReader,
} from '../../../src/index.js'
import type { Run, Scenario } from '../run.js'
import { clock, MINUTE, never, SECOND, since, sleep } from '../time.js'
import { Disk } from '../world/disk.js'
import { Consumer, FOLLOWER_POLL_MS } from './consumer.js'
import { LogModel, type Message, type Payload } from './model.js'
import type { Plan } from './scenario.js'

/** How long the log may take to notice that a full disk has space again. */
const SPACE_RETRY_MS = 70 * SECOND

/** A call of the product that has not settled yet. */
export interface Operation {
  readonly name: string
  readonly startedAt: number
  /** Error codes that this call documents for the situation. */
  readonly expected: readonly string[]
}

/** What the oracles can watch. The consumers have events of their own. */
interface ServiceEvents {
  /** `survivingIndex` is the last entry that the previous process had been promised. */
  open: [survivingIndex: number]
  close: []
  rejection: [operation: Operation, error: WalError]
  drop: [drop: DropInfo]
  /** The function of a command is called. `attempt` counts from 1. */
  command: [attempt: number]
  /** Every ten seconds while the log is open. */
  sample: [health: HealthReport]
  /** The world has healed, and the consumers have had time to deliver everything. */
  caughtUp: []
  /** Nothing has been appended for minutes. `diskOperations` counts those of the last two. */
  rest: [health: HealthReport, diskOperations: number]
}

/** The process that owns the log, across its restarts. */
export class Service extends EventEmitter<ServiceEvents> {
  readonly plan: Plan & Scenario
  readonly run: Run
  readonly disk: Disk
  readonly model = new LogModel()
  readonly consumers: Consumer[]
  readonly pending = new Set<Operation>()

  directory = '/log'
  wal!: Wal<Payload>
  follower: WalReader<Payload> | undefined
  deadLetters: Wal<Payload> | undefined
  counters!: Aggregates<number, Payload>
  isUp = false
  /** Advances when the process ends. Code of an earlier life must have no more effects. */
  life = 0
  openedAt = 0
  backupsRunning = 0

  /** When the end of the log was last cut off, by `truncateAfter()`, a crash or a restore. */
  cutAt = -Infinity
  /** The operator has deleted the entries before this index. */
  truncatedBefore = 0
  /** When entries last arrived faster than a consumer can be expected to follow. */
  burstAt = -Infinity
  /** How often the operator's steps had a reason to read the whole log. */
  fullReads = 1
  readonly damages: { path: string; lastIndex: number; until: number; isInHeader: boolean }[] = []
  /** Set once `truncateAfter()` was called for an index in or before a damaged segment. */
  hasCutIntoDamage = false
  hasClockSteppedBack = false
  /** Set from a power loss until the log is open again. */
  hasLostPower = false
  /** Set if the disk became full in that time. */
  mayLackReserve = false
  badDecoder = { every: 1, until: -Infinity }
  #lifecycle: Promise<unknown> = Promise.resolve()
  #isInspecting = false

  constructor(plan: Plan & Scenario, run: Run) {
    super()
    this.setMaxListeners(0)
    this.plan = plan
    this.run = run
    this.disk = new Disk(plan.seed, plan.diskLatencyMs ?? 0)
    this.consumers = plan.consumers.map((consumer, position) => new Consumer(this, consumer, plan.seed + position))
  }

  consumer(name: string): Consumer {
    return this.consumers.find(consumer => consumer.name === name)!
  }

  /** Whether the log can have found the disk full at or after this time. */
  wasDiskFull(at = clock.now): boolean {
    return at < this.disk.fullUntil + SPACE_RETRY_MS
  }

  get damagedUntil(): number {
    return Math.max(-Infinity, ...this.damages.map(({ until }) => until))
  }

  /** Whether a problem is the lasting result of a truncation that met a damaged segment. */
  hasLostProducers(problem: string): boolean {
    return this.hasCutIntoDamage && /producer sequences/i.test(problem)
  }

  isUndecodable({ id }: Pick<Message, 'id'>): boolean {
    return clock.now < this.badDecoder.until && id % this.badDecoder.every === 5
  }

  health(): HealthReport {
    const reports = [health(this.wal), ...(this.follower ? [health(this.follower)] : [])]
    return { ...reports[0]!, ok: reports.every(({ ok }) => ok), reasons: reports.flatMap(({ reasons }) => reasons) }
  }

  /** Calls the product under the eyes of the oracles. Resolves with undefined if the call rejects. */
  async attempt<T>(name: string, call: () => Promise<T>, expected: string[] = []): Promise<{ value: T } | undefined> {
    const { life } = this
    const operation = { name, startedAt: clock.now, expected }
    this.pending.add(operation)
    try {
      const value = await call()
      return life === this.life ? { value } : never()
    } catch (error) {
      if (life !== this.life) return never()
      this.run.trace(name, 'rejects:', (error as Error).message)
      this.emit('rejection', operation, error as WalError)
      return undefined
    } finally {
      this.pending.delete(operation)
    }
  }

  /** Runs the steps that start or stop something one at a time. */
  inTurn(step: () => unknown): Promise<unknown> {
    return (this.#lifecycle = this.#lifecycle.then(step).catch(this.run.uncaught))
  }

  async start(survivingIndex = 0): Promise<void> {
    const { plan, run } = this
    const common = { encoding: this.#encoding(), fileSystem: this.disk.fileSystem, logger: this.#logger() }
    this.wal = await this.#open('open', () => openWal(this.directory, { ...plan.wal, ...common }))
    run.trace('open', this.directory, this.wal.firstIndex, this.wal.lastIndex)
    this.hasLostPower = false
    this.emit('open', survivingIndex)
    await this.#learnSurvivors()

    if (plan.consumers.some(({ deadLetter }) => deadLetter)) {
      const isSmall = plan.consumers.some(({ deadLetter }) => deadLetter === 'small-log')
      const retention = isSmall ? ({ maxBytes: 65_536, whenFull: 'drop-oldest' } as const) : undefined
      const options = { ...common, reserveBytes: 16_384, retention }
      this.deadLetters = await this.#open('openDeadLetters', () => openWal('/dead-letters', options))
    }
    if (plan.consumers.some(({ isOnFollower }) => isOnFollower)) {
      const options = { ...common, pollIntervalMs: FOLLOWER_POLL_MS }
      this.follower = await this.#open('follow', () => followWal(this.directory, options))
    }

    this.wal.on('pause', () => run.trace('log paused')).on('resume', () => run.trace('log resumed'))
    this.wal.on('drop', drop => {
      run.trace('log dropped', drop)
      this.emit('drop', drop)
    })
    this.counters = aggregates(this.wal, { initial: () => 0, evolve: count => count + 1 })
    this.isUp = true
    this.openedAt = clock.now
    this.fullReads++
    for (const consumer of this.consumers) consumer.start()
  }

  async stop({ drains = true } = {}): Promise<void> {
    this.isUp = false
    if (drains) await Promise.all(this.consumers.map(consumer => consumer.stop()))
    for (const consumer of this.consumers) consumer.abandon()

    await this.attempt('close', () => this.wal.close())
    await this.attempt('closeDeadLetters', async () => this.deadLetters?.close())
    await this.attempt('closeFollower', async () => this.follower?.close())
    await sleep(2 * SECOND)
    this.emit('close')
    this.#endLife()
  }

  async crash(how: 'crash' | 'kill', seed: number): Promise<void> {
    // The events of this instant are still on their way to the model.
    await sleep(0)
    const survivingIndex = how === 'crash' ? this.wal.durableIndex : this.wal.committedIndex
    this.isUp = false
    this.cutAt = clock.now
    this.#endLife()
    for (const consumer of this.consumers) {
      consumer.abandon()
      consumer.ledger.allowRepeats('crash')
    }
    this.disk.crash(how, seed)
    this.hasLostPower = how === 'crash'

    await sleep(SECOND)
    await this.start(survivingIndex)
  }

  /** Whether nothing has disturbed the log for so long that any backlog must be gone. */
  isCalmFor(durationMs: number): boolean {
    const disturbances = [this.openedAt, this.burstAt, this.disk.fullUntil, this.damagedUntil, this.badDecoder.until]
    return since(...disturbances) > durationMs
  }

  #endLife(): void {
    this.life++
    this.backupsRunning = 0
    this.pending.clear()
  }

  /** A supervisor restarts a service that fails to start. */
  async #open<T>(name: string, open: () => Promise<T>): Promise<T> {
    for (;;) {
      const result = await this.attempt(name, open)
      if (result) return result.value
      await sleep(MINUTE / 2)
    }
  }

  /** An append that was in flight when the process ended may or may not have survived. */
  async #learnSurvivors(): Promise<void> {
    const { wal, model } = this
    model.truncateAfter(wal.lastIndex)
    let from = wal.lastIndex + 1
    while (from > wal.firstIndex && !model.byIndex.has(from - 1)) from--
    if (from > wal.lastIndex) return

    this.#isInspecting = true
    const survivors = await this.attempt('replay', () => wal.replay({ from }).toArray(), ['WAL_TRUNCATED'])
    this.#isInspecting = false
    for (const { data, index } of survivors?.value ?? []) model.confirm(model.messages[data.id]!, index)
  }

  #encoding() {
    const upcast = (data: unknown) => {
      if (!this.#isInspecting && this.isUndecodable(data as Payload)) throw new Error('Unknown event type')
      return data as Payload
    }
    const hasBadDecoder = this.plan.steps.some(step => step.do === 'badDecoder')
    return json<Payload>(hasBadDecoder ? { upcast } : {})
  }

  #logger(): Logger {
    const ignore = () => {}
    const trace = (fields: object, message: string) =>
      this.run.trace('logged:', message, (Object(fields).err ?? Object(fields).error)?.message)
    return { debug: ignore, info: ignore, warn: trace, error: trace }
  }
}
