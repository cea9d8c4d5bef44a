/* The bytes of an open file. Compression and a hole at the start are not part of them. */

import { messageOf } from '../core/errors.js'
import { builtin } from '../util/builtins.js'
import { type BigIntStats, type FileHandle, open } from './system.js'

export const HEAD_BYTES = 16 << 10
const OTHER_COMPRESSION = /^(28b52ffd|fd377a585a00|425a683.314159|504b0304|04224d18)/

/** The file cannot be opened, read or decompressed. Other files are not affected. */
export class UnreadableFile extends Error {}

/** The file was truncated or replaced while it was being read. The next listing shows the result. */
export class FileChanged extends UnreadableFile {
  override readonly message = 'It changes whenever it is read'
}

function failed(error: unknown): never {
  if (error instanceof FileChanged || (error as { code?: string }).code === 'ENOENT') throw new FileChanged()
  throw new UnreadableFile(messageOf(error))
}

export class Content {
  size: number
  /** The first bytes. Later reads are compared with them. */
  head: Buffer = Buffer.alloc(0)
  isCompressed = false
  readonly stats: BigIntStats
  readonly #handle: FileHandle
  /** If a writer does not use append mode, a truncation makes its file begin with zeros. */
  #holeBytes = 0
  #inflated: { chunks: AsyncIterator<Buffer>; start: number; bytes: Buffer } | undefined

  private constructor(handle: FileHandle, stats: BigIntStats) {
    this.#handle = handle
    this.stats = stats
    this.size = Number(stats.size)
  }

  static async use<R>(path: string, action: (content: Content) => Promise<R>): Promise<R> {
    const handle = await open(path).catch(failed)
    let content: Content | undefined
    try {
      content = new Content(handle, await handle.stat({ bigint: true }).catch(failed))
      await content.#measure().catch(failed)
      return await action(content)
    } finally {
      if (content !== undefined) await content.#inflated?.chunks.return?.()
      await handle.close()
    }
  }

  async read(start: number, end: number): Promise<Buffer> {
    const { head } = this
    if (end <= head.length) return head.subarray(start, end)
    const [from, to] = [this.#holeBytes + start, this.#holeBytes + end]
    const bytes = await (this.isCompressed ? this.#readInflated(from, to) : this.#readRaw(from, to)).catch(failed)
    if (start < head.length && !head.subarray(start).equals(bytes.subarray(0, head.length - start)))
      throw new FileChanged()
    return bytes
  }

  /** Otherwise power loss could remove lines from the file that the log has. Not every system can sync a reader's handle. */
  async sync(): Promise<void> {
    await this.#handle.datasync().catch(() => undefined)
  }

  async #measure(): Promise<void> {
    const start = await this.#readRaw(0, Math.min(this.size, HEAD_BYTES))
    const magic = start.toString('hex', 0, 7)
    if (OTHER_COMPRESSION.test(magic)) throw new Error('Only gzip compression is supported')
    this.isCompressed = magic.startsWith('1f8b')
    if (this.isCompressed) await this.#measureInflated()
    else if (start[0] === 0) await this.#measureHole()
    this.size -= this.#holeBytes
    const isPlain = !this.isCompressed && this.#holeBytes === 0
    this.head = isPlain ? start : await this.read(0, Math.min(this.size, HEAD_BYTES))
  }

  async #measureHole(): Promise<void> {
    for (let end = this.size; this.#holeBytes < end; ) {
      const middle = Math.floor((this.#holeBytes + end) / 2)
      if ((await this.#readRaw(middle, middle + 1))[0] === 0) this.#holeBytes = middle + 1
      else end = middle
    }
  }

  /** Throws unless the file is complete and its checksum is right, so no line of a damaged file is stored. */
  async #measureInflated(): Promise<void> {
    this.size = 0
    for await (const chunk of this.#inflate()) {
      if (this.#holeBytes === this.size) {
        const first = chunk.findIndex(byte => byte !== 0)
        this.#holeBytes += first < 0 ? chunk.length : first
      }
      this.size += chunk.length
    }
  }

  async #readRaw(start: number, end: number): Promise<Buffer> {
    const { buffer, bytesRead } = await this.#handle.read(Buffer.allocUnsafe(end - start), 0, end - start, start)
    if (bytesRead < buffer.length) throw new FileChanged()
    return buffer
  }

  /** Starts over if `start` is before that of the previous call. */
  async #readInflated(start: number, end: number): Promise<Buffer> {
    if (this.#inflated === undefined || start < this.#inflated.start) {
      await this.#inflated?.chunks.return?.()
      this.#inflated = { chunks: this.#inflate()[Symbol.asyncIterator](), start: 0, bytes: Buffer.alloc(0) }
    }
    const window = this.#inflated
    for (;;) {
      const skipped = Math.min(start - window.start, window.bytes.length)
      window.start += skipped
      window.bytes = window.bytes.subarray(skipped)
      if (window.start + window.bytes.length >= end) return window.bytes.subarray(0, end - start)
      const { done, value } = await window.chunks.next()
      if (done) throw new FileChanged()
      window.bytes = window.bytes.length === 0 ? value : Buffer.concat([window.bytes, value])
    }
  }

  #inflate(): AsyncIterable<Buffer> {
    const gunzip = builtin('zlib').createGunzip({ chunkSize: 256 << 10 })
    return builtin('stream').pipeline(this.#rawBlocks(), gunzip, () => undefined)
  }

  async *#rawBlocks(): AsyncGenerator<Buffer> {
    const size = Number(this.stats.size)
    for (let at = 0; at < size; at += 64 << 10) yield await this.#readRaw(at, Math.min(at + (64 << 10), size))
  }
}
