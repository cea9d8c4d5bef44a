import { dirname } from 'node:path'
import type { EntryPositions } from '../../codec/bytes/memory.js'
import type { HeaderCache } from '../../codec/metadata/header-cache.js'
import { areSameHeaders } from '../../codec/metadata/segment-header.js'
import type { Format, SegmentHeader } from '../../codec/record/format.js'
import { WalError } from '../../core/errors.js'
import type { SegmentInfo } from '../../core/types.js'
import { examined } from '../../file-system/examined.js'
import { removeFile } from '../../file-system/remove-file.js'
import type { FileSystem } from '../../file-system/types.js'
import { HEADER_CACHE_NAME } from '../model/name.js'
import { endBy, infoOf, type Segment, type SegmentEnd } from '../model/segment.js'
import { drive, driveSync, type Walk } from '../reading/window.js'
import { decodeHeader } from './load.js'

/** A sealed segment backed by the header cache. Fields are decoded on demand, since most segments are never read. */
export class LazySegment implements Segment {
  readonly path: string
  readonly sealed = true
  /** Set when the file does not match the cached header, which must then not be written to a new cache. */
  isRefuted = false
  offsets: EntryPositions | undefined
  offsetsUse = 0
  readonly #inventory: HeaderCache
  readonly #place: number
  #header: SegmentHeader | undefined
  #end: SegmentEnd | undefined

  /** `slot` is the segment's position in the cache. Its successor must be at `slot + 1`. */
  constructor(path: string, inventory: HeaderCache, place: number) {
    this.path = path
    this.#inventory = inventory
    this.#place = place
  }

  get header(): SegmentHeader {
    this.#header ??= this.#inventory.headerAt(this.#place)
    return this.#header
  }

  get contentStart(): number {
    return this.#inventory.contentStartAt(this.#place)
  }

  get end(): SegmentEnd {
    this.#end ??= endBy(this.#inventory.headerAt(this.#place + 1).predecessor!)
    return this.#end
  }

  get sealedAt(): number {
    return this.#inventory.headerAt(this.#place + 1).predecessor!.sealedAt
  }

  get id(): number {
    return this.#inventory.idAt(this.#place)
  }

  get firstIndex(): number {
    return this.#inventory.firstIndexAt(this.#place)
  }

  get lastIndex(): number {
    return this.#inventory.lastIndexAt(this.#place)
  }

  get bytes(): number {
    return this.#inventory.endOffsetAt(this.#place)
  }

  get isEmpty(): boolean {
    return this.lastIndex < this.firstIndex
  }

  info(): SegmentInfo {
    return infoOf(this)
  }
}

/** Compares a segment's header with the cached one before its first read, so a replaced file never yields entries. */
class UnreadHeaders {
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
    const known = this.#find(path)
    if (known === undefined) return
    const file = await this.#fs.open(path, 'read')
    try {
      await drive(file, this.#comparing(known))
    } catch (error) {
      await this.#giveUp(known, error)
      throw error
    } finally {
      await file.close()
    }
  }

  checkSync(path: string): void {
    const known = this.#find(path)
    if (known === undefined) return
    const file = this.#fs.openSync(path)
    try {
      driveSync(file, this.#comparing(known))
    } catch (error) {
      void this.#giveUp(known, error)
      throw error
    } finally {
      file.closeSync()
    }
  }

  *#comparing(known: LazySegment): Walk<void> {
    const { bytes, length } = yield { offset: 0, length: this.#format.headerBytes }
    const { header } = decodeHeader(known.path, this.#format, bytes.subarray(0, length))
    if (!areSameHeaders(header, known.header)) throw exchanged(known.path)
    this.#compared.add(known)
  }

  /** Deletes the header cache after a mismatch, so that the next open validates all headers. */
  async #giveUp(known: LazySegment, error: unknown): Promise<void> {
    if (!(error instanceof WalError)) return
    known.isRefuted = true
    // If this fails, the mismatch is detected again after the next open.
    await removeFile(this.#fs, `${dirname(known.path)}/${HEADER_CACHE_NAME}`).catch(() => undefined)
  }

  #find(path: string): LazySegment | undefined {
    let low = 0
    let high = this.#files.length - 1
    while (low < high) {
      const middle = (low + high) >>> 1
      if (this.#files[middle]!.path < path) low = middle + 1
      else high = middle
    }
    const file = this.#files[low]
    return file?.path === path && !this.#compared.has(file) ? file : undefined
  }
}

/** Wraps `fs` so that the header of each segment in `unread` is validated on first access. */
export function readingHeaders(fs: FileSystem, format: Format, unread: readonly LazySegment[]): FileSystem {
  return unread.length === 0 ? fs : examined(fs, new UnreadHeaders(fs, format, unread))
}

function exchanged(path: string): WalError {
  const message = `The header of ${path} has changed since the segment was sealed. It may come from a different backup. Run "walrus verify" for details.`
  return new WalError('WAL_CORRUPT', message, { kind: 'foreign', segment: path })
}
