import { dirname } from 'node:path'
import type { EntryPositions } from '../../codec/bytes/memory.js'
import type { HeaderCache } from '../../codec/metadata/header-cache.js'
import { areSameHeaders } from '../../codec/metadata/segment-header.js'
import type { Format, SegmentHeader } from '../../codec/record/format.js'
import { WalError } from '../../core/errors.js'
import type { SegmentInfo } from '../../core/types.js'
import { withReadValidation } from '../../file-system/read-validation.js'
import { removeFile } from '../../file-system/remove-file.js'
import type { FileSystem } from '../../file-system/types.js'
import { bisect } from '../../util/arrays.js'
import { HEADER_CACHE_NAME } from '../model/name.js'
import { endFromLink, type Segment, type SegmentEnd, segmentInfo } from '../model/segment.js'
import { openSegment, openSegmentSync } from '../reading/open-segment.js'
import { runWalk, runWalkSync, type Walk } from '../reading/window.js'
import { decodeHeader } from './load.js'

/** A sealed segment backed by the header cache. Fields are decoded on demand, since most segments are never read. */
export class LazySegment implements Segment {
  readonly path: string
  readonly sealed = true
  /** Set when the file does not match the cached header, which must then not be written to a new cache. */
  hasStaleHeader = false
  offsets: EntryPositions | undefined
  offsetsUse = 0
  readonly #cache: HeaderCache
  readonly #slot: number
  #header: SegmentHeader | undefined
  #end: SegmentEnd | undefined

  /** `slot` is the segment's position in the cache. Its successor must be at `slot + 1`. */
  constructor(path: string, cache: HeaderCache, slot: number) {
    this.path = path
    this.#cache = cache
    this.#slot = slot
  }

  get header(): SegmentHeader {
    this.#header ??= this.#cache.headerAt(this.#slot)
    return this.#header
  }

  get contentStart(): number {
    return this.#cache.contentStartAt(this.#slot)
  }

  get end(): SegmentEnd {
    this.#end ??= endFromLink(this.#cache.headerAt(this.#slot + 1).predecessor!)
    return this.#end
  }

  get sealedAt(): number {
    return this.#cache.headerAt(this.#slot + 1).predecessor!.sealedAt
  }

  get id(): number {
    return this.#cache.idAt(this.#slot)
  }

  get firstIndex(): number {
    return this.#cache.firstIndexAt(this.#slot)
  }

  get lastIndex(): number {
    return this.#cache.lastIndexAt(this.#slot)
  }

  get bytes(): number {
    return this.#cache.endOffsetAt(this.#slot)
  }

  get isEmpty(): boolean {
    return this.lastIndex < this.firstIndex
  }

  info(): SegmentInfo {
    return segmentInfo(this)
  }
}

/** Compares a segment's header with the cached one before its first read, so a replaced file never yields entries. */
class HeaderValidator {
  readonly #fs: FileSystem
  readonly #format: Format
  /** Sorted by ID, and therefore by path. */
  readonly #files: readonly LazySegment[]
  readonly #compared = new Set<LazySegment>()

  constructor(fs: FileSystem, format: Format, files: readonly LazySegment[]) {
    this.#fs = fs
    this.#format = format
    this.#files = files
  }

  /** Throws WAL_CORRUPT or WAL_UNSUPPORTED_VERSION on every call for a segment that does not match. */
  async check(path: string): Promise<void> {
    const cached = this.#find(path)
    if (cached === undefined) return
    const file = await openSegment(this.#fs, path, cached.bytes)
    try {
      await runWalk(file, this.#compare(cached))
    } catch (error) {
      await this.#invalidateCache(cached, error)
      throw error
    } finally {
      await file.close()
    }
  }

  checkSync(path: string): void {
    const cached = this.#find(path)
    if (cached === undefined) return
    const file = openSegmentSync(this.#fs, path, cached.bytes)
    try {
      runWalkSync(file, this.#compare(cached))
    } catch (error) {
      void this.#invalidateCache(cached, error)
      throw error
    } finally {
      file.closeSync()
    }
  }

  *#compare(cached: LazySegment): Walk<void> {
    const { bytes, length } = yield { offset: 0, length: this.#format.headerBytes }
    const { header } = decodeHeader(cached.path, this.#format, bytes.subarray(0, length))
    if (!areSameHeaders(header, cached.header)) throw headerChangedError(cached.path)
    this.#compared.add(cached)
  }

  /** Deletes the header cache after a mismatch, so that the next open validates all headers. */
  async #invalidateCache(cached: LazySegment, error: unknown): Promise<void> {
    if (!(error instanceof WalError)) return
    cached.hasStaleHeader = true
    // If this fails, the mismatch is detected again after the next open.
    await removeFile(this.#fs, `${dirname(cached.path)}/${HEADER_CACHE_NAME}`).catch(() => undefined)
  }

  #find(path: string): LazySegment | undefined {
    const file = this.#files[bisect(0, this.#files.length, at => this.#files[at]!.path >= path)]
    return file?.path === path && !this.#compared.has(file) ? file : undefined
  }
}

/** Wraps `fs` so that the header of each segment in `unread` is validated on first access. */
export function withHeaderValidation(fs: FileSystem, format: Format, unread: readonly LazySegment[]): FileSystem {
  return unread.length === 0 ? fs : withReadValidation(fs, new HeaderValidator(fs, format, unread))
}

function headerChangedError(path: string): WalError {
  const message = `The header of ${path} has changed since the segment was sealed. It may come from a different backup. Run "walrus verify" for details.`
  return new WalError('WAL_CORRUPT', message, { kind: 'foreign', segment: path })
}
