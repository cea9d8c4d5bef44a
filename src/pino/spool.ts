import { platformRules } from '../file-system/platform.js'
import { type ForwardOptions, forwardToHttp } from '../http/forward.js'
import { type AppendableWal, type Logger, openWal, text, type Wal } from '../index.js'
import { shareWal } from '../shared/index.js'
import { pauseOrAbort, settlesWithin, systemClock } from '../util/clock.js'
import type { Reporter } from './reporter.js'

const CONSUMER = 'http'
/** How long the start waits for the log to open. pino gives up on a transport after 10 s. */
const START_MS = 4000
/** How long an exit waits for delivery, so that a short-lived program sends its own lines. */
const EXIT_DELIVERY_MS = 1000
const EXIT_CLOSE_MS = 2000
const RESTART_DELAY_MS = 10_000
/** A single failed request is not worth a report. */
const REPORTED_ATTEMPT = 3
/** These failures are not a mistake in the configuration, so they must not keep the application from starting. */
const TOLERATED_AT_START: readonly unknown[] = ['WAL_NO_SPACE', 'WAL_TIMEOUT', 'WAL_CORRUPT', 'WAL_FAILED']

type OpenLog = AppendableWal<string> & { close(): Promise<void> }

interface SpoolConfig {
  directory: string
  maxBytes: number
  forwarding: ForwardOptions<string>
  reporter: Reporter
}

/** The log on disk. All processes that use the directory append to it, and the one that owns it forwards the lines. */
export class Spool {
  readonly #config: SpoolConfig
  /** Undefined until the log could be opened, and after it has failed. */
  #wal: OpenLog | undefined
  /** The first attempt to open the log. It never rejects. */
  #started: Promise<unknown> | undefined
  /** The last line that this process has stored. */
  #lastIndex = 0

  constructor(config: SpoolConfig) {
    this.#config = config
  }

  get maxBytes(): number {
    return this.#config.maxBytes
  }

  /** Rejects if the configuration is wrong. After any other failure, append() opens the log. */
  async start(): Promise<void> {
    const opening = this.#open().then(wal => {
      this.#wal = wal
    })
    this.#started = opening.catch(() => undefined)

    // A long recovery, or another process that does not answer, must not block an exit.
    if (!(await settlesWithin(systemClock, opening, START_MS))) return
    try {
      await opening
    } catch (error) {
      if (!TOLERATED_AT_START.includes(Object(error).code)) throw error
      this.#config.reporter.report('cannot open the buffer, will retry', { reason: error })
    }
  }

  /** Calls must not overlap. */
  async append(lines: readonly string[]): Promise<void> {
    await this.#started
    if (this.#wal !== undefined && this.#wal.status !== 'open' && this.#wal.status !== 'paused') {
      // A log that has failed accepts nothing until it is opened again. Its error was reported by the failed append.
      await this.#wal.close().catch(() => undefined)
      this.#wal = undefined
    }

    this.#wal ??= await this.#open()
    const { lastIndex } = await this.#wal.appendBatch(lines)
    this.#lastIndex = lastIndex
  }

  /** Never rejects or hangs. What it does not finish, the next start does. */
  async close(): Promise<void> {
    const wal = this.#wal
    if (wal === undefined) return

    await settlesWithin(systemClock, wal.waitForProcessed(CONSUMER, this.#lastIndex), EXIT_DELIVERY_MS)
    await settlesWithin(systemClock, wal.close(), EXIT_CLOSE_MS)
  }

  async #open(): Promise<OpenLog> {
    const { directory, maxBytes } = this.#config
    const options = {
      encoding: text(),
      retention: { maxBytes, whenFull: 'drop-oldest', deleteConsumed: true, holdForConsumers: [CONSUMER] } as const,
      logger: this.#createLogger(),
    }
    if (platformRules().hasSocketFiles) {
      const onOwner = (owned: Wal<string>, signal: AbortSignal) => this.#forward(owned, signal)
      return shareWal(directory, { ...options, onOwner })
    }

    // Windows has no shared logs, so a second process fails with WAL_LOCKED.
    const wal = await openWal(directory, options)
    const closed = new AbortController()
    wal.once('close', () => closed.abort())
    void this.#forward(wal, closed.signal)
    return wal
  }

  /** Forwards lines until `signal` aborts. Never rejects. */
  async #forward(wal: Wal<string>, signal: AbortSignal): Promise<void> {
    const { forwarding, reporter } = this.#config
    // `onLost` would report a drop only after the outage that has caused it.
    const onLost = () => {}
    wal.on('drop', ({ firstIndex, lastIndex }) => {
      reporter.report('buffer full, oldest lines dropped', { lines: lastIndex - firstIndex + 1 })
    })
    const deadLetter = async (_entry: unknown, reason: unknown) => {
      reporter.report('rejected lines skipped', { lines: 1, reason })
    }

    const consumer = wal.consumer(CONSUMER).on('retry', ({ error, attempt }) => {
      if (attempt >= REPORTED_ATTEMPT) reporter.report('cannot send, will retry', { reason: error })
    })

    // A run stops if it cannot read the log or store its checkpoint. It can succeed later, for example after a drop.
    while (!signal.aborted) {
      try {
        await forwardToHttp(consumer, { ...forwarding, deadLetter, onLost, signal })
      } catch (error) {
        if (!signal.aborted) reporter.report('forwarding stopped, will retry', { reason: error })
      }
      if (!signal.aborted) await pauseOrAbort(systemClock, RESTART_DELAY_MS, signal).catch(() => undefined)
    }
  }

  /** Passes on the log's own background failures. Those of the consumer are reported by #forward(). */
  #createLogger(): Logger {
    const error = (fields: { consumer?: string; err?: unknown; error?: unknown }, message = 'error') => {
      if (fields.consumer === undefined) this.#config.reporter.report(message, { reason: fields.err ?? fields.error })
    }
    return { debug() {}, info() {}, warn() {}, error }
  }
}
