import type { LogReader } from '../../core/backend.js'
import { type LogBounds, unreachableIndex } from '../reading/errors.js'
import type { PendingCommit } from './pending-commit.js'

/** What of a log tells how far it is, and when that may have changed. */
interface Awaited {
  readonly log: Pick<LogReader<unknown>, 'status'> & LogBounds
  readonly pendingCommitOf: (index: number) => PendingCommit | undefined
  readonly onceChanged: (callback: () => void) => void
}

/**
 * The waits for entries that nobody has appended yet. Those for one index are one, so that a caller who gives up and asks again, as
 * often as it likes, leaves nothing behind.
 */
export class AheadWaits {
  readonly #awaited: Awaited
  readonly #waits = new Map<number, Promise<void>>()

  constructor(awaited: Awaited) {
    this.#awaited = awaited
  }

  /** Resolves once the entry is committed. Rejects as its append would, and when the log closes or fails before there is one. */
  wait(index: number): Promise<void> {
    if (!Number.isSafeInteger(index)) return Promise.reject(unreachableIndex(index, this.#awaited.log))
    const known = this.#waits.get(index)
    if (known !== undefined) return known
    const wait = this.#until(index).finally(() => this.#waits.delete(index))
    this.#waits.set(index, wait)
    return wait
  }

  async #until(index: number): Promise<void> {
    const { log, pendingCommitOf, onceChanged } = this.#awaited
    while (index > log.committedIndex) {
      const commit = pendingCommitOf(index)
      // Not what others share: that tells of cuts behind this entry too.
      if (commit !== undefined) return void (await commit.wait(index))
      const isOver = log.failure !== undefined || log.status === 'closing' || log.status === 'closed'
      if (isOver) throw unreachableIndex(index, log)
      await new Promise<void>(onceChanged)
    }
  }
}
