import type { CursorOptions } from '../../common/backend/cursor.js'
import type { TruncatedRange } from '../../common/backend/log.js'
import { logClosed, type WalError } from '../../common/errors.js'
import { isLostBefore } from '../../common/position.js'
import type { Chunk } from '../../common/types/reading.js'
import {
  acknowledgedIndex,
  deliveredEntriesTruncated,
  endTruncated,
  type LogBounds,
  replacedDuringRead,
} from '../errors.js'
import { startOf, type TimeSeek } from './seek.js'

export interface RangeLog extends LogBounds {
  /** See `ReadableLog`. */
  readonly endAtTruncation: number
}

/**
 * The indexes that a cursor has yet to deliver, how a deletion at either end of the log changes them, and whether the
 * read may end without them. It does no I/O.
 *
 * A read from `'start'` or from a time *floats*: until its first chunk, its start follows the start of the log.
 * After the first chunk, only a delivered chunk or a tail truncation narrows the range.
 */
export class ReadRange<T> {
  from: number
  /** Inclusive. */
  to: number
  /** Whether the read floats, as far as `isFloating` allows. A reverse read floats until it ends. */
  mayFloat: boolean
  readonly #log: RangeLog
  readonly #options: CursorOptions<T>
  #endAtOpen: number
  /** The lowest index at which the read may have started at the call. Unlike `from`, it does not float. */
  #startAtOpen: number
  #seek: TimeSeek | undefined
  /** The highest index that the reader is known to have. `options.buffer` may have returned a higher one since. */
  #highestReturned = 0
  #wasCut = false

  /** Throws if `options.from` is outside the log. */
  constructor(log: RangeLog, options: CursorOptions<T>) {
    this.#log = log
    this.#options = options
    this.#endAtOpen = options.endAtCall ?? log.committedIndex
    const { index, floating, seek } = startOf(options.from ?? 'start', log, this.#endAtOpen)
    this.from = index
    this.to = Math.min(options.to ?? Infinity, options.live ? Infinity : acknowledgedIndex(log))
    this.mayFloat = floating
    this.#seek = seek

    // The tail of a shared log opens after its call. A truncation in between has deleted the start that it had then.
    if (floating && options.endAtCall !== undefined && this.#isTruncationNewer)
      this.from = Math.max(1, Math.min(index, log.firstIndex - 1, this.to))
    this.#startAtOpen = this.from

    // A reader that names its start usually has the entries before it. Without a buffer, it also keeps a position.
    const isContinuation = options.from === 'end' ? options.buffer === undefined : typeof options.from === 'number'
    if (isContinuation && !options.reverse) this.#highestReturned = index - 1
  }

  /** The `committedIndex` when the cursor was opened, less what has been truncated since. */
  get endAtOpen(): number {
    return this.#endAtOpen
  }

  /** Hands `chunk` to the reader's buffer, if it has one, and takes it out of the range. */
  movePast(chunk: Chunk<T>): void {
    const { buffer, reverse } = this.#options
    // A truncation can take entries back from a buffer. Without one, the whole chunk counts as returned.
    if (buffer !== undefined) buffer.fill(chunk)
    else this.#highestReturned = Math.max(this.#highestReturned, chunk.lastIndex)

    if (reverse) {
      this.to = chunk.firstIndex - 1
    } else {
      this.from = chunk.lastIndex + 1
      this.mayFloat = false
    }
  }

  // ---- A reader of single runs

  /** Forward only: the last index that the next chunk may have. */
  get chunkLimit(): number {
    const wanted = this.#options.wantedRun?.()?.lastIndex ?? Infinity
    return Math.min(this.to, this.#log.committedIndex, wanted < this.from ? Infinity : wanted)
  }

  /** Forward only: the first index that the reader needs. */
  get wantedFrom(): number {
    return this.#options.wantedRun?.()?.firstIndex ?? 0
  }

  // ---- A start at a time

  /** Set until a `{ timestamp }` start is resolved to an index. */
  get seek(): Readonly<TimeSeek> | undefined {
    return this.#seek
  }

  /** Takes the result of the search for `seek`. */
  resolveSeek(index: number): void {
    const log = this.#log
    const { upTo } = this.#seek!
    this.#seek = undefined
    // A search cannot see the entries that a failure has made unreadable, so the cursor must not start after them.
    const lastSearched = log.failure === undefined ? upTo : Math.min(upTo, log.committedIndex)
    const start = Math.min(index, lastSearched + 1)
    // If an older entry remains, the deleted ones are taken to be older too.
    if (start > log.firstIndex) this.#startAtOpen = start
    // If its start may have been deleted, a cursor that cannot float stays behind and fails.
    if (!this.isFloating) return

    this.from = start
    if (this.#options.reverse) this.mayFloat = false
  }

  // ---- Deletions at the start of the log

  /**
   * Whether the cursor may pass deleted entries. This is the one rule for that: it passes only those that the log had at
   * the call. Once a later entry is deleted, the cursor stays behind and fails, however long it has waited or lagged.
   * It also stays behind if it may miss a replacement, except that KeyCursor decides this for its own key.
   */
  get isFloating(): boolean {
    if (!this.mayFloat || this.#log.firstIndex > this.#endAtOpen + 1) return false
    return this.#options.key !== undefined || !this.mayMissReplacement
  }

  /** The start of the range. While the cursor is floating, it follows the start of the log. */
  get lowestIndex(): number {
    return this.isFloating ? Math.max(this.from, this.#log.firstIndex) : this.from
  }

  /**
   * Whether the start of the read was deleted after an append that is too new for it, and that may be a replacement.
   * Such a replay fails, because only the application knows what replaces what.
   */
  get mayMissReplacement(): boolean {
    return this.#isTruncationNewer && this.#startAtOpen < this.#log.firstIndex && this.#startAtOpen <= this.to
  }

  /** The entries after this index are too new for the read: they follow both its call and its end. */
  get horizon(): number {
    return Math.max(this.#endAtOpen, this.to)
  }

  /** Explains why a cursor that usually passes deleted entries has failed at one. Returns other errors unchanged. */
  withAdvice(error: unknown): unknown {
    if (!this.mayFloat || !this.mayMissReplacement || !isLostBefore(error) || error.key !== undefined) return error
    const { firstIndex } = this.#log
    const { index = Infinity } = error
    return index < firstIndex ? replacedDuringRead(index, firstIndex) : error
  }

  get #isTruncationNewer(): boolean {
    return this.#options.failsIfErased === true && this.#log.endAtTruncation > this.horizon
  }

  // ---- Truncation at the end of the log

  /** Whether a tail truncation has lowered the end of the read. It must not rise again, because its indexes are reused. */
  get wasCut(): boolean {
    return this.#wasCut
  }

  /**
   * The one rule for tail truncation. It takes back what the reader has not returned, and returns an error if the reader
   * has returned a removed entry. Otherwise the read continues from there, or from the first removed index if that is lower.
   * A read that has lost its last entry stops at the cut: a replay ends, and a tail with `to` fails.
   *
   * `pendingIndex` is the lowest index that may hold an undelivered entry. In a read of one key, it can be above `from`.
   */
  truncate(keptIndex: number, truncated: TruncatedRange, pendingIndex: number): WalError | undefined {
    const { lastIndex, previousLastIndex } = truncated
    const { live, to, reverse, buffer } = this.#options
    // A tail's `to` can be ahead of the log. It then refers to no entry yet, so the tail goes on waiting for it.
    const losesEnd = !reverse && lastIndex < this.to && (!live || (to !== undefined && this.to <= previousLastIndex))
    // A floating cursor follows reset() to a higher index, unless it would pass an entry from after its call.
    const missesNothing = previousLastIndex <= Math.max(this.#endAtOpen, pendingIndex - 1)
    this.#endAtOpen = keptIndex === 0 && missesNothing ? lastIndex : Math.min(this.#endAtOpen, lastIndex)
    this.#startAtOpen = Math.min(this.#startAtOpen, lastIndex + 1)

    // The entries that the reader has not returned yet will be read again.
    const dropped = buffer?.drop()
    const resumeAt = dropped?.resumeAt ?? (reverse ? this.to : this.from)
    this.#highestReturned = Math.max(this.#highestReturned, dropped?.highestReturned ?? 0)

    // After reset(n), a forward reader can continue at n. A reverse reader has nothing to continue with.
    const limit = reverse ? keptIndex : lastIndex
    // The cursor of a follower may be waiting for an index that the follower has not seen yet.
    const isAhead = !reverse && resumeAt > previousLastIndex + 1
    const isLost = this.#highestReturned > limit && !isAhead

    // A cursor that fails keeps its position, so that `nextIndex` shows where it stopped.
    if (reverse) this.to = isLost ? resumeAt : Math.min(resumeAt, limit)
    else this.from = isLost || isAhead ? resumeAt : Math.min(resumeAt, limit + 1)
    // A read whose last entry was removed ends at the cut. Its old end could lie inside a batch that reuses the indexes.
    if (losesEnd) {
      this.#wasCut = true
      this.to = Math.min(this.to, lastIndex)
    }
    if (this.#seek !== undefined) this.#seek.upTo = Math.min(this.#seek.upTo, lastIndex)

    return isLost ? deliveredEntriesTruncated(limit, this.#highestReturned) : undefined
  }

  // ---- An incomplete read must not look complete

  /** Call this once the log is closed. Throws if that has cut a replay short. */
  assertReplayIsComplete(pendingIndex: number): void {
    const log = this.#log
    const { reverse } = this.#options
    const lowestUnread = reverse ? this.from : pendingIndex
    const finalIndex = reverse ? this.from : this.to
    if (lowestUnread <= this.to)
      throw log.failure ?? logClosed(log.name, `The reader had not reached entry ${finalIndex}.`)
  }

  /** A failure lowers `committedIndex` to `durableIndex`. A reverse read above it would skip entries, or repeat forever. */
  assertEndIsReadable(): void {
    const log = this.#log
    const isBeyondEnd = this.to > log.committedIndex && this.to >= this.lowestIndex
    if (isBeyondEnd && log.failure !== undefined) throw log.failure
  }

  /** Throws if a normal end would hide a failure or unread entries from the reader. */
  assertTailMayEnd(pendingIndex: number): void {
    const log = this.#log
    const { to = Infinity, failsIfBehind } = this.#options
    if (this.#wasCut) throw endTruncated(this.to, to)
    if (pendingIndex > this.to) return
    if (log.failure !== undefined) throw log.failure
    if (to < Infinity) throw logClosed(log.name, `The reader had not reached entry ${to}.`)

    // Consumers and feeds resume by themselves. For any other reader, a normal end must mean that it has everything.
    if (!failsIfBehind || pendingIndex > log.committedIndex) return
    throw tailLeftBehind(log.name, pendingIndex, log.committedIndex)
  }
}

function tailLeftBehind(name: string, pendingIndex: number, committedIndex: number): WalError {
  const advice = `The tail had not read entries ${pendingIndex} to ${committedIndex}. If it needs them, use a consumer and await waitForCaughtUp() before close(). If not, stop the tail first.`
  return logClosed(name, advice)
}
