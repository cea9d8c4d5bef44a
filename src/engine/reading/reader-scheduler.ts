/** `run()` delivers at most one chunk and must not throw. */
export interface ScheduledReader {
  run(): void
}

/**
 * Runs readers one at a time with a microtask in between, in which the previous chunk is consumed. When a commit wakes
 * a thousand readers, only a few chunks are alive at once, so memory does not grow with the number of readers.
 */
export class ReaderScheduler {
  #waiting: ScheduledReader[] = []
  #isRunning = false

  /** Queues a reader. It never runs synchronously. */
  schedule(reader: ScheduledReader): void {
    this.#waiting.push(reader)
    if (!this.#isRunning) void this.#drain()
  }

  async #drain(): Promise<void> {
    this.#isRunning = true
    while (this.#waiting.length > 0) {
      const round = this.#waiting
      this.#waiting = []
      for (const reader of round) {
        await undefined
        reader.run()
      }
    }
    this.#isRunning = false
  }
}
