import type { WalError } from '../../common/errors.js'
import type { Logger } from '../../common/types/opening.js'
import { backoffDelay } from '../../util/backoff.js'
import type { Clock } from '../../util/clock.js'
import { bestEffort } from '../../util/promises.js'
import { type Deferred, deferred } from '../../util/waiters.js'
import type { EventPublisher } from '../event-publisher.js'
import { MaxBytesError } from './errors.js'

export interface DiskFullStallConfig {
  name: string
  clock: Clock
  logger: Logger
  publisher: EventPublisher
  runQueue: () => void
}

const MIN_RETRY_DELAY_MS = 1000
const MAX_RETRY_DELAY_MS = 5000
/** A pause that lasts this long after its warning needs the attention of an operator. */
const FIRST_ERROR_MS = 30_000
const ERROR_INTERVAL_MS = 300_000
/** A busy log pauses many times a second, so a refusal also counts for the pauses that begin this soon after it. */
const REFUSAL_MS = 10_000
const NO_SPACE = { paused: 'no space left, writes paused', resumed: 'disk space available, writes resumed' }
const MAX_BYTES = {
  paused: 'retention.maxBytes reached, writes paused',
  resumed: 'below retention.maxBytes, writes resumed',
}

/** Pauses the write queue when storage is full. Retries with backoff and emits 'pause' for each failed attempt. */
export class DiskFullStall {
  readonly #config: DiskFullStallConfig
  error: WalError | undefined
  /** The retry in progress, shared by concurrent resume() calls. */
  #retry: Deferred<void> | undefined
  #attempt = 0
  /** The monotonic time from which a failed retry is logged. Undefined until the pause has been logged as a warning. */
  #nextErrorAt: number | undefined
  #cancelTimer: (() => void) | undefined
  #autoRetry = true
  /** Monotonic times. */
  #pausedAt = 0
  #refusedAt = -Infinity
  /** The log lines for the limit that the last attempt has met. */
  #messages = NO_SPACE

  constructor(config: DiskFullStallConfig) {
    this.#config = config
  }

  get isPaused(): boolean {
    return this.error !== undefined
  }

  /** False while paused, except during a retry. */
  get mayWrite(): boolean {
    return this.error === undefined || this.#retry !== undefined
  }

  /** Whether an append was refused during the current pause, or shortly before it. */
  get hasRefused(): boolean {
    return this.#refusedAt > this.#pausedAt - REFUSAL_MS
  }

  recordRefusal(): void {
    this.#refusedAt = this.#config.clock.monotonic()
  }

  /** `isBackpressure` only lowers the level of the log line. It can differ from one attempt to the next. */
  pause(error: WalError, isBackpressure: boolean): void {
    const { name: directory, publisher, logger, clock } = this.#config
    const attempt = this.error === undefined ? 0 : ++this.#attempt
    this.error = error
    this.#messages = error.cause instanceof MaxBytesError ? MAX_BYTES : NO_SPACE
    if (attempt === 0) this.#nextErrorAt = undefined
    publisher.publishEvent('pause', { error, attempt })
    const fields = { directory, error, attempt, ...(error.heldBy && { heldBy: error.heldBy }) }
    const now = clock.monotonic()
    if (attempt === 0) this.#pausedAt = now
    if (isBackpressure) {
      logger.debug(fields, this.#messages.paused)
    } else if (this.#nextErrorAt === undefined) {
      logger.warn(fields, this.#messages.paused)
      this.#nextErrorAt = now + FIRST_ERROR_MS
    } else if (now >= this.#nextErrorAt) {
      logger.error(fields, this.#messages.paused)
      this.#nextErrorAt = now + ERROR_INTERVAL_MS
    }
    this.#finishRetry(error)
    this.#scheduleRetry()
  }

  /** Retries the head of the queue once. Rejects if there is still no space. */
  retry(): Promise<void> {
    if (this.error === undefined) return Promise.resolve()
    this.#retry ??= deferred()
    const { promise } = this.#retry
    this.#config.runQueue()
    return promise
  }

  /** Ends the pause after a successful write. */
  clear(): void {
    this.error = undefined
    this.#attempt = 0
    this.#finishRetry(undefined)
  }

  /** The end of a pause is a warning only if the pause was one. */
  reportResume(): void {
    const { name: directory, publisher, logger } = this.#config
    logger[this.#nextErrorAt === undefined ? 'debug' : 'warn']({ directory }, this.#messages.resumed)
    publisher.publishEvent('resume')
  }

  /** Ends the pause because the queue was discarded. */
  abort(reason: WalError): void {
    this.error = undefined
    this.stopRetrying()
    this.#finishRetry(reason)
  }

  stopRetrying(): void {
    this.#autoRetry = false
    this.#cancelTimer?.()
  }

  #finishRetry(error: WalError | undefined): void {
    const retry = this.#retry
    this.#retry = undefined
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    if (error === undefined) retry?.resolve()
    else retry?.reject(error)
  }

  #scheduleRetry(): void {
    if (!this.#autoRetry) return
    const { clock } = this.#config
    const delayMs = backoffDelay(this.#attempt, MIN_RETRY_DELAY_MS, MAX_RETRY_DELAY_MS)
    // The timer keeps the process alive because appends are pending. A failed retry is reported by its 'pause' event.
    this.#cancelTimer = clock.setTimer(() => void bestEffort(this.retry()), delayMs, { keepAlive: true })
  }
}
