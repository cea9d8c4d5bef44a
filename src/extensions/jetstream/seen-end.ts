import type { Logger } from '../../common/types/opening.js'
import { lastCommonIndex, type StoredState } from './control.js'
import { isNewer } from './stored-state.js'

const LOST_ENTRIES = 'NATS has lost acknowledged entries. Check that every server has sync_interval: always'

/**
 * Remembers how far a standby has seen the log, and logs an error if a later writer continues below that.
 *
 * A read that ends too early proves nothing, because a former leader may have answered it. Only the epoch of a stored
 * claim shows that indexes are reused. That claim can be this process's or another's.
 */
export class SeenEnd {
  readonly #logName: string
  readonly #logger: Logger
  #seen: StoredState | undefined
  /** The highest index that was read, or that the writer of `#seen` has announced. */
  #lastIndex = 0

  constructor(logName: string, logger: Logger) {
    this.#logName = logName
    this.#logger = logger
  }

  /** An announcement follows the acknowledgment, so it covers the entries since the last read. */
  onCommit(writerId: string, nextIndex: number): void {
    if (writerId === this.#seen?.control.writer.id) this.#lastIndex = Math.max(this.#lastIndex, nextIndex - 1)
  }

  onRead(state: StoredState): void {
    const seen = this.#seen
    const { logId, writer } = state.control
    if (logId !== seen?.control.logId) this.#restartAt(state)
    else if (writer.id === seen.control.writer.id) this.onCommit(writer.id, endOfEntries(state))
    else if (isNewer(state, seen)) this.onClaim(state)
  }

  onClaim(state: StoredState): void {
    const seen = this.#seen?.control
    if (seen?.logId === state.control.logId) {
      const lost = { firstIndex: lastCommonIndex(seen.epochs, state.control.epochs) + 1, lastIndex: this.#lastIndex }
      if (lost.firstIndex <= lost.lastIndex) this.#logger.error({ log: this.#logName, ...lost }, LOST_ENTRIES)
    }
    this.#restartAt(state)
  }

  #restartAt(state: StoredState): void {
    this.#seen = state
    this.#lastIndex = endOfEntries(state) - 1
  }
}

/** A log that has never had an entry can still be moved to a lower `startIndex`. */
function endOfEntries({ end }: StoredState): number {
  return end.offset === 0 ? 1 : end.nextIndex
}
