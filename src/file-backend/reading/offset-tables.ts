import { EntryPositions, type ScanState, type Window } from '../../codec/bytes/memory.js'
import type { SparseIndex } from '../../codec/metadata/segment-index.js'
import type { Format } from '../../codec/record/format.js'
import type { File, FileSystem } from '../../common/backend/file-system.js'
import { sizes } from '../../common/tuning.js'
import { coarsen, isIndexed, readIndexSync, readSparseIndex, toSparseIndex } from '../../segments/catalog/index-file.js'
import type { Segment } from '../../segments/model/segment.js'
import { offsetOf, ScanFailure, startScanAt, startSegmentScan, walkOffsets } from '../../segments/reading/scan.js'
import { runWalk, runWalkSync, type Walk, type WindowRequest } from '../../segments/reading/window.js'
import { LruMap } from '../../util/lru-map.js'
import type { SegmentFiles } from './segment-files.js'
import { joinOrStart } from './shared-jobs.js'

export interface OffsetTablesConfig {
  fs: FileSystem
  files: SegmentFiles
  format: Format
  /** Memory limit for the tables of sealed segments. */
  maxBytes: number
  /** Called after a segment was scanned to build its table. */
  onScanned: (segment: Segment) => void
  /** Called after `bytes` has increased. */
  onGrown: () => void
}

/** A byte range of a segment that contains an entry. */
export interface EntryLocation extends WindowRequest {
  /** Number of entries in the range that precede it. */
  skip: number
}

/** Share of `maxBytes` that applies until the first lookup. Many applications never read by index. */
const UNUSED_SHARE = 1 / 8
/** Share of `maxBytes` above which dense tables are made sparse, or a long log would leave no room for cached entries. */
const DENSE_SHARE = 1 / 2
/** Share above which loaded tables are coarsened. A longer read costs far less than loading an evicted table again. */
const FINE_SHARE = 1 / 4

/**
 * Maps indexes to file offsets. A dense table (`Segment.offsets`) has every entry, and comes from the writer or from a
 * scan. A sparse table has every nth entry, and comes from the index file. Over the memory limit, the least recently
 * used dense tables are made sparse, and then sparse tables are evicted. Offsets are hints: readers verify the entry's
 * checksum, which covers its index.
 */
export class OffsetTables {
  readonly #config: OffsetTablesConfig
  /** Index file reads and segment scans in flight, shared by concurrent lookups. */
  readonly #loading = new Map<Segment, Promise<boolean>>()
  readonly #building = new Map<Segment, Promise<void>>()
  /** Segments whose index file is missing or invalid. */
  readonly #unindexed = new WeakSet<Segment>()
  /** Size of each sealed segment's dense table. */
  readonly #dense = new Map<Segment, number>()
  readonly #sparse = new LruMap<Segment, SparseIndex>()
  #bytes = 0
  /** Counts the uses of dense tables. `Segment.offsetsUse` holds its value at the last use of each. */
  #uses = 0
  /** Whether anything has been looked up. See `UNUSED_SHARE`. */
  #isUsed = false

  constructor(config: OffsetTablesConfig) {
    this.#config = config
  }

  /** The memory of all tables that count toward `maxBytes`. */
  get bytes(): number {
    return this.#bytes
  }

  /** Starts the table of a new segment, and makes the previous segment's table subject to eviction. */
  begin(active: Segment, previous: Segment | undefined): void {
    active.offsets = new EntryPositions(1024)
    if (previous !== undefined) this.#touch(previous)
  }

  /** Returns undefined unless the segment's complete dense table is in memory. */
  sparseIndex(segment: Segment): SparseIndex | undefined {
    const { offsets } = segment
    return offsets && isComplete(segment, offsets)
      ? toSparseIndex(segment, offsets, sizes.indexIntervalBytes)
      : undefined
  }

  /** Builds a sparse index by scanning the segment, without caching anything. */
  async scanSparseIndex(segment: Segment): Promise<SparseIndex> {
    const { files, format } = this.#config
    const table = new EntryPositions(1024)
    const walk = walkOffsets(format, segment, startSegmentScan(format, segment), table)
    await files.using(segment, file => runWalk(file, walk))
    return toSparseIndex(segment, table, sizes.indexIntervalBytes)
  }

  /** Takes the table from a scan that had another purpose, if it is complete. */
  adopt(segment: Segment, table: EntryPositions): void {
    if (segment.offsets !== undefined || !isComplete(segment, table)) return
    segment.offsets = table
    this.#config.onScanned(segment)
    this.#touch(segment)
  }

  indexWritten(segment: Segment): void {
    this.#unindexed.delete(segment)
  }

  evict(segment: Segment): void {
    segment.offsetsUse = 0
    this.#bytes -= (this.#dense.get(segment) ?? 0) + (this.#sparse.peek(segment)?.slots.byteLength ?? 0)
    this.#dense.delete(segment)
    this.#sparse.delete(segment)
  }

  // ---- lookups

  /** Locates an entry without I/O. Returns undefined if no table in memory covers it. */
  locate(segment: Segment, index: number): EntryLocation | undefined {
    this.#isUsed = true
    if (!denseCovers(segment, index)) return this.#locateSparse(segment, index)
    this.#touch(segment)

    // An entry ends where the next one starts, and the last one ends with the segment.
    const { format } = this.#config
    const { slots, count } = segment.offsets!
    const at = index - segment.firstIndex
    const offset = offsetOf(format, slots[at]!)
    const end = at + 1 < count ? offsetOf(format, slots[at + 1]!) : segment.end.offset
    return { offset, length: end - offset, skip: 0 }
  }

  /** Implausible offsets give an empty range. Checking them here is cheaper than validating the table on load. */
  #locateSparse(segment: Segment, index: number): EntryLocation | undefined {
    const table = this.#sparse.get(segment)
    if (table === undefined) return undefined

    // The table has one offset per `stride` entries, so the range runs from one such offset to the next.
    const { alignment } = this.#config.format
    const { firstIndex, contentStart, end } = segment
    const { slots, stride } = table
    const at = Math.floor((index - firstIndex) / stride)
    const offset = slots[at]! * alignment
    const limit = at + 1 < slots.length ? slots[at + 1]! * alignment : end.offset
    const isPossible = contentStart <= offset && offset < limit && limit <= end.offset
    return { offset, length: isPossible ? limit - offset : 0, skip: (index - firstIndex) % stride }
  }

  /** Locates an entry, loading the index file or scanning the segment if necessary. */
  async find(segment: Segment, index: number): Promise<EntryLocation> {
    for (;;) {
      const location = this.locate(segment, index)
      if (location !== undefined) return location

      const hasIndexFile = await this.#load(segment)
      if (!hasIndexFile) await this.#build(segment, index)
    }
  }

  findSync(file: File, segment: Segment, index: number): EntryLocation {
    const location = this.locate(segment, index)
    if (location !== undefined) return location
    if (this.#mayLoad(segment)) this.#loaded(segment, readIndexSync(this.#config.fs, segment, readSparseIndex))
    return this.locate(segment, index) ?? this.rebuildSync(file, segment, index)
  }

  /** Locates an entry by scanning, after a sparse table failed to. Throws ScanFailure if the segment is corrupt. */
  async rebuild(segment: Segment, index: number): Promise<EntryLocation> {
    while (!denseCovers(segment, index)) await this.#build(segment, index)
    return this.locate(segment, index)!
  }

  rebuildSync(file: File, segment: Segment, index: number): EntryLocation {
    if (!denseCovers(segment, index)) {
      runWalkSync(file, this.#scan(segment))
      this.#config.onScanned(segment)
    }
    return this.locate(segment, index)!
  }

  /** Starts a scan at the commit that contains `index`, if a dense table covers it. */
  scanFrom(segment: Segment, index: number): ScanState | undefined {
    if (!denseCovers(segment, index)) return undefined
    return startScanAt(this.#config.format, segment, segment.offsets!.slots, index - segment.firstIndex)
  }

  // ---- loading and building

  /** Resolves to false if the segment has no valid index file. */
  async #load(segment: Segment): Promise<boolean> {
    if (!this.#mayLoad(segment)) return false
    return joinOrStart(this.#loading, segment, () =>
      this.#config.files.readIndex(segment, readSparseIndex).then(table => this.#loaded(segment, table)),
    )
  }

  #mayLoad(segment: Segment): boolean {
    return isIndexed(segment) && !this.#unindexed.has(segment)
  }

  /** Keeps the table that was read from an index file. Returns false if there was none. */
  #loaded(segment: Segment, table: SparseIndex | undefined): boolean {
    if (table === undefined) {
      this.#unindexed.add(segment)
      return false
    }

    if (this.#sparse.peek(segment) === undefined) {
      const isMemoryShort = this.#bytes > this.#config.maxBytes * FINE_SHARE
      this.#addSparse(segment, isMemoryShort ? coarsen(segment, table, sizes.coarseIntervalBytes) : table)
      this.#enforceLimit()
    }
    return true
  }

  /** Callers must check the table again: it may be evicted, or the segment may grow, before they resume. */
  async #build(segment: Segment, index: number): Promise<void> {
    const { files, onScanned } = this.#config
    await joinOrStart(this.#building, segment, () =>
      files.using(segment, file => runWalk(file, this.#scan(segment))).then(() => onScanned(segment)),
    )
    this.#touch(segment)

    const { offsets, firstIndex } = segment
    const endsBeforeEntry = offsets !== undefined && index - firstIndex >= offsets.count
    if (endsBeforeEntry) throw new ScanFailure(segment, { kind: 'end' })
  }

  /**
   * Builds or extends the dense table, repeating until it has caught up with a growing segment. The writer may extend
   * the same table in the meantime, so only the missing offsets are appended.
   */
  *#scan(segment: Segment): Walk<void> {
    const { format } = this.#config
    const existing = segment.offsets
    const state =
      existing === undefined || existing.count === 0
        ? startSegmentScan(format, segment)
        : startScanAt(format, segment, existing.slots, existing.count - 1)
    const firstSlot = state.index - segment.firstIndex

    const found = new EntryPositions(1024)
    while (state.offset < segment.end.offset) {
      state.limit = segment.end.offset
      yield* walkOffsets(format, segment, state, found)
    }

    // During the scan, the table may have been evicted, or another scan may have built one.
    const table = segment.offsets ?? existing ?? found
    segment.offsets = table
    for (let i = table.count - firstSlot; i < found.count; i++) table.push(found.slots[i]!)
  }

  // ---- eviction

  /** Records a use of a sealed segment's dense table. The first use adds it to the memory total. */
  #touch(segment: Segment): void {
    if (!segment.sealed || segment.offsets === undefined) return

    // A new dense table replaces the segment's sparse one.
    const isNew = segment.offsetsUse === 0
    if (isNew) this.evict(segment)
    this.#uses++
    segment.offsetsUse = this.#uses
    if (!isNew) return

    this.#dense.set(segment, segment.offsets.slots.byteLength)
    this.#bytes += segment.offsets.slots.byteLength
    this.#enforceLimit()
  }

  /** The most recently used table of each kind is retained, because a lookup may be about to read it. */
  #enforceLimit(): void {
    const maxBytes = this.#config.maxBytes * (this.#isUsed ? 1 : UNUSED_SHARE)
    const denseBytes = Math.min(maxBytes, this.#config.maxBytes * DENSE_SHARE)
    const minDenseTables = this.#isUsed ? 1 : 0

    // Making a dense table sparse frees most of its memory, and the segment can still be read without a scan.
    while (this.#bytes > denseBytes && this.#dense.size > minDenseTables) {
      const oldest = [...this.#dense.keys()].reduce((a, b) => (b.offsetsUse < a.offsetsUse ? b : a))
      const table = oldest.offsets!
      oldest.offsets = undefined
      this.evict(oldest)

      // A follower's table is incomplete if it was built before the segment was sealed.
      if (this.#isUsed && isComplete(oldest, table))
        this.#addSparse(oldest, toSparseIndex(oldest, table, sizes.sparseIntervalBytes))
    }

    while (this.#bytes > maxBytes && this.#sparse.size > 1) this.evict(this.#sparse.oldestKey!)

    this.#config.onGrown()
  }

  #addSparse(segment: Segment, table: SparseIndex): void {
    this.#sparse.set(segment, table)
    this.#bytes += table.slots.byteLength
  }
}

function isComplete({ lastIndex, firstIndex }: Segment, { count }: EntryPositions): boolean {
  return count === lastIndex - firstIndex + 1
}

/** Whether the dense table gives both the start and the end of the entry. */
function denseCovers({ offsets, firstIndex, end }: Segment, index: number): boolean {
  if (offsets === undefined) return false
  const at = index - firstIndex
  const hasNextEntry = at + 1 < offsets.count
  const isLastOfSegment = at < offsets.count && index === end.lastIndex
  return hasNextEntry || isLastOfSegment
}

/** Computing a binding costs as much as reading an entry. */
const bindings = new WeakMap<Segment, number>()

/**
 * Skips `skip` entries from window position `from` and returns the new position, or undefined if the bytes are
 * malformed. Checksums are not verified, so the caller must verify the entry that it arrives at.
 */
export function skipEntries(
  format: Format,
  segment: Segment,
  window: Window,
  skip: number,
  from = 0,
): number | undefined {
  if (skip === 0) return from
  if (!bindings.has(segment)) bindings.set(segment, format.bind(segment.header))
  const binding = bindings.get(segment)!
  let position = from
  for (let left = skip; left > 0; left--) {
    const span = format.entrySpan(window, position)
    if (span === undefined || position + span >= window.length) return undefined
    position = format.skipFrames(window, position + span, binding)
  }
  return position
}
