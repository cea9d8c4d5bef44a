import type { ReadableLog } from '../../common/backend/log.js'
import { WalError } from '../../common/errors.js'
import type { History } from '../../common/history.js'
import { divergedError, divergenceAt, type Position, positionAt } from '../../common/position.js'
import { isWorking } from '../../common/status.js'
import { estimateOf, type Place, type Start } from './start.js'

/**
 * Checks a consumer's positions against the log's history, so that it never continues past entries that a truncation or
 * a restore has replaced. It moves nothing.
 */
export class PositionCheck {
  /** A chosen position whose entry is not committed yet, so that its epoch may still change. */
  uncommitted: Position | undefined
  readonly #name: string
  readonly #log: ReadableLog<unknown>
  readonly #history: History

  constructor(name: string, log: ReadableLog<unknown>, history: History) {
    this.#name = name
    this.#log = log
    this.#history = history
  }

  /** The error of a read after `position`, if the log no longer has the entries up to it. */
  errorAt(position: Position): WalError | undefined {
    if (position === this.uncommitted) return undefined
    if (this.#isPastWriter(position)) return this.#pastEndError(position)
    const loss = divergenceAt(position, this.#history.epochs, this.#log.firstIndex)
    if (loss === undefined) return undefined
    // A copy shares no epoch with its original.
    const mayBeCopy = !this.#history.epochs.some(({ id }) => id === position.epochId)
    return divergedError(this.#name, loss, { mayBeCopy })
  }

  /** Throws what a read from `place` would. */
  positionOf(place: Place): Position {
    const log = this.#log
    const history = this.#history
    const index = place.kind === 'index' ? this.#limitStart(place.index, place.end) : log.firstIndex
    const position = place.kind === 'position' ? history.parse(place.position) : positionAt(index - 1, history.epochs)
    if (place.kind === 'position') {
      const diverged = position.index > log.committedIndex ? this.#pastEndError(position) : this.errorAt(position)
      if (diverged !== undefined) throw diverged
    }

    // A follower may start at an index that it has not reached yet.
    const from = position.index + 1
    if (from < log.firstIndex || from > log.lastIndex + 1) log.cursor({ from, live: true }).close()
    return position
  }

  /** The lowest index at which a read from `start` can begin. */
  earliestIndex(start: Start | undefined): number {
    const from = start && estimateOf(start)
    return from?.kind === 'index' ? this.#limitStart(from.index, from.end) : this.#log.firstIndex
  }

  /**
   * While the checkpoint `current` is on a replaced entry, refuses a seek past the first replacement. A bare index can be from
   * before the truncation, and the seek would overwrite the checkpoint, which is the only evidence of that.
   */
  assertSkipsNoReplacement(current: Position, index: number): void {
    // A follower that lags, or a restored log, may have replaced nothing, and would report its whole last epoch as lost.
    if (current.index > this.#log.committedIndex && current.epochCounter > this.#history.epochs.at(-1)!.counter) return
    const loss = this.errorAt(current)
    if (loss === undefined) return

    const { firstIndex, lastIndex } = loss
    const resumeIndex = Math.max(firstIndex!, this.#log.firstIndex)
    if (index <= resumeIndex) return
    const message =
      `Cannot seek consumer '${this.#name}' to index ${index}: the entries ${firstIndex} to ${lastIndex} that it has passed were removed or replaced, so it would skip new ones. ` +
      `Correct what was derived from them, and seek to ${resumeIndex}. After a restore, the range can begin earlier, directly after the backup's last entry. ` +
      'If you have processed the new entries or mean to skip them, repeat this seek after that one, or pass a position from entryId().'
    throw new WalError('WAL_TRUNCATED', message, { lost: 'after', index: lastIndex, firstIndex, lastIndex })
  }

  #pastEndError(position: Position): WalError {
    const loss = divergenceAt(position, this.#history.epochs, this.#log.firstIndex)
    const firstIndex = Math.min(loss?.firstIndex ?? Infinity, this.#log.committedIndex + 1)
    return divergedError(this.#name, { firstIndex, lastIndex: position.index })
  }

  /**
   * Only committed entries are read, so a writer that has not committed this index has lost the entry. The epochs do not
   * show that before the first write after a restore.
   */
  #isPastWriter({ index }: Position): boolean {
    const { follower, committedIndex } = this.#log
    return index > committedIndex && follower === undefined && isWorking(this.#log)
  }

  /** A tail truncation can have given the indexes before `end` to new entries. */
  #limitStart(index: number, end: Position | undefined): number {
    const replaced = end && divergenceAt(end, this.#history.epochs, this.#log.firstIndex)
    return Math.min(index, replaced?.firstIndex ?? Infinity)
  }
}
