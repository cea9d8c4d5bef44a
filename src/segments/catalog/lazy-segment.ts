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

/** A sealed segment that an opening knows by the inventory: of thousands, most are never asked for more than their numbers. */
export class LazySegment implements Segment {
  readonly path: string
  readonly sealed = true
  /** Its file is not what the inventory says: no inventory may go on saying so. */
  isRefuted = false
  offsets: EntryPositions | undefined
  offsetsUse = 0
  readonly #inventory: HeaderCache
  readonly #place: number
  #header: SegmentHeader | undefined
  #end: SegmentEnd | undefined

  /** `place`: in the inventory, which lists its successor too. */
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

/**
 * Segments that an opening knows by the inventory alone. Before anybody reads one of them, its header is read and compared, once: a file
 * that was damaged, exchanged or put back from an older copy gives no entry.
 */
class UnreadHeaders {
  readonly #fs: FileSystem
  readonly #format: Format
  /** By rising ids, and so by their paths too. */
  readonly #files: readonly LazySegment[]
  readonly #compared = new Set<LazySegment>()

  constructor(fs: FileSystem, format: Format, files: readonly LazySegment[]) {
    this.#fs = fs
    this.#format = format
    this.#files = files
  }

  /** Throws WAL_CORRUPT for a segment that is not what it was, each time; WAL_UNSUPPORTED_VERSION, and the errors of the file system. */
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

  /** As `check`, blocking. */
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

  /** File and inventory disagree, and the inventory is no evidence: the next opening reads all headers, and says what it thinks of them. */
  async #giveUp(known: LazySegment, error: unknown): Promise<void> {
    if (!(error instanceof WalError)) return
    known.isRefuted = true
    // Where it stays the next opening comes to this point again.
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

/** `fs`, for a log of which an opening knows `unread` by the inventory alone. */
export function readingHeaders(fs: FileSystem, format: Format, unread: readonly LazySegment[]): FileSystem {
  return unread.length === 0 ? fs : examined(fs, new UnreadHeaders(fs, format, unread))
}

function exchanged(path: string): WalError {
  const message = `${path} is not what it was: its header is another one. Was it restored from a copy?`
  return new WalError('WAL_CORRUPT', message, { kind: 'foreign', segment: path })
}
