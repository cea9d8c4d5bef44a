import { isWorking } from '../../core/status.js'
import type { Entry, Wal, WalConsumer } from '../../index.js'
import { backoffDelay } from '../../util/backoff.js'
import { deferred } from '../../util/waiters.js'
import { CONSUMER, closeQuietly, countUnsent } from './buffers.js'
import { Forwarder, type Sending } from './forwarder.js'
import type { Problem } from './reporter.js'

const FIRST_PAUSE_MS = 1000
const MAX_PAUSE_MS = 24 * 3_600_000

/** When a buffer's next pass is due. It outlasts an adoption. `pauses` is 0 if there are no refused lines. */
export interface Schedule {
  pauses: number
  /** A monotonic time. */
  dueAt: number
}

export const NOTHING_PLANNED: Readonly<Schedule> = { pauses: 0, dueAt: -Infinity }

interface RefusedLinesConfig extends Sending {
  path: string
  schedule: Schedule
  /** Aborted once the process exits. */
  exiting: AbortSignal
  open(createIfMissing: boolean): Promise<Wal<string>>
}

/**
 * The lines of one buffer that the sink has refused, in a log of their own. They are sent again in *passes*, beside the
 * new lines. One that is refused again returns to the end. Nothing decides whether the line or the sink is at fault.
 *
 * Lines arrive one by one, and new lines would wait for each fsync. So add() does not sync. Instead, sync() precedes each
 * checkpoint of the buffer and of a pass. After a crash, a line can therefore be in both places, but never in neither.
 */
export class RefusedLines {
  readonly #config: RefusedLinesConfig
  #log: { wal: Wal<string>; consumer: WalConsumer<string> } | undefined
  /** Serializes the attempts to open the log. Never rejects. */
  #opening: Promise<unknown> = Promise.resolve()
  #forwarder: Forwarder | undefined
  /** Undefined if there are no lines, so that no pass is running or planned. */
  #cancelPass: (() => void) | undefined = () => {}
  #lastRefusal: unknown
  #isClosed = false
  /** Resolves when the current pass has ended, if there is one. */
  passed: Promise<void>

  constructor(config: RefusedLinesConfig) {
    this.#config = config
    this.passed = this.#passIfDue()
  }

  get remaining(): Problem {
    const lines = this.#log ? countUnsent(this.#log.wal, this.#log.consumer) : 0
    return { lines, reason: this.#forwarder?.remaining.reason ?? this.#lastRefusal }
  }

  async add(line: Entry<string>, refusal: unknown): Promise<void> {
    this.#lastRefusal = refusal
    // The second attempt opens a failed log again.
    await this.#append(line).catch(() => this.#append(line))
    if (this.#cancelPass === undefined) this.#planPass()
  }

  /** Never rejects. A log that refuses to sync is closing, which syncs it, or has failed, which is reported. */
  async sync(): Promise<void> {
    const wal = this.#log?.wal
    if (wal === undefined || wal.durableIndex >= wal.committedIndex) return
    await wal.waitForDurable(wal.committedIndex).catch(() => closeQuietly(wal))
  }

  async close(): Promise<void> {
    this.#isClosed = true
    this.#cancelPass?.()
    await Promise.all([this.#forwarder?.stop(), this.#opening])
    await closeQuietly(this.#log?.wal)
  }

  // ---- passes

  async #passIfDue(): Promise<void> {
    const { clock, path, reporter, schedule } = this.#config
    let hasFailed = false
    try {
      const wal = await this.#open(false)
      if (this.remaining.lines > 0 && clock.monotonic() >= schedule.dueAt && !this.#isClosed) await this.#pass(wal)
    } catch (reason) {
      hasFailed = Object(reason).code !== 'WAL_NOT_FOUND'
      if (hasFailed) reporter.report(`cannot open ${path}, will retry`, { reason })
    }

    this.#cancelPass = undefined
    if (hasFailed || this.remaining.lines > 0) this.#planPass()
    else Object.assign(schedule, NOTHING_PLANNED)
  }

  /**
   * Ends early if sending keeps failing, or with the first line that is refused during an exit. The next pass continues
   * from there, so even a series of short jobs reaches every line.
   */
  async #pass(wal: Wal<string>): Promise<void> {
    // Only whole segments are deleted. If the lines returned to the one that they are read from, each pass would add a copy.
    const from = wal.committedIndex + 1 - this.remaining.lines
    if (from >= wal.segments().at(-1)!.firstIndex) wal.rotate().catch(() => undefined)

    const add = async (line: Entry<string>, refusal: unknown) => {
      await this.add(line, refusal)
      if (this.#config.exiting.aborted) forwarder.endAt(line.index)
    }
    const refused = { add, sync: () => this.sync() }
    const forwarder = new Forwarder({ ...this.#config, wal, refused, lastIndex: wal.committedIndex })
    this.#forwarder = forwarder
    const lastIndex = await Promise.race([forwarder.sent, forwarder.stuck])
    await forwarder.stop()
    if (lastIndex === undefined) return

    // An adoption or a short job closes the log before retention has run.
    await this.sync()
    await wal.truncateBefore(lastIndex + 1).catch(() => undefined)
  }

  #planPass(): void {
    const { clock, schedule } = this.#config
    const now = clock.monotonic()
    if (schedule.dueAt <= now) schedule.dueAt = now + backoffDelay(schedule.pauses++, FIRST_PAUSE_MS, MAX_PAUSE_MS)
    if (this.#isClosed) return

    this.#cancelPass = clock.setTimer(() => {
      this.passed = this.#passIfDue()
    }, schedule.dueAt - now)
  }

  // ---- the log

  /** An append to a full disk stays pending, so a pause counts as its failure. */
  async #append({ data, timestamp }: Entry<string>): Promise<void> {
    const wal = await this.#open(true)
    const paused = deferred<never>()
    const onPause = ({ error }: { error: Error }) => paused.reject(error)
    wal.once('pause', onPause)
    await Promise.race([wal.append(data, { timestamp }), paused.promise]).finally(() => wal.off('pause', onPause))
  }

  async #open(createIfMissing: boolean): Promise<Wal<string>> {
    if (this.#isClosed) throw new Error('The transport is closed')
    const opened = this.#opening.then(async () => {
      if (this.#log !== undefined && isWorking(this.#log.wal)) return this.#log.wal
      await closeQuietly(this.#log?.wal)

      const wal = await this.#config.open(createIfMissing)
      this.#log = { wal, consumer: wal.consumer(CONSUMER) }
      return this.#watchForLoss(wal)
    })
    this.#opening = opened.catch(() => undefined)
    return opened
  }

  /** A log that fails falls back to its durable entries, and the checkpoints will pass the others. */
  #watchForLoss(wal: Wal<string>): Wal<string> {
    let { committedIndex } = wal
    wal.on('commit', ({ lastIndex }) => (committedIndex = lastIndex))
    return wal.on('fail', ({ error }) => {
      const problem = { lines: committedIndex - wal.durableIndex, reason: error }
      this.#config.reporter.reportSum('cannot sync refused lines, may be lost', [problem])
    })
  }
}
