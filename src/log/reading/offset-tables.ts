import { EntryPositions, type ScanState } from '../../codec/bytes/memory.js'
import type { SparseIndex } from '../../codec/metadata/segment-index.js'
import type { Format } from '../../codec/record/format.js'
import { sizes } from '../../core/tuning.js'
import type { File, FileSystem } from '../../file-system/types.js'
import { isIndexed, readIndex, sparseIndexOf } from '../../segments/catalog/index-file.js'
import { indexName } from '../../segments/model/name.js'
import type { Segment } from '../../segments/model/segment.js'
import { offsetOf, ScanFailure, startScanAt, startSegmentScan, walkOffsets } from '../../segments/reading/scan.js'
import { drive, driveSharing, driveSync, type Walk } from '../../segments/reading/window.js'
import type { PendingCommit } from '../writing/pending-commit.js'
import type { EntryLocation } from './entry-location.js'
import type { SegmentFiles } from './segment-files.js'
import { SparseOffsets } from './sparse-offsets.js'

export interface OffsetTablesConfig {
  fs: FileSystem
  files: SegmentFiles
  format: Format
  /** What the tables of sealed segments may take together; they are built anew when they are needed again. */
  maxBytes: number
  /** A sealed segment had to be read because it has no index that is of use. */
  onRead?: ((segment: Segment, sparseIndex: SparseIndex) => void) | undefined
}

/**
 * Where the entries of each segment lie: the one home of offset tables. That of the active segment grows with each commit; those of
 * sealed ones are made when somebody looks for an entry by its index, and are thinned, then dropped, where they take too much memory
 * together. A table only says where to look: whether the right entry lies there is for the reader to check, as always.
 */
export class OffsetTables {
  readonly #config: OffsetTablesConfig
  /** Indexes being read. */
  readonly #loading = new Map<Segment, Promise<boolean>>()
  /** Segments whose index is missing or of no use. */
  readonly #without = new WeakSet<Segment>()
  /** Tables being built, so that many who need one build it once. */
  readonly #building = new Map<Segment, Promise<void>>()
  /** Sealed segments with a whole table, and its size. */
  readonly #whole = new Map<Segment, number>()
  /** What is left of tables there is no room for, in the order of last use; counted in `#bytes` too. */
  readonly #thinned = new Map<Segment, SparseOffsets>()
  #bytes = 0
  /** Counts the uses of tables; a segment remembers that of its last one. */
  #uses = 0
  #isUsed = false

  constructor(config: OffsetTablesConfig) {
    this.#config = config
  }

  // ---- growing with the log

  /** A segment's table grows with it from its first commit. */
  begin(active: Segment): void {
    active.offsets = new EntryPositions(1024)
  }

  /** A commit was written, `shift` bytes behind where it was laid out. */
  grow(active: Segment, { offsets }: PendingCommit, shift: number): void {
    active.offsets?.pushScaled(offsets, shift, this.#config.format.alignment)
  }

  /**
   * A segment was sealed: from now on its table counts among those that may be dropped. It goes at once where nobody has looked for an
   * entry by index so far: most programs write, and read from a position on.
   */
  sealed(segment: Segment): void {
    if (this.#isUsed) this.#touch(segment)
    else segment.offsets = undefined
  }

  /** What an index of the segment says, where its table is in memory. */
  placesOf(segment: Segment): SparseIndex | undefined {
    const { offsets } = segment
    return offsets !== undefined && isWhole(segment, offsets)
      ? sparseIndexOf(segment, offsets, sizes.indexApartBytes)
      : undefined
  }

  /** As `placesOf`, by reading the segment; nothing of it is kept. */
  async readPlaces(segment: Segment): Promise<SparseIndex> {
    const { files, format } = this.#config
    const table = new EntryPositions(1024)
    const walk = walkOffsets(format, segment, startSegmentScan(format, segment), table)
    await files.using(segment, file => driveSharing(file, walk))
    return sparseIndexOf(segment, table, sizes.indexApartBytes)
  }

  /** The segment has an index by now. */
  hasIndex(segment: Segment): void {
    this.#without.delete(segment)
  }

  forget(segment: Segment): void {
    segment.offsetsUse = 0
    this.#bytes -= (this.#whole.get(segment) ?? 0) + (this.#thinned.get(segment)?.bytes ?? 0)
    this.#whole.delete(segment)
    this.#thinned.delete(segment)
  }

  // ---- where an entry lies

  /** Where to read for an entry, as far as the tables in memory tell; noted as a use. */
  place(segment: Segment, index: number): EntryLocation | undefined {
    if (!this.#reaches(segment, index)) return this.#thinOf(segment)?.place(index)
    this.#touch(segment)
    const { slots, count } = segment.offsets!
    const at = index - segment.firstIndex
    const offset = this.#offsetAt(slots[at]!)
    const end = at + 1 < count ? this.#offsetAt(slots[at + 1]!) : segment.end.offset
    return { offset, length: end - offset, skip: 0 }
  }

  /** As `place`, where a table has to be made first. */
  async find(segment: Segment, index: number): Promise<EntryLocation> {
    for (;;) {
      const place = this.place(segment, index)
      if (place !== undefined) return place
      if (!(await this.#load(segment))) await this.#ensure(segment, index)
    }
  }

  /** As `find`, blocking. */
  findSync(file: File, segment: Segment, index: number): EntryLocation {
    const place = this.place(segment, index)
    if (place !== undefined) return place
    this.#loadSync(segment)
    return this.place(segment, index) ?? this.rebuildSync(file, segment, index)
  }

  /** Where to read for an entry that did not lie where a thinned table said: reading all of the segment tells, or throws why not. */
  async rebuild(segment: Segment, index: number): Promise<EntryLocation> {
    while (!this.#reaches(segment, index)) await this.#ensure(segment, index)
    return this.place(segment, index)!
  }

  /** As `rebuild`, blocking. */
  rebuildSync(file: File, segment: Segment, index: number): EntryLocation {
    if (!this.#reaches(segment, index)) {
      driveSync(file, this.#walk(segment))
      this.#wasRead(segment)
    }
    return this.place(segment, index)!
  }

  /** An offset that the entry at `index` does not reach beyond, as far as the tables in memory tell; of none they do not know. */
  boundOf(segment: Segment, index: number): number | undefined {
    if (index >= segment.lastIndex) return segment.end.offset
    if (!this.#reaches(segment, index)) {
      const place = this.#thinned.get(segment)?.place(index)
      return place && place.length > 0 ? place.offset + place.length : undefined
    }
    return this.#offsetAt(segment.offsets!.slots[index - segment.firstIndex + 1]!)
  }

  /** A walk that begins at the commit which holds `index`. */
  async scanFrom(segment: Segment, index: number): Promise<ScanState> {
    // Asked right before it is used: others may have taken its place since it was made.
    while (!this.#reaches(segment, index)) await this.#ensure(segment, index)
    this.#touch(segment)
    return startScanAt(this.#config.format, segment, segment.offsets!.slots, index - segment.firstIndex)
  }

  #offsetAt(slot: number): number {
    return offsetOf(this.#config.format, slot)
  }

  /** Whether the whole table says where an entry lies and where it ends. */
  #reaches({ offsets, firstIndex, end }: Segment, index: number): boolean {
    if (offsets === undefined) return false
    const at = index - firstIndex
    return at + 1 < offsets.count || (at < offsets.count && index === end.lastIndex)
  }

  // ---- making tables

  /** Takes what the index of a sealed segment says; false where there is none that is of use. */
  async #load(segment: Segment): Promise<boolean> {
    if (!this.#mayLoad(segment)) return false
    let loading = this.#loading.get(segment)
    if (loading === undefined) {
      loading = this.#readIndex(segment).finally(() => this.#loading.delete(segment))
      this.#loading.set(segment, loading)
    }
    return loading
  }

  #mayLoad(segment: Segment): boolean {
    return isIndexed(segment) && !this.#without.has(segment)
  }

  /** An index that cannot be read, for whatever reason, is as good as none: whoever reads the segment then meets the reason too. */
  async #readIndex(segment: Segment): Promise<boolean> {
    const { fs } = this.#config
    try {
      const file = await fs.open(indexName(segment.path), 'read')
      const sparseIndex = await drive(file, readIndex(segment)).finally(() => file.close())
      return this.#take(segment, sparseIndex)
    } catch {
      return this.#take(segment, undefined)
    }
  }

  #loadSync(segment: Segment): void {
    const { fs } = this.#config
    if (!this.#mayLoad(segment)) return
    try {
      const file = fs.openSync(indexName(segment.path))
      try {
        this.#take(segment, driveSync(file, readIndex(segment)))
      } finally {
        file.closeSync()
      }
    } catch {
      this.#take(segment, undefined)
    }
  }

  #take(segment: Segment, sparseIndex: SparseIndex | undefined): boolean {
    if (sparseIndex === undefined) this.#without.add(segment)
    else if (!this.#thinned.has(segment) && !this.#whole.has(segment)) {
      this.#keepThin(segment, sparseIndex)
      this.#isUsed = true
      this.#makeRoom()
    }
    return sparseIndex !== undefined
  }

  #wasRead(segment: Segment): void {
    const sparseIndex = isIndexed(segment) ? this.placesOf(segment) : undefined
    if (sparseIndex !== undefined) this.#config.onRead?.(segment, sparseIndex)
  }

  /** Brings a segment's table up to its end. The table may be dropped, and the segment grow, before the caller looks again. */
  async #ensure(segment: Segment, index: number): Promise<void> {
    let building = this.#building.get(segment)
    if (building === undefined) {
      building = this.#config.files
        .using(segment, file => driveSharing(file, this.#walk(segment)))
        .then(() => this.#wasRead(segment))
        .finally(() => this.#building.delete(segment))
      this.#building.set(segment, building)
    }
    await building
    this.#touch(segment)
    const { offsets, firstIndex } = segment
    if (offsets !== undefined && index - firstIndex >= offsets.count) throw new ScanFailure(segment, { kind: 'end' })
  }

  /**
   * Builds a segment's offset table, or brings it up to its end. An active segment grows meanwhile: goes on until it has caught up. The
   * writer adds to the table itself, so what is there by then is not added again.
   */
  *#walk(segment: Segment): Walk<void> {
    const { format } = this.#config
    const known = segment.offsets
    const state =
      known === undefined || known.count === 0
        ? startSegmentScan(format, segment)
        : startScanAt(format, segment, known.slots, known.count - 1)
    const before = state.index - segment.firstIndex
    const found = new EntryPositions(1024)
    while (state.offset < segment.end.offset) {
      state.limit = segment.end.offset
      yield* walkOffsets(format, segment, state, found)
    }
    const table = (segment.offsets ??= known ?? found)
    for (let i = table.count - before; i < found.count; i++) table.push(found.slots[i]!)
  }

  // ---- what the tables take

  /** Notes the use of a sealed segment's table; those unused for longest are thinned, then dropped, where they take too much memory together. */
  #touch(segment: Segment): void {
    this.#isUsed = true
    if (!segment.sealed || segment.offsets === undefined) return
    const isNew = segment.offsetsUse === 0
    if (isNew) this.forget(segment)
    segment.offsetsUse = ++this.#uses
    if (!isNew) return
    this.#whole.set(segment, segment.offsets.slots.byteLength)
    this.#bytes += segment.offsets.slots.byteLength
    this.#makeRoom()
  }

  #makeRoom(): void {
    const { maxBytes } = this.#config
    while (this.#bytes > maxBytes && this.#whole.size > 1) {
      const oldest = [...this.#whole.keys()].reduce((a, b) => (b.offsetsUse < a.offsetsUse ? b : a))
      this.#thin(oldest)
    }
    for (const oldest of this.#thinned.keys()) {
      // The one that was made last is about to be used.
      if (this.#bytes <= maxBytes || this.#thinned.size === 1) return
      this.forget(oldest) // Made again when somebody asks.
    }
  }

  #thin(segment: Segment): void {
    const table = segment.offsets!
    segment.offsets = undefined
    this.forget(segment)
    // One that a follower built while the segment grew may not be whole.
    if (isWhole(segment, table)) this.#keepThin(segment, sparseIndexOf(segment, table, sizes.thinApartBytes))
  }

  #keepThin(segment: Segment, sparseIndex: SparseIndex): void {
    const thin = new SparseOffsets(segment, sparseIndex, this.#config.format.alignment)
    this.#thinned.set(segment, thin)
    this.#bytes += thin.bytes
  }

  /** What is left of the table of a segment that has none. Noted as used. */
  #thinOf(segment: Segment): SparseOffsets | undefined {
    const thin = this.#thinned.get(segment)
    if (thin === undefined) return undefined
    this.#thinned.delete(segment)
    this.#thinned.set(segment, thin)
    return thin
  }
}

function isWhole({ lastIndex, firstIndex }: Segment, { count }: EntryPositions): boolean {
  return count === lastIndex - firstIndex + 1
}
