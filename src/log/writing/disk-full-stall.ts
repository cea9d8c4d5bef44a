import { WalError } from '../../core/errors.js'
import type { Logger } from '../../core/types.js'
import type { Clock } from '../../util/clock.js'
import type { EventPublisher } from '../event-publisher.js'
import { type Deferred, deferred } from './deferred.js'

export interface DiskFullStallConfig {
  directory: string
  clock: Clock
  logger: Logger
  publisher: EventPublisher
  /** How long after a pause the first try is made by itself; 0: never. */
  resumeRetryMs: number
  /** Lets the queue try its head once more. */
  tryAgain: () => void
}

/** Tries come less and less often, but at least this often. */
const LONGEST_RETRY_MS = 60_000
/** The logger hears of one failed try in so many. */
const LOGGED_TRIES = 10

/**
 * What a log that has no space waits for: says whether its queue may go on, counts the tries, tells the world of those that fail, and
 * makes one by itself now and then.
 */
export class DiskFullStall {
  readonly #config: DiskFullStallConfig
  #error: WalError | undefined
  #try: Deferred<void> | undefined
  #attempt = 0
  #cancelRetry: (() => void) | undefined
  #retries: boolean

  constructor(config: DiskFullStallConfig) {
    this.#config = config
    this.#retries = config.resumeRetryMs > 0
  }

  /** The head of the queue was refused and is not written yet. */
  get isHeld(): boolean {
    return this.#error !== undefined
  }

  get error(): WalError | undefined {
    return this.#error
  }

  /** Whether the head of the queue may be written: it was not refused, or somebody wants to know whether it still is. */
  get mayTry(): boolean {
    return this.#error === undefined || this.#try !== undefined
  }

  /** The head of the queue found no space. Returns the error for those who ask. */
  refuse(cause: unknown, entries: number): WalError {
    const { directory, publisher, logger } = this.#config
    const message = `There is no space for ${directory}; ${entries} entries wait in memory. Free some, then call resume().`
    const error = new WalError('WAL_NO_SPACE', message, { cause })
    const attempt = this.#error === undefined ? 0 : ++this.#attempt
    this.#error = error
    publisher.publishEvent('pause', { error, attempt })
    if (attempt % LOGGED_TRIES === 0) logger.warn({ directory, error, attempt }, 'the log is paused: there is no space')
    this.#settleTry(error)
    this.#retryLater()
    return error
  }

  /** Resolves once the head is written, rejects when it is refused again. */
  resume(): Promise<void> {
    if (this.#error === undefined) return Promise.resolve()
    this.#try ??= deferred()
    const { promise } = this.#try
    this.#config.tryAgain()
    return promise
  }

  /** The head of the queue is written. */
  release(): void {
    this.#error = undefined
    this.#attempt = 0
    this.#settleTry(undefined)
  }

  /** The log goes out of service: there is nothing to hold any more. */
  end(reason: WalError): void {
    this.#error = undefined
    this.stopRetrying()
    this.#settleTry(reason)
  }

  stopRetrying(): void {
    this.#retries = false
    this.#cancelRetry?.()
  }

  #settleTry(error: WalError | undefined): void {
    const settled = this.#try
    this.#try = undefined
    this.#cancelRetry?.()
    this.#cancelRetry = undefined
    if (error === undefined) settled?.resolve()
    else settled?.reject(error)
  }

  /** What is held is waited for by those who appended it, so the process lives on until it is written. */
  #retryLater(): void {
    if (!this.#retries) return
    const { clock, resumeRetryMs } = this.#config
    const longest = Math.max(LONGEST_RETRY_MS, resumeRetryMs)
    const delayMs = Math.min(longest, resumeRetryMs * 2 ** this.#attempt)
    // A failed try is told by its event; nobody waits for this one.
    const tryAgain = () => void this.resume().catch(() => undefined)
    this.#cancelRetry = clock.setTimer(tryAgain, delayMs, { keepAlive: true })
  }
}
