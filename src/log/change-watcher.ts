import type { Clock } from '../util/clock.js'

export interface ChangeWatcherConfig {
  clock: Clock
  /** Polling interval while no change events arrive. */
  pollIntervalMs: number
  /**
   * Resolves to true if something changed, and never rejects. `full` is false for routine polls, which may use a
   * cheaper check.
   */
  look: (closely: boolean) => Promise<boolean>
}

/** While change events arrive, polling only has to detect that they have stopped. */
const RELAXED_MS = 100

/**
 * Runs a check on every file change event and also on a timer, because network file systems deliver events unreliably
 * or not at all. Checks never overlap.
 */
export class ChangeWatcher {
  readonly #config: ChangeWatcherConfig
  /** Whether the last change was detected by an event rather than by polling. */
  #isTold = false
  #looking: Promise<void> | undefined
  #again = false
  #cancel: (() => void) | undefined
  #stopped = false

  constructor(config: ChangeWatcherConfig) {
    this.#config = config
    this.#sleep()
  }

  /** Handles a change event. */
  tell(): void {
    void this.#run({ told: true, closely: true })
  }

  /** Slows polling because changes are reported in process. */
  relax(): void {
    this.#isTold = true
  }

  /** Resolves after a check that started after this call. */
  async look(): Promise<void> {
    await this.#looking
    await this.#run({ told: false, closely: true })
  }

  /** Stops polling and waits for a running check. */
  async stop(): Promise<void> {
    this.#stopped = true
    this.#cancel?.()
    await this.#looking
  }

  #run({ told, closely }: { told: boolean; closely: boolean }): Promise<void> {
    if (this.#stopped) return Promise.resolve()
    if (this.#looking !== undefined) this.#again = true
    else this.#looking = this.#lookUntilQuiet(told, closely)
    return this.#looking
  }

  async #lookUntilQuiet(told: boolean, closely: boolean): Promise<void> {
    this.#cancel?.()
    do {
      const isFirst = !this.#again
      this.#again = false
      if (await this.#config.look(closely || !isFirst)) this.#isTold = told
    } while (this.#again && !this.#stopped)
    this.#looking = undefined
    this.#sleep()
  }

  #sleep(): void {
    if (this.#stopped) return
    const { clock, pollIntervalMs } = this.#config
    const delayMs = this.#isTold ? Math.max(RELAXED_MS, pollIntervalMs) : pollIntervalMs
    this.#cancel = clock.setTimer(() => void this.#run({ told: false, closely: false }), delayMs)
  }
}
