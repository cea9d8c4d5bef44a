import type { Clock } from '../util/clock.js'

export interface ChangeWatcherConfig {
  clock: Clock
  /** Milliseconds between looks while nothing else tells of changes. */
  pollIntervalMs: number
  /**
   * Looks; resolves with whether something had changed. Never rejects. `closely`: somebody asked, or was told of a change; else it is one
   * of many looks that find nothing, and may be at what changes most.
   */
  look: (closely: boolean) => Promise<boolean>
}

/** While the file system tells of changes in time, this is often enough to notice that it no longer does. */
const RELAXED_MS = 100

/**
 * Looks when the file system says that something changed, and now and then by itself: file systems on other machines say
 * nothing, and some say it of a part of the changes only. One look at a time.
 */
export class ChangeWatcher {
  readonly #config: ChangeWatcherConfig
  /** The last change was noticed because somebody told of it. */
  #isTold = false
  #looking: Promise<void> | undefined
  #again = false
  #cancel: (() => void) | undefined
  #stopped = false

  constructor(config: ChangeWatcherConfig) {
    this.#config = config
    this.#sleep()
  }

  /** The file system tells of a change. */
  tell(): void {
    void this.#run({ told: true, closely: true })
  }

  /** Somebody else tells of changes, and of what they are. */
  relax(): void {
    this.#isTold = true
  }

  /** Looks now, or once more if a look is under way; resolves when that is done. */
  async look(): Promise<void> {
    await this.#looking
    await this.#run({ told: false, closely: true })
  }

  /** Resolves once no look is under way any more. */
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
