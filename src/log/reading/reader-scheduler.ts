/** `run()` delivers at most one chunk and must not throw. */
export interface ScheduledReader {
  takeTurn(): void
}

/**
 * Runs readers one at a time with a microtask in between, in which the previous chunk is consumed. When a commit wakes
 * a thousand readers, only a few chunks are alive at once, so memory does not grow with the number of readers.
 */
export class ReaderScheduler {
  #waiting: ScheduledReader[] = []
  #isRunning = false

  /** Queues a reader. It never runs synchronously. */
  ask(taker: ScheduledReader): void {
    this.#waiting.push(taker)
    if (!this.#isRunning) void this.#run()
  }

  async #run(): Promise<void> {
    this.#isRunning = true
    while (this.#waiting.length > 0) {
      const round = this.#waiting
      this.#waiting = []
      for (const taker of round) {
        await undefined
        taker.takeTurn()
      }
    }
    this.#isRunning = false
  }
}
