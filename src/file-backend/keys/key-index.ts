import { basename } from 'node:path'
import { EntryPositions } from '../../codec/bytes/memory.js'
import { HashedKey } from '../../codec/keys/hashed-key.js'
import { KeyMemtable } from '../../codec/keys/key-memtable.js'
import type { KeyTable } from '../../codec/keys/key-table.js'
import { PostingLog } from '../../codec/keys/posting-log.js'
import { StoredKeyTable } from '../../codec/keys/stored-key-table.js'
import { deletesKey } from '../../common/deletions.js'
import { logClosed } from '../../common/errors.js'
import {
  type Deletion,
  findLatest,
  type IndexBounds,
  type KeyPageRequest,
  type KeyVisitor,
  newestRecordOf,
  type ProducerStates,
} from '../../common/keys.js'
import { type PostingRange, type Postings, readPostings, selectPostings, visitPostings } from '../../common/postings.js'
import { sizes } from '../../common/tuning.js'
import type { KeySource } from '../../engine/reading/key-cursor.js'
import { KeyFeed } from '../../engine/reading/key-feed.js'
import { keyTableName } from '../../segments/model/name.js'
import { compareChains, Segment } from '../../segments/model/segment.js'
import { EntryScanner } from '../../segments/reading/entry-scanner.js'
import { findProducerSegment, ProducerReader } from '../../segments/reading/producers.js'
import { nextTurn } from '../../util/timers.js'
import { tryGet } from '../../util/try-get.js'
import { forEachDeletedKey, type KeyPage, type SearchableKeyIndex } from '../reading/deletion-search.js'
import type { ReadSide } from '../reading/read-side.js'
import type { FileCommit } from '../writing/file-commit.js'
import { KeyFiles, type KeyFilesConfig } from './key-files.js'
import { KeyFilters } from './key-filters.js'
import { Slot } from './key-slot.js'

/** Segment bytes that `query` scans before it yields to the event loop. */
const SLICE_BYTES = 1 << 20
/** What loading a stored table counts toward `SLICE_BYTES`. */
const TABLE_STEP_BYTES = SLICE_BYTES / 8
/** Opening a log waits for this many of the newest tables. Older ones are loaded in the background. */
const PRELOADED_TABLES = 16
/** Thrown through the callback of `query` to end a slice. */
const END_OF_SLICE = Symbol('end of slice')

export type SwapKeyTable = () => void

export interface FileKeyIndexConfig extends KeyFilesConfig {
  readSide: ReadSide
  logId: string
}

/**
 * The key index of a file log: one table per segment, searched from newest to oldest, and loaded on first use.
 *
 * A segment file is only ever appended to, so its table never becomes wrong. Truncation narrows the range of the
 * segment that belongs to the log, and lookups ignore postings outside that range. A table that is missing, stale or
 * corrupt is rebuilt from its segment. Erasure only removes postings, and replaces the table together with the file.
 *
 * A *posting* is the index and version of one entry of a key. Each segment has a slot, whose table is in one state:
 *
 *     not loaded ──► stored      The segment is sealed and its table file is valid.
 *         └────────► building    The table is in memory. It grows by scanning the segment, or as the writer accepts entries.
 *     building ────► stored      The segment was sealed and the table file was written.
 *     stored ──────► building    A read found the table file corrupt.
 *
 * Lookups are synchronous, because admission is. They read tables and scan segments with blocking I/O. Within `query()`,
 * a long scan is interrupted after each slice, and the lookup starts again after a turn of the event loop.
 */
export class FileKeyIndex implements SearchableKeyIndex {
  readonly #config: FileKeyIndexConfig
  readonly #producers: ProducerReader
  /** Also used by the writer, so that an append hashes its key once. */
  readonly lookupKey: HashedKey
  /** Separate from `lookupKey`, because a lookup can trigger a rebuild. */
  readonly #insertKey: HashedKey
  readonly #files: KeyFiles
  readonly #filters: KeyFilters
  /** The segment list that `#slots` mirrors. Undefined until keys are first used. */
  #segments: readonly Segment[] | undefined
  #slots: Slot[] = []
  /** A truncation or a follower's poll creates a new Segment object for the same file. The salt identifies the file. */
  readonly #slotsBySalt = new Map<string, Slot>()
  /** The slots whose tables a follower has built. It loads the writer's files instead, once they exist. */
  readonly #awaitingFile = new Set<Slot>()
  /** Infinity outside `query()`, where a lookup must finish in one go. */
  #bytesLeftInSlice = Infinity
  /** The segment whose read failed in the current query. */
  #failure: { error: unknown; segment: Segment } | undefined
  /** Tables were built before the log had a key. They are saved once it has one, or the next open would scan again. */
  #hasUnsavedTables = false
  #hasSeenDeletions = false
  /** See acceptedKeys(). Its postings after `#committedIndex` are those of queued entries. */
  #accepted: PostingLog | undefined
  #committedIndex = 0
  /** The paths of the segments whose files are about to be replaced. Their tables must not be saved. */
  readonly #replacing = new Set<string>()

  constructor(config: FileKeyIndexConfig) {
    this.#config = config
    this.#producers = config.store?.producers ?? new ProducerReader(config.fs, config.readSide.state.format)
    this.lookupKey = new HashedKey(config.logId)
    this.#insertKey = new HashedKey(config.logId)
    this.#files = new KeyFiles(config)
    this.#filters = new KeyFilters({
      files: this.#files,
      logId: config.logId,
      isWriter: config.store !== undefined,
      slots: () => this.#currentSlots(),
      rebuild: (slot, error) => {
        this.#files.discard(slot, error)
        this.#startBuilding(slot)
      },
    })
  }

  get hasSeenDeletions(): boolean {
    return this.#hasSeenDeletions || this.#files.hasLoadedDeletions
  }

  get hasNoKeys(): boolean {
    return !this.#config.store?.hasKeys && this.#slots.every(slot => slot.stored === undefined)
  }

  // ---- Lookups of one key

  visit(key: string, range: IndexBounds, visitor: KeyVisitor): void {
    const slots = this.#currentSlots()
    const hashed = this.lookupKey.set(key)
    let last = slots.length - 1
    while (last >= 0 && slots[last]!.segment.firstIndex > range.lastIndex) last--
    const newest = this.#filters.findCandidate(slots, last, hashed)
    if (newest >= 0) this.#visitFrom(slots, newest, hashed, range, visitor)
  }

  #visitFrom(slots: readonly Slot[], newest: number, hashed: HashedKey, range: IndexBounds, visitor: KeyVisitor): void {
    const { firstIndex, lastIndex } = range

    // This is lowered after each posting, so that a table that is rebuilt midway repeats none.
    let maxIndex = lastIndex
    const visitInRange: KeyVisitor = (index, version) => {
      maxIndex = index - 1
      return index >= firstIndex && visitor(index, version)
    }
    const search = (table: KeyTable) => {
      const postings = table.find(hashed)
      return postings === undefined || visitPostings(postings, maxIndex, visitInRange)
    }

    for (let i = newest; i >= 0; i = this.#filters.findCandidate(slots, i - 1, hashed)) {
      const slot = slots[i]!

      // A tail truncation leaves postings after the end of the segment.
      maxIndex = Math.min(maxIndex, slot.segment.lastIndex)
      if (maxIndex < firstIndex) return
      if (slot.segment.firstIndex > maxIndex) continue

      const wantsMore = this.#withTable(slot, search)
      if (!wantsMore) return
    }
  }

  lastDeletion(key: string, range: IndexBounds): Deletion | undefined {
    const slots = this.#currentSlots()
    let lastIndex = range.lastIndex
    let found: Deletion | undefined

    // Postings are visited newest first, and those of a deletion hold its first version.
    const take: KeyVisitor = (index, firstVersion) => {
      found = { index, firstVersion }
      return false
    }
    const search = ({ deletions }: KeyTable) => {
      const postings = deletions?.find(this.lookupKey.set(key))
      if (postings !== undefined) visitPostings(postings, lastIndex, take)
    }

    for (let i = slots.length - 1; i >= 0 && found === undefined; i--) {
      const slot = slots[i]!
      lastIndex = Math.min(lastIndex, slot.segment.lastIndex)
      if (lastIndex < range.firstIndex) break
      if (slot.segment.firstIndex <= lastIndex) this.#withTable(slot, search)
    }
    return found !== undefined && found.index >= range.firstIndex ? found : undefined
  }

  page(key: string, request: KeyPageRequest): number[] {
    const { fromVersion, limit } = request
    const hashed = this.lookupKey.set(key)
    let indexes: number[] = []
    const read = (postings: Postings, range: PostingRange) =>
      readPostings(postings, range, fromVersion, limit - indexes.length)

    const slots = fromVersion === 0 ? this.#currentSlots() : this.#slotsFromVersion(hashed, request)
    for (const slot of slots) {
      const found = this.#withPostings(slot, hashed, request, read)
      if (found !== undefined) indexes = indexes.length === 0 ? found : indexes.concat(found)
      if (indexes.length === limit) break
    }
    return indexes
  }

  /** The slots that may hold the requested versions, oldest first. Needs only the newest posting of most tables. */
  #slotsFromVersion(key: HashedKey, request: KeyPageRequest): Slot[] {
    const slots = this.#currentSlots()
    const found: Slot[] = []

    // Each version takes an index, so the first requested one is at or before this index.
    let startsBy = Infinity
    for (let i = slots.length - 1; i >= 0 && slots[i]!.segment.lastIndex >= request.firstIndex; i--) {
      const slot = slots[i]!
      if (slot.segment.firstIndex > startsBy) {
        found.push(slot)
        continue
      }

      // `olderCount` is the number of requested versions that precede this segment's postings.
      const range = this.#withPostings(slot, key, request, (_, range) => range)
      if (range?.olderCount === undefined) continue
      if (range.start < range.end) found.push(slot)
      if (range.olderCount === 0) break
      startsBy = slot.segment.firstIndex - range.olderCount
    }
    return found.reverse()
  }

  /** Runs `use` on the requested postings of a segment. Returns undefined if the segment has none of the key. */
  #withPostings<R>(
    slot: Slot,
    key: HashedKey,
    request: KeyPageRequest,
    use: (postings: Postings, range: ReturnType<typeof selectPostings>) => R,
  ): R | undefined {
    if (slot.stored?.lacks(key)) return undefined

    const { segment } = slot
    const lastIndex = Math.min(request.lastIndex, segment.lastIndex)
    if (lastIndex < Math.max(request.firstIndex, segment.firstIndex)) return undefined

    // A lower bound of 0 spares the search for the first posting.
    const firstIndex = request.firstIndex > segment.firstIndex ? request.firstIndex : 0
    return this.#withTable(slot, table => {
      const postings = table.find(key)
      return postings && use(postings, selectPostings(postings, { firstIndex, lastIndex }, request.fromVersion))
    })
  }

  // ---- Listing keys

  async *keys(isWanted: (key: string) => boolean, range: IndexBounds, prefix = ''): AsyncGenerator<string[], void> {
    const deleted = new Set<string>()
    await forEachDeletedKey(this, { range, isWanted }, key => {
      const latest = findLatest(this, key, range)
      // Without an entry, a concurrent head truncation has removed the deletion.
      if (latest.index === 0 || deletesKey(this, key, latest)) deleted.add(key)
    })

    const isBeforeRange = (index: number) => index < range.firstIndex
    const wantedKeys = ({ keys, table, segment }: KeyPage) => {
      // If the whole table is in the range, so are all its keys, and their postings need not be read.
      const lastIndex = Math.min(range.lastIndex, segment.lastIndex)
      const isTableInRange = table instanceof StoredKeyTable && table.isWithin({ ...range, lastIndex })
      const isKeyInRange = (key: string) => !visitPostings(this.postingsIn(table, key), lastIndex, isBeforeRange)
      return keys.filter(key => isWanted(key) && !deleted.has(key) && (isTableInRange || isKeyInRange(key)))
    }
    yield* this.pages(range, 'entries', wantedKeys, Buffer.from(prefix))
  }

  /**
   * Lists the tables that overlap with the range, oldest first, and yields the result of `read` for each page of keys.
   * A table that is replaced meanwhile is listed again from its start, so `read` can see a key twice.
   */
  async *pages<R>(
    range: IndexBounds,
    part: 'entries' | 'deletions',
    read: (page: KeyPage) => R,
    prefix?: Uint8Array,
  ): AsyncGenerator<R, void> {
    for (const slot of this.#currentSlots()) {
      const isOutsideRange = slot.segment.lastIndex < range.firstIndex || slot.segment.firstIndex > range.lastIndex
      if (isOutsideRange) continue

      let page: { table: KeyTable; result: R; next: number | undefined } | undefined
      const readPage = (entries: KeyTable) => {
        const table = part === 'entries' ? entries : entries.deletions
        if (table === undefined) return undefined
        const { keys, next } = table.keys(table === page?.table ? page.next! : 0, undefined, prefix)
        return { table, result: read({ keys, table, segment: slot.segment }), next }
      }
      const readUnlessDeleted = () =>
        this.#slotOf(slot.segment) === slot ? this.#withTable(slot, readPage) : undefined

      do {
        page = await this.query(readUnlessDeleted)
        if (page !== undefined) yield page.result
        await nextTurn()
      } while (page?.next !== undefined)
    }
  }

  /** The postings of a key that `table` has listed. */
  postingsIn(table: KeyTable, key: string): Postings {
    return table.find(this.lookupKey.set(key))!
  }

  /** The segment's table, if it covers the entries up to `lastIndex` without a scan. */
  tableAtHand(segment: Segment, lastIndex: number): KeyTable | undefined {
    if (this.#config.readSide.state.refusesReads) return undefined
    const slot = this.#slotOf(segment)
    if (slot?.segment !== segment) return undefined

    const stored = this.#files.tableOf(slot)
    const { building } = slot
    if (stored !== undefined) return stored
    return building !== undefined && building.scanner.nextIndex > lastIndex ? building.memtable : undefined
  }

  /** The size of a segment's table file, if this process has built the table. */
  tableBytes({ header, lastIndex }: Segment): number | undefined {
    const slot = this.#slotsBySalt.get(header.salt)
    if (slot?.building === undefined) return slot?.savedBytes
    const { scanner, memtable } = slot.building
    return scanner.nextIndex > lastIndex ? memtable.maxEncodedBytes(lastIndex) : undefined
  }

  // ---- Producers and queries

  producersAt(index: number): ProducerStates {
    if (this.#config.store?.mayHaveProducers === false) return new Map()
    const segment = findProducerSegment(this.#config.readSide.state.segments, index)
    try {
      return this.#producers.readSync(segment, index, scanner => this.#readMore(scanner, segment))
    } catch (error) {
      throw this.#readError(error, segment, segment.firstIndex)
    }
  }

  newestRecordAt(index: number): number | undefined {
    return newestRecordOf(this.producersAt(index))
  }

  /** Lets commands confirm a cached state without waiting. `query` reports any error that this hides. */
  tryQuery<R>(read: () => R): R | undefined {
    return tryGet(() => this.#runSlice(read))
  }

  async query<R>(read: () => R): Promise<R> {
    const { state } = this.#config.readSide
    let failedAttempts = 0
    for (;;) {
      if (state.refusesReads) throw logClosed(state.name)
      try {
        return this.#runSlice(read)
      } catch (error) {
        if (error === END_OF_SLICE) {
          // Waiting for saves keeps a long rebuild from accumulating memtables.
          await Promise.all([nextTurn(), this.#files.saving])
          continue
        }

        // Only a follower retries, because the writer may have changed the segment under it.
        failedAttempts++
        const failure = this.#failure
        const shouldRetry = failure && (await state.shouldRetryRead?.(failure.error, failure.segment, failedAttempts))
        if (!shouldRetry) throw state.corruption.note(error)
      }
    }
  }

  // ---- Loading at open

  /** Loads what admission will need, if the log is known to use keys or producers. Call it before the first append. */
  async preload(isRecovered: boolean): Promise<void> {
    const { state, tables } = this.#config.readSide

    // These segments have no stored table. Recovery seals the segment that was active, so then there are two.
    const recent = state.segments.slice(isRecovered ? -2 : -1)
    // A small segment is cheap to scan later.
    const large = recent.filter(({ end }) => end.offset > SLICE_BYTES)
    const hasKeys = recent.at(-1)!.header.hasKeys ?? large.some(segment => this.#startsWithKeys(segment))
    if (!hasKeys && !this.#config.store?.mayHaveProducers) return
    const slots = hasKeys ? this.#currentSlots() : []

    // They have no stored offsets either. Collecting those now saves the first key read a second scan.
    const scans = slots.slice(-recent.length).flatMap(slot => {
      if (slot.segment.sealed) this.#files.tryLoad(slot)
      if (slot.stored !== undefined || slot.segment.isEmpty) return []
      const { scanner } = this.#startBuilding(slot)
      scanner.offsets = new EntryPositions()
      return { segment: slot.segment, scanner }
    })

    // Admitting a new key needs every table. It can load a stored one on demand, but must not block for a rebuild.
    // The open therefore waits for the newest tables and for those that have no file.
    const older = slots.slice(0, -PRELOADED_TABLES)
    const names = new Set(older.length === 0 ? [] : await this.#config.fs.list(state.directory).catch(() => []))
    const deferred = new Set(older.filter(({ segment }) => names.has(basename(keyTableName(segment.path)))))
    await this.#load(() => {
      this.producersAt(state.committedIndex)
      if (hasKeys) for (const slot of this.#currentSlots()) if (!deferred.has(slot)) this.#withTable(slot, () => {})
    })
    // After a restore, a table that must be rebuilt is rarely the only one.
    const loadRest = () => this.#load(() => this.#loadDeferred(deferred))
    if (this.#files.hasFoundBadTable) await loadRest()
    else if (deferred.size > 0) void nextTurn().then(loadRest)

    // Retention may have deleted a segment during the scan.
    for (const { segment, scanner } of scans) {
      if (state.segments.includes(segment)) tables.adopt(segment, scanner.offsets!)
      scanner.offsets = undefined
    }
  }

  /**
   * The rest of the log stays usable after a failure. Lookups that need the unreadable segment report the error, and
   * health() reports corruption from now on.
   */
  #load(load: () => void): Promise<void> {
    const { state } = this.#config.readSide
    return this.query(load).catch(error => {
      if (!state.refusesReads)
        this.#config.logger.warn({ directory: state.directory, error }, 'cannot load the key index')
    })
  }

  /** Removes each slot once it is loaded, so that the next slice of the query continues with the rest. */
  #loadDeferred(deferred: Set<Slot>): void {
    for (const slot of deferred) {
      this.#spend(TABLE_STEP_BYTES)
      if (this.#slotOf(slot.segment) === slot) this.#withTable(slot, () => {})
      deferred.delete(slot)
    }
  }

  /** The header of the segment in which keys were first used has no hint. */
  #startsWithKeys(segment: Segment): boolean {
    if (segment.isEmpty) return false

    const { fs, readSide } = this.#config
    let hasKeys = false
    try {
      const scanner = new EntryScanner(fs, readSide.state.format, segment, ({ key }) => {
        hasKeys ||= key !== undefined
      })
      // Without this callback, the scanner would decode thousands of entries.
      scanner.onKey = () => {
        hasKeys = true
      }
      // A full window makes V8 optimize the scan, which adds megabytes to every process that opens such a log.
      scanner.firstBytes = sizes.firstWindowBytes
      scanner.readMore(segment)
    } catch {
      // The read that needs these entries reports the error.
    }
    return hasKeys
  }

  // ---- Changes of the log

  /**
   * The postings of the active segment, to which the writer must add each entry with a key when it accepts it. Readers
   * ignore those that are still queued, because they lie after the end of the segment.
   */
  acceptedKeys(): PostingLog {
    const slots = this.#currentSlots()
    this.#accepted ??= this.#resumeAccepting(slots.at(-1)!)
    return this.#accepted
  }

  #resumeAccepting(slot: Slot): PostingLog {
    this.#withTable(slot, () => {})
    this.#committedIndex = slot.segment.lastIndex
    return slot.building?.memtable.log ?? new PostingLog(this.#committedIndex + 1)
  }

  committed(active: Segment, { count, firstIndex, producerChanges }: FileCommit): void {
    const usesKeys = this.#segments !== undefined || this.#config.store?.hasKeys
    if (!usesKeys && !this.#config.store?.mayHaveProducers) return

    this.#producers.committed(active, this.#config.store!.previousEnd, producerChanges)
    if (!usesKeys || count === 0) return

    // The table has the keys of the commit already, unless earlier entries are still unread.
    const { scanner } = this.#startBuilding(this.#currentSlots().at(-1)!)
    if (scanner.nextIndex === firstIndex) scanner.skipTo(active.end)
    this.#committedIndex = active.lastIndex
    if (this.#accepted?.deletions !== undefined) this.#hasSeenDeletions = true

    if (this.#hasUnsavedTables && this.#config.store!.hasKeys) {
      this.#hasUnsavedTables = false
      for (const slot of this.#slots) this.#saveIfComplete(slot)
    }
  }

  /** Saves the tables of newly sealed segments and releases those of deleted ones. */
  segmentsChanged(): void {
    if (this.#segments !== undefined) this.#currentSlots()
  }

  /**
   * Builds the table of a rewritten segment from the file at `path`, so that no lookup has to block for it later.
   * `replace` deletes the old table file and calls `swap` once the new segment file is in place.
   */
  async whileReplacing<R>(
    segment: Segment,
    path: string,
    signal: AbortSignal,
    replace: (swap: SwapKeyTable) => Promise<R>,
  ): Promise<R> {
    const copy = new Segment(segment.header, path, segment.contentStart, segment.end, true)
    const building = this.#startBuilding(new Slot(copy))
    const resumeSaving = this.deferSaving(segment)
    try {
      while (building.scanner.nextIndex <= copy.lastIndex) {
        signal.throwIfAborted()
        building.scanner.readMore(copy)
        await nextTurn()
      }

      // A save that started earlier could otherwise bring back the old table file, which lists the erased keys.
      await this.#files.saving
      return await replace(() => {
        const slot = this.#slotAt(segment.path)!
        this.#files.closeFile(slot)
        Object.assign(slot, { stored: undefined, building })
      })
    } finally {
      resumeSaving()
      // Followers load the new table instead of scanning the segment.
      await this.#files.saving
    }
  }

  /**
   * Keeps the table of a segment in memory, because a rewrite is about to replace it. That lasts until the returned
   * function is called, or until whileReplacing() ends for the segment.
   */
  deferSaving({ path }: Segment): () => void {
    this.#replacing.add(path)
    return () => {
      this.#replacing.delete(path)
      const slot = this.#slotAt(path)
      if (slot !== undefined) this.#saveIfComplete(slot)
    }
  }

  /** Forgets all that is known of the sealed segments. An erasure has removed keys, or a restore has brought them back. */
  dropSealedTables(): void {
    const slots = this.#segments === undefined ? [] : this.#currentSlots()
    this.#filters.reset(slots)
    for (const slot of slots) {
      if (!slot.segment.sealed) continue
      this.#files.closeFile(slot)
      slot.stored = slot.building = undefined
    }
  }

  async close(): Promise<void> {
    await this.#filters.close()
    await this.#files.close()
    this.#slots = []
    this.#slotsBySalt.clear()
    this.#awaitingFile.clear()
    this.#segments = this.#accepted = undefined
  }

  // ---- Slices

  #runSlice<R>(read: () => R): R {
    this.#failure = undefined
    this.#bytesLeftInSlice = SLICE_BYTES
    try {
      return read()
    } finally {
      this.#bytesLeftInSlice = Infinity
    }
  }

  #spend(bytes: number): void {
    if (this.#bytesLeftInSlice <= 0) throw END_OF_SLICE
    this.#bytesLeftInSlice -= bytes
  }

  #readMore(scanner: EntryScanner, segment: Segment): void {
    if (this.#bytesLeftInSlice <= 0) throw END_OF_SLICE

    // The active segment is read again after each commit, so it uses the file that the read side keeps open.
    const bytes = segment.sealed
      ? scanner.readMore(segment)
      : this.#config.readSide.files.usingSync(segment, file => scanner.readMore(segment, file))
    this.#bytesLeftInSlice -= bytes
  }

  #readError(error: unknown, segment: Segment, index: number): unknown {
    if (error === END_OF_SLICE) return error

    const { readSide } = this.#config
    const { firstIndex, committedIndex } = readSide.state
    this.#failure = { error, segment }
    const readError = readSide.toReadError(error, segment, Math.min(Math.max(index, firstIndex), committedIndex))

    // A follower may have raced with the writer, so `query` tries again before it believes the error.
    const isFinal = this.#config.store !== undefined
    return isFinal ? readSide.state.corruption.note(readError) : readError
  }

  // ---- Slots and their tables

  /** Brings the slots in line with the log's segment list, which is replaced whenever it changes. */
  #currentSlots(): readonly Slot[] {
    const { segments } = this.#config.readSide.state
    if (segments === this.#segments) return this.#slots

    const { droppedCount, keptCount, outdated } = compareChains(this.#segments ?? [], segments)
    const unused = new Set(outdated.map(({ header }) => header.salt))
    const wasActive = this.#slots.at(-1)
    const changed = segments.slice(keptCount).map(segment => {
      const slot = this.#slotsBySalt.get(segment.header.salt) ?? new Slot(segment)
      unused.delete(segment.header.salt)
      this.#slotsBySalt.set(segment.header.salt, slot)
      slot.segment = segment
      this.#saveIfComplete(slot)
      return slot
    })
    this.#segments = segments
    this.#slots = this.#slots.slice(droppedCount, droppedCount + keptCount).concat(changed)

    // The queued entries go to the new segment. There are none during a tail truncation.
    if (this.#slots.at(-1) !== wasActive) {
      this.#accepted = this.#accepted?.after(this.#committedIndex, this.#insertKey)
      if (this.#accepted !== undefined) this.#startBuilding(this.#slots.at(-1)!, this.#accepted)
    }

    this.#filters.update(this.#slots, keptCount)
    for (const salt of unused) {
      this.#files.closeFile(this.#slotsBySalt.get(salt)!)
      this.#awaitingFile.delete(this.#slotsBySalt.get(salt)!)
      this.#slotsBySalt.delete(salt)
    }

    // The table of a sealed segment need not stay in memory. A log without keys has no table files.
    for (const slot of segments.at(-1)!.header.hasKeys ? this.#awaitingFile : []) {
      if (slot.segment.sealed && slot.building !== undefined) this.#files.tryLoad(slot)
      if (slot.building === undefined) this.#awaitingFile.delete(slot)
    }
    return this.#slots
  }

  /** The slot of the segment's file, or undefined if the log no longer has it. */
  #slotOf({ header }: Segment): Slot | undefined {
    this.#currentSlots()
    return this.#slotsBySalt.get(header.salt)
  }

  #slotAt(path: string): Slot | undefined {
    return this.#currentSlots().findLast(({ segment }) => segment.path === path)
  }

  /** Runs `use` on a table that covers the entire segment. Runs it again if the stored table proves unreadable. */
  #withTable<R>(slot: Slot, use: (table: KeyTable) => R): R {
    const { segment } = slot
    const stored = this.#files.tableOf(slot)
    try {
      if (stored !== undefined) return use(stored)
    } catch (error) {
      this.#files.discard(slot, error)
    }

    // The scanner keeps its position, so this reads only the entries that the table lacks.
    const { memtable, scanner } = this.#startBuilding(slot)
    try {
      while (scanner.nextIndex <= segment.lastIndex) this.#readMore(scanner, segment)
    } catch (error) {
      throw this.#readError(error, segment, scanner.nextIndex)
    }

    this.#saveIfComplete(slot)
    return use(memtable)
  }

  #startBuilding(slot: Slot, accepted?: PostingLog): NonNullable<Slot['building']> {
    if (slot.building !== undefined) return slot.building

    const { fs, readSide, store } = this.#config
    const { segment } = slot
    const log = accepted ?? new PostingLog(segment.firstIndex)
    const add = (key: HashedKey, index: number, version: number, firstVersion?: number) => {
      if (index > log.lastIndex) log.add(key, index, version, firstVersion)
      if (store !== undefined) store.hasKeys = true
      if (firstVersion !== undefined) this.#hasSeenDeletions = true
    }
    const scanner = new EntryScanner(fs, readSide.state.format, segment, ({ key, index, version, firstVersion }) => {
      if (key !== undefined) add(this.#insertKey.set(key), index, version!, firstVersion)
    })
    // This fast path takes keys from their stored bytes. Entries that it cannot handle go to the callback above.
    scanner.onKey = (bytes, at, index, version) => add(this.#insertKey.setStored(bytes, at), index, version)

    const memtable = new KeyMemtable(log, segment.firstIndex)
    slot.building = { memtable, scanner, isSaving: false }
    if (store === undefined) this.#awaitingFile.add(slot)
    return slot.building
  }

  #saveIfComplete(slot: Slot): void {
    const { segment, building } = slot
    const { store } = this.#config
    if (!segment.sealed || store === undefined || building === undefined || building.isSaving) return
    // compact() and key reads also search a log without keys, whose `maxBytes` leaves no room for table files.
    if (!store.hasKeys) {
      this.#hasUnsavedTables = true
      return
    }
    const isComplete = building.scanner.nextIndex > segment.lastIndex
    if (!isComplete || this.#replacing.has(segment.path)) return

    building.isSaving = true
    this.#files.saveTable(slot, building.memtable, store)
  }
}

export function fileKeySource<T>(log: KeySource<T>['log'], readSide: ReadSide): KeySource<T> {
  return {
    log,
    feed: new KeyFeed(log),
    read: async (indexes, maxBytes) => readSide.getForCursor(indexes.slice(0, readSide.countWithin(indexes, maxBytes))),
    hasGapBefore: index =>
      readSide.state.segments.some(
        ({ header: { gap } }) => gap && gap.lastIndex >= log.firstIndex && gap.lastIndex < index,
      ),
  }
}
