import type { CursorOptions } from '../../common/backend/cursor.js'
import type { ReadableLog } from '../../common/backend/log.js'
import { findDeletion, hides } from '../../common/deletions.js'
import { invariantViolation, WalError } from '../../common/errors.js'
import { type Deletion, findLatest } from '../../common/keys.js'
import { isClosing, isFinished } from '../../common/status.js'
import type { Entry } from '../../common/types/entries.js'
import type { Chunk } from '../../common/types/reading.js'
import { replacedDuringRead, truncatedBefore } from '../errors.js'
import { asChunk } from './as-chunk.js'
import { BaseCursor, type CursorLog, type Step } from './base-cursor.js'
import { createSelector } from './entry-selector.js'
import type { KeyFeed, KeySubscriber } from './key-feed.js'
import { type KeyEntrySource, KeyQueue } from './key-queue.js'

/** What a backend provides for reading by key. */
export interface KeySource<T> extends KeyEntrySource {
  readonly log: ReadableLog<T> & CursorLog<T>
  readonly feed: KeyFeed
  /** Whether a repair recorded lost entries before `index`. */
  hasGapBefore?(index: number): boolean
}

/** An entry of the key, without its content. */
interface KeyEntry {
  index: number
  version: number
}

/**
 * Reads the entries of one key, in either direction, on any backend. The cursor *resolves* the key to a page of log
 * indexes with the key index, and a KeyQueue reads those entries.
 *
 * While the BaseCursor is open, this class is in one of the states below. They are not stored, but follow from the
 * queue and from `#isSubscribed`.
 *
 *   unchecked ──► unresolved ──► reading ◄──► drained ──► ended (a replay)
 *                     ▲             │            │
 *                     │             └────────────┴──► subscribed (a tail)
 *                     └─── discard(), from any state
 *
 * - unchecked: `fromVersion` is above 1, and `#latest` is unset. `#checkFromVersion()` makes sure that the key has
 *   reached the version before it. Other cursors skip this state.
 * - unresolved: the queue is new. `#resolve()` fills it with the first page of indexes.
 * - reading: the queue has entries or indexes. `#read()` loads them, and `takeChunk()` delivers them.
 * - drained: the queue is empty. `#resolve()` fetches the next page. If there is none, a replay ends.
 * - subscribed: a tail has resolved everything up to `committedIndex`. It reads its queue as before, but now the KeyFeed
 *   adds the new entries. If the queue overflows or the feed stops, the tail returns to reading and resolving.
 *
 * `discard()` replaces the queue and unsubscribes. It runs after a tail truncation, and when the start of the cursor moves.
 *
 * Retention must fail a tail only if it may have removed an entry of the key. So a tail that has found its start either
 * is subscribed or knows the index of its next entry, even while nobody reads from it. See `#resolveAhead()`.
 *
 * A deletion hides the versions below its `firstVersion`. A cursor without a position starts after them. Any other
 * cursor fails when its next version is deleted, so that its reader discards what it has built from the earlier ones.
 * The cursor looks for deletions whenever it resolves, and before it delivers buffered entries if the log has grown.
 */
export class KeyCursor<T> extends BaseCursor<T, KeySource<T>['log']> implements KeySubscriber {
  readonly #source: KeySource<T>
  readonly #key: string
  readonly #selector = createSelector(this.log.encoding, this.options)

  // ---- Progress

  #queue: KeyQueue
  /** In a forward cursor, every entry of the key up to this index has been resolved. */
  #resolvedIndex = 0
  /** The index of the entry that was delivered first, or 0 if there is none. */
  #firstDelivered = 0
  /** The entry that was delivered last, unless a truncation has moved the cursor since. */
  #last: KeyEntry | undefined
  /** Set while the cursor is subscribed to the feed. */
  #unsubscribe: (() => void) | undefined

  // ---- The check of `fromVersion`

  /** `fromVersion` refers to the history up to this index, which was the end of the log when the cursor was opened. */
  #historyEnd = this.log.lastIndex
  /** The key's newest entry in that history, once `fromVersion` has been checked against it. */
  #latest: KeyEntry | undefined
  /** Whether the check has ever passed. If it fails after that, the cause is a truncation and not a wrong argument. */
  #wasChecked = false

  // ---- Deletions

  /** Of the deletions that the cursor has found, the one with the highest `firstVersion`. */
  #deletion: Deletion | undefined
  /** The `firstVersion` of the deletion that the cursor has skipped, or 1. */
  #startVersion = 1
  /** The `committedIndex` when deletions were last looked up. */
  #checkedIndex = 0
  /** Allows one chunk after each lookup. Otherwise a busy writer could force lookups forever, and starve the reader. */
  #isJustChecked = false
  /** Whether the reader already has the entries before `from`, and so must not skip deleted entries after it. */
  readonly #isResuming =
    this.options.isResuming ??
    (this.options.live && (this.options.from === 'end' || this.range.from > this.log.firstIndex))

  constructor(source: KeySource<T>, key: string, options: CursorOptions<T>) {
    super(source.log, options)
    this.#source = source
    this.#key = key
    this.#queue = new KeyQueue(source, options.chunkMaxEntries)
    this.#resolveAhead()
  }

  protected override get pendingIndex(): number {
    const queued = this.#queue.nextIndex
    if (queued !== undefined) return queued

    const unresolved = Math.max(this.range.from, this.#resolvedIndex + 1)
    if (!this.#isSubscribed) return unresolved

    // The feed stops by itself if it misses an entry. While it runs, removed entries cannot have been of this key.
    const { firstIndex, committedIndex } = this.log
    const unfed = Math.max(this.#source.feed.lastIndex + 1, Math.min(firstIndex, this.range.to))
    return Math.max(unresolved, Math.min(unfed, committedIndex + 1))
  }

  protected override get isLogFinished(): boolean {
    // A closing log can still be read, so a replay must not skip its search for the start, or its checks.
    if (!this.options.live) return this.log.refusesReads

    // The feed of a closing log still passes on the final commits.
    if (this.#isSubscribed) return false

    // Without the feed, the cursor looks them up for as long as the writer can be read.
    const { log } = this
    return isClosing(log) && (isFinished(log) || log.follower !== undefined || this.pendingIndex > log.lastIndex)
  }

  protected override prepare(): Promise<void> | undefined {
    this.#assertNextIsLive()
    if (!this.#queue.isLookedUp) return this.#start()

    // Buffered entries may have been deleted since they were resolved.
    const needsCheck = this.#queue.entries.length > 0 && !this.#isJustChecked
    return needsCheck ? this.#checkDeletions() : undefined
  }

  protected load(): Step<T> {
    const { live } = this.options
    // A finished log refuses every read, also of entries that are already resolved.
    if (live && this.isLogFinished) return 'end'
    if (this.#queue.unread.length > 0) return live && isFinished(this.log) ? 'end' : this.#read()

    if (this.#isSubscribed) return 'wait'
    if (!this.#queue.isExhausted) return this.#resolve()

    // A reverse cursor has delivered the oldest entry that it can find, which may not be the key's first.
    if (this.#last !== undefined) this.#assertNoneMissingBefore(this.#last.version, this.#last.index)
    return 'end'
  }

  protected discard(lastIndex: number): void {
    this.#unsubscribe?.()
    this.#forgetUndelivered(lastIndex)
    this.#queue = new KeyQueue(this.#source, this.options.chunkMaxEntries)

    const isDeletionTruncated = this.#deletion !== undefined && this.#deletion.index > lastIndex
    if (isDeletionTruncated) this.#undoDeletion()

    // If `fromVersion` was checked against an entry that is now truncated, it must be checked again.
    this.#historyEnd = Math.min(this.#historyEnd, lastIndex)
    const isLatestTruncated = this.#latest !== undefined && this.#latest.index > lastIndex
    if (isLatestTruncated && !this.#hasDelivered) this.#latest = undefined

    if (this.isOpen && this.options.live) queueMicrotask(() => this.#resolveAhead())
  }

  /** Rewinds the progress to the position of the BaseCursor, which may have taken entries back from the reader. */
  #forgetUndelivered(lastIndex: number): void {
    const { reverse } = this.options
    const indexBeforePosition = reverse ? this.range.to + 1 : this.range.from - 1
    const hasMoved = this.#last !== undefined && this.#last.index !== indexBeforePosition

    const firstUndelivered = hasMoved ? this.range.from : this.pendingIndex
    this.#resolvedIndex = Math.min(this.#resolvedIndex, firstUndelivered - 1, lastIndex)
    if (hasMoved) this.#last = undefined

    const isAllTakenBack = reverse
      ? hasMoved && this.#firstDelivered <= this.range.to
      : this.#firstDelivered >= this.range.from
    if (isAllTakenBack) this.#firstDelivered = 0
  }

  // ---- Resolving and reading

  get #fromVersion(): number {
    return this.options.fromVersion ?? 1
  }

  /** The lowest version that the cursor has to deliver. */
  get #lowestVersion(): number {
    return Math.max(this.#fromVersion, this.#startVersion)
  }

  get #hasDelivered(): boolean {
    return this.#firstDelivered !== 0
  }

  /**
   * Resolves a tail without waiting for a read, so that retention cannot pass its position unnoticed. Errors are ignored
   * here, because the next read repeats the step and reports them.
   */
  #resolveAhead(): void {
    const isActiveTail = this.options.live && this.isOpen && !this.isLogFinished
    if (!isActiveTail || this.range.seek !== undefined || this.#queue.isLookedUp) return

    this.#start().then(
      () => this.#resolveAhead(),
      () => undefined,
    )
  }

  /** Takes the cursor one state further toward its first page. */
  #start(): Promise<void> {
    const isUnchecked = this.#fromVersion > 1 && this.#latest === undefined
    return isUnchecked ? this.#checkFromVersion() : this.#resolve()
  }

  /** Rejects a `fromVersion` beyond the key's next version. Waiting for it would silently skip the entries before it. */
  async #checkFromVersion(): Promise<void> {
    const { log, generation } = this
    const findNewest = () =>
      log.keyIndex.query(() => {
        const lastIndex = Math.min(this.#historyEnd, log.committedIndex)
        return { ...findLatest(log.keyIndex, this.#key, { firstIndex: log.firstIndex, lastIndex }), lastIndex }
      })
    const isTooFar = (newest: KeyEntry) => this.#fromVersion > newest.version + 1

    let latest = await findNewest()
    if (isTooFar(latest) && !this.#wasChecked) {
      // The caller may know entries that are not committed yet, or that this follower has not seen.
      await (log.follower?.reachWriter() ?? log.committed(this.#historyEnd))
      if (log.follower !== undefined) this.#historyEnd = log.lastIndex
      latest = await findNewest()
    }

    // A truncation may have outdated the answer, or an overlapping check may have finished first.
    if (generation !== this.generation || this.#latest !== undefined) return
    // A failed log cannot tell whether the version is among its unsynced entries.
    if (isTooFar(latest)) throw log.failure ?? this.#versionOutOfRange(latest.version)
    this.#latest = latest
    this.#wasChecked = true

    // If the version does not exist yet, the cursor starts with the key's next entry. That entry can have another
    // version, because a key restarts at 1 once retention has removed all of its entries.
    const startsWithNextEntry = latest.version < this.#fromVersion && !this.options.reverse
    if (startsWithNextEntry) {
      this.#resolvedIndex = Math.max(this.#resolvedIndex, latest.lastIndex)
      this.range.from = this.range.lowestIndex
      this.range.mayFloat = false
    }
  }

  #versionOutOfRange(actual: number): WalError {
    const details = { key: this.#key, expected: this.#fromVersion, actual }
    const message = `Cannot read key '${this.#key}' from version ${this.#fromVersion}: its version is ${actual}. Retention, a truncation or a restore may have removed its entries. Discard what was read from this key and read it again without fromVersion.`
    if (this.#wasChecked) return new WalError('WAL_TRUNCATED', message, { lost: 'after', ...details })
    return new WalError('WAL_INDEX_OUT_OF_RANGE', message, details)
  }

  /** Fills the empty queue with the next page of indexes. */
  #resolve(): Promise<void> {
    const queue = this.#queue
    return this.log.keyIndex.query(() => {
      // While the query waited, the queue may have been discarded, or `#resolveAhead()` may have done the same work.
      const isObsolete = queue !== this.#queue || this.#isSubscribed || queue.nextIndex !== undefined
      if (isObsolete) return

      if (this.options.reverse) this.#resolveBackward()
      else this.#resolveForward()
    })
  }

  #resolveForward(): void {
    const { log } = this
    const firstIndex = Math.max(this.range.lowestIndex, this.#resolvedIndex + 1)
    const lastIndex = Math.min(this.range.to, log.committedIndex)
    const isStartRemoved = firstIndex < log.firstIndex && firstIndex <= this.range.to
    if (isStartRemoved) throw truncatedBefore(firstIndex, log.firstIndex)

    // Versions only select the start. After that, a tail must also deliver versions that restart at 1 after retention.
    const isPastLatest = this.#latest !== undefined && firstIndex > this.#latest.index
    const hasStarted = this.#hasDelivered || isPastLatest
    const includesDeletion = this.#deletion !== undefined && firstIndex <= this.#deletion.index
    const startVersion = includesDeletion ? this.#lowestVersion : this.#fromVersion
    const fromVersion = hasStarted ? 0 : startVersion
    const limit = this.#queue.lookupLimit
    const indexes = log.keyIndex.page(this.#key, { firstIndex, lastIndex, fromVersion, limit })

    const hasStartMoved = this.#lookUpDeletion(indexes[0] ?? lastIndex + 1)
    if (hasStartMoved) {
      this.#resolveForward()
      return
    }
    if (!hasStarted && this.#resolvedIndex + 1 < log.firstIndex) this.#assertNotReplaced()
    if (indexes.length === 0 && !hasStarted) this.#assertEmptyRangeIsComplete()

    const isLastPage = indexes.length < limit
    if (isLastPage) {
      this.#resolvedIndex = Math.max(this.#resolvedIndex, lastIndex)
    } else {
      // The last index is left for the next page, so the cursor knows where the key continues when this one is drained.
      const nextPageStart = indexes.pop()!
      this.#resolvedIndex = nextPageStart - 1
    }
    this.#queue.fill(indexes)

    const expectsMore =
      this.options.live && lastIndex < this.range.to && log.failure === undefined && !this.isLogFinished
    if (isLastPage && expectsMore) this.watch()
  }

  /**
   * An empty result would suggest that the key did not exist at `to`. If retention removed all of its entries up to
   * there, the version of its next entry shows it.
   */
  #assertEmptyRangeIsComplete(): void {
    const { firstIndex, committedIndex: lastIndex } = this.log
    const hasLaterEntries = this.range.to < lastIndex
    const mayLackEntries = firstIndex !== 1 && this.options.from === undefined
    if (!hasLaterEntries || !mayLackEntries) return

    const oldest = this.#findOldest()
    if (oldest !== undefined) this.#assertNoneMissingBefore(oldest.version, oldest.index)
  }

  /** Throws if truncateBefore() may have deleted versions of the key after one that is too new for this read. */
  #assertNotReplaced(): void {
    const { from, skipGaps } = this.options
    // Such a read fails for any missing version, with an error that names it.
    const needsEveryVersion = from === undefined && !skipGaps
    if (needsEveryVersion || !this.range.mayMissReplacement) return

    const { keyIndex, firstIndex, committedIndex } = this.log
    const latest = findLatest(keyIndex, this.#key, { firstIndex, lastIndex: committedIndex })
    if (latest.index <= this.range.horizon) return

    const lacksVersions = (this.#findOldest()?.version ?? 0) > this.#lowestVersion
    if (lacksVersions) throw replacedDuringRead(firstIndex - 1, firstIndex)
  }

  /** The key's oldest entry in the whole log, among the versions that the reader needs. */
  #findOldest(): KeyEntry | undefined {
    const { keyIndex, firstIndex, committedIndex: lastIndex } = this.log
    const [index] = keyIndex.page(this.#key, { firstIndex, lastIndex, fromVersion: this.#lowestVersion, limit: 1 })
    return index === undefined ? undefined : findLatest(keyIndex, this.#key, { firstIndex, lastIndex: index })
  }

  #resolveBackward(): void {
    const { log } = this
    const fromVersion = this.#lowestVersion
    if (this.#last?.version === fromVersion) {
      this.#queue.exhaust()
      return
    }

    const range = {
      firstIndex: Math.max(this.range.from, log.firstIndex),
      lastIndex: Math.min(this.range.to, log.committedIndex),
    }
    const indexes: number[] = []
    log.keyIndex.visit(this.#key, range, (index, version) => {
      if (version >= fromVersion) indexes.push(index)
      return version > fromVersion && indexes.length < this.#queue.lookupLimit
    })

    const hasStartMoved = this.#lookUpDeletion(indexes.at(-1) ?? range.lastIndex + 1)
    if (hasStartMoved) {
      this.#resolveBackward()
      return
    }
    if (indexes.length > 0) {
      this.#queue.fill(indexes)
      return
    }

    // Nothing is left. That is only a complete answer if no part of the requested range was removed.
    const isRangeRemoved =
      !this.range.isFloating && this.range.from < log.firstIndex && this.range.from <= this.range.to
    if (isRangeRemoved) throw truncatedBefore(this.range.from, log.firstIndex)
    this.#assertNotReplaced()
    if (!this.#hasDelivered) this.#assertEmptyRangeIsComplete()
    this.#queue.exhaust()
  }

  /** Loads some of the resolved entries into the queue. */
  async #read(): Promise<void> {
    const queue = this.#queue
    const index = queue.unread[0]!

    let isStub: boolean
    try {
      isStub = !(await queue.read())
    } catch (error) {
      // A reverse cursor without `from` ends wherever the log starts by then.
      const hasPassedStart = this.options.reverse && this.range.isFloating && index < this.log.firstIndex
      if (hasPassedStart) return this.invalidate()
      throw error
    }

    if (isStub && queue === this.#queue) await this.#reachedStub(index)
  }

  // ---- Deletions

  /** Looks for deletions that were committed after the undelivered entries were resolved. */
  #checkDeletions(): Promise<void> | undefined {
    const { log, generation } = this

    // An unbounded subscription has seen every deletion that the feed has passed on.
    if (this.#isSubscribed && this.range.to === Infinity) {
      this.#checkedIndex = Math.max(this.#checkedIndex, this.#source.feed.lastIndex)
    }
    if (log.committedIndex <= this.#checkedIndex || log.refusesReads) return undefined

    return log.keyIndex.query(() => {
      if (generation !== this.generation) return

      const hasStartMoved = this.#lookUpDeletion(this.#checkedIndex + 1)
      if (hasStartMoved) this.invalidate()
      else this.#isJustChecked = true
    })
  }

  /**
   * The next entry was erased, like all older ones of the key. Either it was deleted after it was resolved, or its
   * deletion was truncated and the key index still lists it.
   */
  async #reachedStub(index: number): Promise<void> {
    // In the first case, this finds the deletion, and either fails the cursor or moves its start.
    const { generation } = this
    await this.#checkDeletions()
    if (generation !== this.generation) return

    // `from: 'start'` accepts that the oldest entries are gone, but not a hole after entries that were delivered.
    const { from, reverse } = this.options
    const leavesHole = !reverse && this.#hasDelivered
    if (from !== 'start' || leavesHole) throw entryErased(this.#key, index)

    if (reverse) this.#queue.exhaust()
    else this.#queue.skipUnread()
  }

  /** Applies the deletions from `index` on. Returns true if the start has moved. Throws if the next version is deleted. */
  #lookUpDeletion(index: number): boolean {
    const { keyIndex, committedIndex: lastIndex } = this.log
    const firstIndex = Math.max(index, this.log.firstIndex)
    const deletion = firstIndex > lastIndex ? undefined : findDeletion(keyIndex, this.#key, { firstIndex, lastIndex })
    this.#checkedIndex = lastIndex

    const hasStartMoved = deletion !== undefined && this.#applyDeletion(deletion)
    this.#assertNextIsLive()
    return hasStartMoved
  }

  /** Records a deletion, and skips the deleted versions if the reader cannot miss them. Returns true if it skips. */
  #applyDeletion(deletion: Deletion): boolean {
    // Once the known deletion has left the log, the key may have restarted, and then its versions are not comparable.
    const known = this.#deletion
    const mayHaveRestarted = known !== undefined && known.index < this.log.firstIndex && known.index < deletion.index
    const hidesMore = deletion.firstVersion > (known?.firstVersion ?? 1)
    if (!hidesMore && !mayHaveRestarted) return false
    this.#deletion = deletion

    // A reader with a position has the earlier versions, and must learn that they are deleted.
    const { fromVersion, reverse, to } = this.options
    const hasPosition = fromVersion !== undefined || this.#isResuming
    if (hasPosition) return false

    if (this.#hasDelivered) {
      // A reverse cursor can find an old deletion late, when it gets there. That is where its read ends.
      const existedAtOpen = deletion.index <= Math.min(this.endAtOpen, this.#historyEnd)
      if (!reverse || !existedAtOpen) return false
    } else if (to === undefined && deletion.index > this.range.to) {
      if (this.range.wasCut) throw this.#deletedError(this.#lowestVersion)
      // A replay that ended before a new snapshot would return neither the snapshot nor the entries that it replaces.
      // One that ended at the snapshot could return only part of its batch.
      this.range.to = this.log.committedIndex
    }

    this.#startVersion = deletion.firstVersion
    return true
  }

  /** A tail truncation has removed the deletion, so the versions that were skipped are back. */
  #undoDeletion(): void {
    const hasSkipped = this.#startVersion > 1
    if (hasSkipped && !this.#hasDelivered) this.#resolvedIndex = 0

    this.#deletion = undefined
    this.#startVersion = 1
  }

  /** Throws if a version that the reader needs is deleted. It uses only versions, because the entries may be erased. */
  #assertNextIsLive(): void {
    const deletion = this.#deletion
    if (deletion === undefined) return

    const needed = this.options.reverse ? this.#neededBackward() : this.#neededForward(deletion)
    if (needed !== undefined && needed < deletion.firstVersion) throw this.#deletedError(needed)
  }

  /** The version that a forward reader needs next, or undefined if the deletion cannot affect it. */
  #neededForward(deletion: Deletion): number | undefined {
    const last = this.#last
    if (last === undefined) return this.#hasDelivered ? undefined : this.options.fromVersion

    const isPastDeletion = last.index >= deletion.index
    return isPastDeletion ? undefined : last.version + 1
  }

  /** A version that a reverse reader has yet to get, or undefined if it accepts whatever remains. */
  #neededBackward(): number | undefined {
    if (this.options.fromVersion !== undefined) return this.options.fromVersion

    const last = this.#last
    const hasOlderVersions = last !== undefined && last.version > this.#lowestVersion
    return hasOlderVersions ? last.version - 1 : undefined
  }

  #deletedError(expected: number): WalError {
    const { firstVersion: actual, index } = this.#deletion!
    const message = `Cannot read version ${expected} of key '${this.#key}': entry ${index} deleted its versions below ${actual}. Discard what was read from this key and read it again from the start.`
    return new WalError('WAL_TRUNCATED', message, { lost: 'before', key: this.#key, expected, actual })
  }

  // ---- Delivering

  protected takeChunk(): Chunk<T> | undefined {
    if (this.#queue.entries.length === 0) return undefined

    const { generation } = this
    const { reverse } = this.options
    const stored = this.#takeInSequence()
    // The range of a chunk also covers the entries of other keys since the previous chunk.
    const start = reverse ? this.range.to : Math.min(this.range.lowestIndex, stored[0]!.index)
    const { entries, count } = this.select(this.#selector, stored.slice())
    // A filter may have closed the cursor.
    if (generation !== this.generation) return undefined

    const { index, version } = stored[count - 1]!
    this.#queue.remove(count)
    this.#isJustChecked = false
    if (!this.#hasDelivered) this.#firstDelivered = stored[0]!.index
    this.#last = { index, version: version! }

    return reverse ? asChunk(entries, index, start) : asChunk(entries, start, index)
  }

  /**
   * Returns the buffered entries that fit in a chunk. It stops before an entry that is out of sequence, so that the
   * valid ones are delivered first. If that entry is the first, it throws.
   */
  #takeInSequence(): Entry<Buffer>[] {
    const { chunkMaxEntries = Infinity, chunkMaxBytes = Infinity, reverse } = this.options
    const buffer = this.#queue.entries
    if (!this.#hasDelivered && !reverse) this.#assertNoneMissingBefore(buffer[0]!.version ?? 0, buffer[0]!.index)

    const maxCount = Math.min(buffer.length, chunkMaxEntries)
    let previous = this.#last?.version
    let bytes = 0
    let count = 0
    while (count < maxCount) {
      const entry = buffer[count]!
      const error = this.#checkSequence(entry, previous)
      bytes += entry.data.length

      const endsChunk = bytes > chunkMaxBytes || error !== undefined
      if (count > 0 && endsChunk) break
      if (error !== undefined) throw error

      previous = entry.version
      count++
    }
    return buffer.slice(0, count)
  }

  /** Checks the entry's own key and version, so that missing history is detected independently of the index. */
  #checkSequence({ key, index, version }: Entry<Buffer>, previous: number | undefined): WalError | undefined {
    if (key !== this.#key || version === undefined) {
      const message = `The key index lists entry ${index} under '${this.#key}', but its key differs.`
      return invariantViolation(message, { index })
    }
    if (hides(this.#deletion, index, version)) return this.#deletedError(version)
    if (previous === undefined || this.options.skipGaps) return undefined

    // Only a jump upward is a gap. A lower version means that the key has restarted.
    const older = this.options.reverse ? version : previous
    const newer = this.options.reverse ? previous : version
    return newer > older + 1 ? this.#gapError(older + 1, newer - 1, index) : undefined
  }

  /** Throws if the reader needs versions below `version`, which is the oldest that the cursor has found. */
  #assertNoneMissingBefore(version: number, index: number): void {
    const { from, skipGaps } = this.options
    const isComplete = version <= this.#lowestVersion
    const startsMidLog = (from ?? 'start') !== 'start'
    if (isComplete || startsMidLog || skipGaps) return

    // `from: 'start'` accepts that versions were removed, but not that a repair lost them.
    if (this.#source.hasGapBefore?.(index)) throw this.#gapError(this.#lowestVersion, version - 1, index)
    if (from === 'start') return

    throw versionsRemoved(this.#key, this.#lowestVersion, version)
  }

  #gapError(first: number, last: number, index: number): WalError {
    const message = `Versions ${first} to ${last} of key '${this.#key}' are missing from the repaired log. Read with skipGaps to continue without them. To use the key with aggregates() again, append a summary of its state with deletes: 'earlier'.`
    return new WalError('WAL_CORRUPT', message, { kind: 'gap', key: this.#key, index })
  }

  // ---- Tailing

  /** Runs when everything up to `committedIndex` is resolved, so no commit falls between the index and the feed. */
  protected override watch(): undefined {
    if (this.#isSubscribed) return
    // A closing log cannot start the feed.
    if (isClosing(this.log)) {
      this.log.committed(this.log.lastIndex).then(this.wake, this.wake)
      return
    }
    this.#unsubscribe = this.#source.feed.subscribe(this.#key, this, this.range.to)
  }

  /** The feed ends a subscription at the bound that it began with, so the cursor has to subscribe again. */
  override stopAt(index: number): void {
    super.stopAt(index)
    this.#unsubscribe?.()
  }

  get #isSubscribed(): boolean {
    return this.#unsubscribe !== undefined
  }

  onEntry(entry: Entry<Buffer>): void {
    const { index, firstVersion } = entry
    // The feed can lag behind the key index, so it may repeat entries that are already resolved.
    const isWanted = index > this.#resolvedIndex && index >= this.range.from && index <= this.range.to
    if (!isWanted) return

    const hasStartMoved = firstVersion !== undefined && this.#applyDeletion({ index, firstVersion })
    if (hasStartMoved) {
      this.invalidate()
      return
    }

    // If the queue is full, the cursor finds this entry in the key index later.
    const isQueued = this.#queue.offer(entry)
    if (!isQueued) {
      this.#unsubscribe?.()
      return
    }

    this.#resolvedIndex = index
    // A reader that is waiting gets the entry at once, so it needs no further lookup of deletions.
    if (this.isAtEnd) this.#isJustChecked = true
    this.wake()
  }

  onStopped(lastIndex: number): void {
    this.#unsubscribe = undefined
    this.#resolvedIndex = Math.max(this.#resolvedIndex, lastIndex)
    this.wake()
  }
}

function entryErased(key: string, index: number): WalError {
  const message = `Entry ${index} of key '${key}' was erased. Discard what was read from this key. To read the rest, pass from: 'start'.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', key, index })
}

function versionsRemoved(key: string, expected: number, version: number): WalError {
  const message = `Versions before ${version} of key '${key}' were removed by retention or truncation. To read the rest, pass fromVersion: ${version} or from: 'start'.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', key, expected, actual: version })
}
