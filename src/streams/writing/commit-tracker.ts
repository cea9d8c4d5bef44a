import type { Log } from '../../common/backend/log.js'
import type { StreamReport } from '../../common/types/write-streams.js'
import type { Commits } from './appender.js'
import { IndexRuns } from './index-runs.js'

/** Counts a stream's entries as they commit, including after the stream is destroyed. */
export class CommitTracker implements Commits {
  readonly #log: Log<unknown, never>
  readonly #isPatient: boolean
  #settled: Promise<void> = Promise.resolve()
  /** Set from a read of `settled` until that resolves. */
  #isAwaited = false
  readonly #pending = new IndexRuns()
  #isWatching = false
  #count = 0
  #firstIndex: number | undefined
  #lastIndex: number | undefined

  /** A stream is patient if it reports no commit before its end. Its commits may then linger. */
  constructor(log: Log<unknown, never>, isPatient: boolean) {
    this.#log = log
    this.#isPatient = isPatient
  }

  get settled(): Promise<void> {
    this.#isAwaited = this.#isWatching
    this.hurry()
    return this.#settled
  }

  hurry(): void {
    if (this.hasPending) this.#log.writer.hurry()
  }

  get hasPending(): boolean {
    this.#update()
    return !this.#pending.isEmpty
  }

  get totals(): Omit<StreamReport, 'skippedChunks'> {
    this.#update()
    return { committedEntries: this.#count, firstIndex: this.#firstIndex, lastIndex: this.#lastIndex }
  }

  add(firstIndex: number, lastIndex: number): void {
    this.#pending.add(firstIndex, lastIndex)
    if (!this.#isWatching) this.#settled = this.#watch()
  }

  async #watch(): Promise<void> {
    this.#isWatching = true
    try {
      while (this.hasPending)
        await this.#log.committed(this.#pending.first, undefined, this.#isPatient && !this.#isAwaited)
    } catch {
      // The log failed or closed, which the stream reports.
    }
    this.#isWatching = this.#isAwaited = false
  }

  #update(): void {
    for (const { first, last } of this.#pending.takeUpTo(this.#log.committedIndex)) {
      this.#count += last - first + 1
      this.#firstIndex ??= first
      this.#lastIndex = last
    }
  }
}
