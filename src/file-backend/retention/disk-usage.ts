import { INDEX_HEADER_BYTES } from '../../codec/metadata/segment-index.js'
import type { FileSystem } from '../../common/backend/file-system.js'
import { sizes } from '../../common/tuning.js'
import type { Logger } from '../../common/types/opening.js'
import { BLOCK_BYTES, toBlockEnd } from '../../file-system/block.js'
import { isIndexed } from '../../segments/catalog/index-file.js'
import { indexName, keyFilterName, keyTableName } from '../../segments/model/name.js'
import { compareChains, type Segment } from '../../segments/model/segment.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import type { FileKeyIndex } from '../keys/key-index.js'

/** The most that is preallocated at a time, so that zeros take a negligible share of `retention.maxBytes`. */
export function preallocationLimit(maxBytes: number): number {
  return Math.floor(maxBytes / 64)
}

/** What is known of the files of a sealed segment. */
interface FileSizes {
  /** Each of the two files is rounded up to whole blocks. */
  segmentAndIndexBytes: number
  /** 0 if no key table was found. */
  keyTableBytes: number
  keyFilterBytes: number
  /** The segment's share of the current `SealedSizes.bytes`. */
  countedBytes: number
  isCounted?: boolean
  /** `forget()` resets this to 'estimated', which tells a running measurement that its result may be out of date. */
  state: 'estimated' | 'measuring' | 'measured'
}

interface SealedSizes {
  /** The segment list that the sizes belong to. */
  segments: readonly Segment[]
  hasKeys: boolean | undefined
  unmeasured: Set<Segment>
  bytes: number
  /** The part of `bytes` that belongs to segments whose current files have not been measured. */
  estimatedBytes: number
}

interface DiskUsageConfig {
  fs: FileSystem
  logger: Logger
  store: Pick<SegmentStore, 'segments' | 'active' | 'hasKeys'>
  keyIndex: Pick<FileKeyIndex, 'tableBytes'>
  maxBytes: number
  copyBytes: number
}

/**
 * Tracks the disk space that `retention.maxBytes` limits, in whole blocks.
 *
 * An estimate may delay a write, but must never cause a deletion. Writes therefore ask `missingBytes()`, which includes
 * estimates. Retention asks `excessBytes()` and `bytesToFree()`, which count a sealed segment only once it is measured.
 */
export class DiskUsage {
  /** Infinity if there is no limit. */
  readonly maxBytes: number
  /**
   * This space is kept free in normal operation. It takes the last write before a pause, and the unsynced commits
   * that crash recovery copies to a new segment.
   */
  readonly marginBytes: number
  /** This space is kept free for the copy that background compression writes, so that it can run in a full log. */
  readonly #copyBytes: number
  readonly #fs: FileSystem
  readonly #logger: Logger
  readonly #store: DiskUsageConfig['store']
  readonly #keyIndex: DiskUsageConfig['keyIndex']
  readonly #files = new WeakMap<Segment, FileSizes>()
  #measured = Promise.resolve()
  readonly #sealed: SealedSizes = { segments: [], hasKeys: false, unmeasured: new Set(), bytes: 0, estimatedBytes: 0 }

  constructor({ fs, logger, store, keyIndex, maxBytes, copyBytes }: DiskUsageConfig) {
    this.#logger = logger
    this.#keyIndex = keyIndex
    this.#fs = fs
    this.#store = store
    this.maxBytes = maxBytes
    this.#copyBytes = Math.min(copyBytes, Math.floor(maxBytes / 4))
    this.marginBytes = maxBytes === Infinity ? 0 : Math.floor(maxBytes / 16)
  }

  /** The sum of sizeOf() over all segments. */
  get totalBytes(): number {
    return this.#sealedSizes().bytes + this.#activeSize(0)
  }

  /** A segment's size on disk, with its index file and key table. */
  sizeOf(segment: Segment): number {
    const { segments } = this.#sealedSizes() // This also brings `countedBytes` up to date.
    return segment === segments.at(-1) ? this.#activeSize(0) : this.#filesOf(segment).countedBytes
  }

  /**
   * How much space is lacking before `bytes` more can be written, which include the growth of the key table. An empty
   * log accepts any write, so it cannot hang.
   */
  missingBytes(bytes: number): number {
    if (this.maxBytes === Infinity) return 0
    const { segments, active } = this.#store
    if (segments.length === 1 && active.isEmpty) return 0
    // The write may start a segment, and rotate() another one after it.
    const rotationBytes = 2 * (toBlockEnd(active.contentStart) + BLOCK_BYTES)
    const preallocationBytes = Math.min(sizes.preallocation.maxBytes, preallocationLimit(this.maxBytes))
    const total = this.#sealedSizes().bytes + this.#activeSize(bytes) + rotationBytes + preallocationBytes
    return Math.max(0, total + this.#copyBytes - this.maxBytes)
  }

  /** The part of `missingBytes()` that is certain. */
  bytesToFree(bytes: number): number {
    const missingBytes = this.missingBytes(bytes)
    return missingBytes === 0 ? 0 : Math.max(0, missingBytes - this.#sealedSizes().estimatedBytes)
  }

  /** By how much the log is certain to exceed `maxBytes`, without any room for writes. */
  excessBytes(): number {
    if (this.maxBytes === Infinity) return 0
    const { bytes, estimatedBytes } = this.#sealedSizes()
    return Math.max(0, bytes - estimatedBytes + this.#store.active.bytes - this.maxBytes)
  }

  /**
   * Reads the file sizes of sealed segments. A file is longer than its content after a tail truncation or a crash.
   * Never rejects: a file that cannot be examined keeps its estimate until the next call.
   */
  measure(): Promise<void> {
    // Calls run one at a time, so that none resolves while another still examines a replaced file.
    if (this.maxBytes < Infinity) this.#measured = this.#measured.then(() => this.#measure())
    return this.#measured
  }

  async #measure(): Promise<void> {
    const sizeOf = async (path: string) => (await this.#fs.stat(path))?.size ?? 0
    for (const segment of [...this.#sealedSizes().unmeasured]) {
      const { path } = segment
      const files = this.#filesOf(segment)
      files.state = 'measuring'
      try {
        const [fileBytes, indexBytes, keyTableBytes, keyFilterBytes] = await Promise.all([
          sizeOf(path),
          sizeOf(indexName(path)),
          sizeOf(keyTableName(path)),
          sizeOf(keyFilterName(path)),
        ])
        files.segmentAndIndexBytes = sizeWithIndex(segment, fileBytes, indexBytes)
        files.keyTableBytes = keyTableBytes
        files.keyFilterBytes = Math.max(files.keyFilterBytes, keyFilterBytes)
        if (files.state === 'measuring') files.state = 'measured'
        this.#recount(segment)
      } catch (error) {
        this.#logger.warn({ path, error }, 'cannot read the size of a segment, writes may pause')
      }
    }
  }

  /** Counts a merged filter before it is written. Returns false if there is no room for it. */
  claimForFilter(segment: Segment, bytes: number): boolean {
    if (this.missingBytes(bytes + BLOCK_BYTES) > 0) return false
    this.#filesOf(segment).keyFilterBytes = bytes
    this.#recount(segment)
    return true
  }

  /** Makes the next `measure()` examine a segment whose files have changed, even if one is examining the old files now. */
  forget(segment: Segment): void {
    const files = this.#files.get(segment)
    if (files !== undefined) files.state = 'estimated'
    this.#recount(segment)
  }

  #filesOf(segment: Segment): FileSizes {
    let files = this.#files.get(segment)
    if (files !== undefined) return files
    const bytes = sizeWithIndex(segment, segment.bytes, 0)
    const state = segment.isBare && !this.#store.hasKeys ? 'measured' : 'estimated'
    files = { segmentAndIndexBytes: bytes, keyTableBytes: 0, keyFilterBytes: 0, countedBytes: bytes, state }
    this.#files.set(segment, files)
    return files
  }

  /** Includes the index file and the key table that sealing will write. */
  #activeSize(addedBytes: number): number {
    const { active, hasKeys } = this.#store
    const contentBytes = active.bytes - active.contentStart + addedBytes
    // An index has 4 bytes per KiB at most, and a seek point per 64 KiB.
    const index = contentBytes > sizes.indexMinBytes ? INDEX_HEADER_BYTES + Math.ceil(contentBytes / 128) : 0
    const keyTable = hasKeys ? (this.#keyIndex.tableBytes(active) ?? 0) : 0
    return toBlockEnd(active.bytes + addedBytes) + toBlockEnd(index) + toBlockEnd(keyTable)
  }

  /** Brings the sums in line with the segment list. The first key changes the size of every segment. */
  #sealedSizes(): SealedSizes {
    const { segments, hasKeys } = this.#store
    const sealed = this.#sealed
    if (sealed.segments === segments && sealed.hasKeys === hasKeys) return sealed
    const { keptCount, outdated } = compareChains(sealed.segments, sealed.hasKeys === hasKeys ? segments : [])
    Object.assign(sealed, { segments, hasKeys })
    for (const segment of outdated) this.#uncount(segment)
    for (const segment of segments.slice(keptCount, -1)) this.#count(segment)
    return sealed
  }

  /** A key table that has yet to be written counts with its least size. */
  #count(segment: Segment): void {
    const files = this.#filesOf(segment)
    const keyTable =
      files.keyTableBytes || (this.#store.hasKeys ? (this.#keyIndex.tableBytes(segment) ?? BLOCK_BYTES) : 0)
    files.countedBytes = files.segmentAndIndexBytes + toBlockEnd(keyTable) + toBlockEnd(files.keyFilterBytes)
    files.isCounted = true
    this.#sealed.bytes += files.countedBytes
    if (files.state === 'measured') return
    this.#sealed.estimatedBytes += files.countedBytes
    this.#sealed.unmeasured.add(segment)
  }

  /** Returns false if the sums did not include the segment. */
  #uncount(segment: Segment): boolean {
    const files = this.#files.get(segment)
    if (!files?.isCounted) return false
    files.isCounted = false
    this.#sealed.bytes -= files.countedBytes
    if (this.#sealed.unmeasured.delete(segment)) this.#sealed.estimatedBytes -= files.countedBytes
    return true
  }

  #recount(segment: Segment): void {
    if (this.#uncount(segment)) this.#count(segment)
  }
}

/** An index file that has yet to be written counts with its least size. */
function sizeWithIndex(segment: Segment, fileBytes: number, indexBytes: number): number {
  return toBlockEnd(fileBytes) + toBlockEnd(indexBytes || (isIndexed(segment) ? BLOCK_BYTES : 0))
}
