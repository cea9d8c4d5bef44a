import type { Clock } from '../../util/clock.js'

export interface ChangeWatcherConfig {
  clock: Clock
  /** Polling interval while no change events arrive. */
  pollIntervalMs: number
  /** Resolves to true if something changed, and never rejects. `isFastPoll` is true if only the short timer is its cause. */
  check: (isFastPoll: boolean) => Promise<boolean>
  /** Whether every write should cause an event, as it does for watched files on a local file system. */
  expectsEvents?: () => boolean
}

/** What starts a check: a change event, a call of check(), or the timer. */
type Trigger = 'event' | 'call' | 'poll'

/** While change events arrive, polling only has to detect that they have stopped. */
const FALLBACK_POLL_MS = 100
/** A log is quiet after this long without a change. */
const QUIET_AFTER_MS = 2000
/** A quiet log needs polls only for what has no event: a writer that has died, or a directory that was moved. */
const QUIET_POLL_MS = 1000

/**
 * Runs a check on every file change event and also on a timer, because network file systems deliver events unreliably
 * or not at all. Checks never overlap.
 */
export class ChangeWatcher {
  readonly #config: ChangeWatcherConfig
  /** Whether the last change was detected by an event rather than by polling. */
  #eventsWork = false
  /** Set when a poll finds a change that should have caused an event, and cleared by the next event. */
  #hasMissedEvent = false
  #changedAt: number
  #isResting = false
  #checking: Promise<void> | undefined
  #again = false
  /** Calls of check() that wait for the next check to start and finish. */
  #waiting: (() => void)[] = []
  #cancelTimer: (() => void) | undefined
  #stopped = false

  constructor(config: ChangeWatcherConfig) {
    this.#config = config
    this.#changedAt = config.clock.monotonic()
    this.#sleep()
  }

  get isQuiet(): boolean {
    return this.#config.clock.monotonic() - this.#changedAt >= QUIET_AFTER_MS
  }

  /** Whether the timer runs at the slow pace of a quiet log. */
  get isResting(): boolean {
    return this.#isResting
  }

  /** Handles a change event. */
  notify(): void {
    this.#hasMissedEvent = false
    void this.#run('event')
  }

  /** Resolves after a check that started after this call. It does not wait for later checks, which may never stop. */
  check(): Promise<void> {
    if (this.#stopped) return Promise.resolve()
    return new Promise(resolve => {
      this.#waiting.push(resolve)
      void this.#run('call')
    })
  }

  /** Stops polling and waits for a running check. */
  async stop(): Promise<void> {
    this.#stopped = true
    this.#cancelTimer?.()
    await this.#checking
  }

  #run(trigger: Trigger): Promise<void> {
    if (this.#stopped) return Promise.resolve()
    if (this.#checking !== undefined) this.#again = true
    else this.#checking = this.#checkUntilSettled(trigger)
    return this.#checking
  }

  async #checkUntilSettled(trigger: Trigger): Promise<void> {
    this.#cancelTimer?.()
    do {
      const isPoll = trigger === 'poll' && !this.#again
      this.#again = false
      const waiting = this.#waiting.splice(0)
      const expectsEvent = isPoll && this.#config.expectsEvents?.()
      if (await this.#config.check(isPoll && !this.#isResting)) {
        this.#eventsWork = trigger === 'event'
        this.#changedAt = this.#config.clock.monotonic()
        if (expectsEvent && !this.#again) this.#hasMissedEvent = true
      }
      for (const resolve of waiting) resolve()
    } while (this.#again && !this.#stopped)
    for (const resolve of this.#waiting.splice(0)) resolve()
    this.#checking = undefined
    this.#sleep()
  }

  #sleep(): void {
    if (this.#stopped) return
    const { clock, pollIntervalMs, expectsEvents } = this.#config
    this.#isResting = this.isQuiet && !this.#hasMissedEvent && expectsEvents?.() === true
    const minDelayMs = this.#isResting ? QUIET_POLL_MS : this.#eventsWork ? FALLBACK_POLL_MS : 0
    this.#cancelTimer = clock.setTimer(() => void this.#run('poll'), Math.max(pollIntervalMs, minDelayMs))
  }
}
