import { dirname } from 'node:path'
import { areSameHeaders } from '../../codec/metadata/segment-header.js'
import type { Format } from '../../codec/record/format.js'
import { WalError } from '../../core/errors.js'
import { examined } from '../../file-system/examined.js'
import { removeFile } from '../../file-system/remove-file.js'
import type { FileSystem } from '../../file-system/types.js'
import { INVENTORY_NAME } from '../model/name.js'
import { drive, driveSync, type Walk } from '../reading/window.js'
import type { ListedSegment } from './lazy-segment.js'
import { decodeHeader } from './load.js'

/**
 * Segments that an opening knows by the inventory alone. Before anybody reads one of them, its header is read and compared, once: a file
 * that was damaged, exchanged or put back from an older copy gives no entry.
 */
class UnreadHeaders {
  readonly #fs: FileSystem
  readonly #format: Format
  /** By rising ids, and so by their paths too. */
  readonly #files: readonly ListedSegment[]
  readonly #compared = new Set<ListedSegment>()

  constructor(fs: FileSystem, format: Format, files: readonly ListedSegment[]) {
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

  *#comparing(known: ListedSegment): Walk<void> {
    const { bytes, length } = yield { offset: 0, length: this.#format.headerBytes }
    const { header } = decodeHeader(known.path, this.#format, bytes.subarray(0, length))
    if (!areSameHeaders(header, known.header)) throw exchanged(known.path)
    this.#compared.add(known)
  }

  /** File and inventory disagree, and the inventory is no evidence: the next opening reads all headers, and says what it thinks of them. */
  async #giveUp(known: ListedSegment, error: unknown): Promise<void> {
    if (!(error instanceof WalError)) return
    known.isRefuted = true
    // Where it stays the next opening comes to this point again.
    await removeFile(this.#fs, `${dirname(known.path)}/${INVENTORY_NAME}`).catch(() => undefined)
  }

  #find(path: string): ListedSegment | undefined {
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
export function readingHeaders(fs: FileSystem, format: Format, unread: readonly ListedSegment[]): FileSystem {
  return unread.length === 0 ? fs : examined(fs, new UnreadHeaders(fs, format, unread))
}

function exchanged(path: string): WalError {
  const message = `${path} is not what it was: its header is another one. Was it restored from a copy?`
  return new WalError('WAL_CORRUPT', message, { kind: 'foreign', segment: path })
}
