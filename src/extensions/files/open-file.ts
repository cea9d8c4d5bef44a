/* The raw bytes of a followed file, while it is open. */
import type { Gunzip } from 'node:zlib'
import { messageOf } from '../../core/errors.js'
import { isMissing } from '../../file-system/errno.js'
import { builtin } from '../../util/builtins.js'
import { hash } from './hash.js'
import { type Handle, openForReading, type Stats } from './system.js'

/** Files are compared by this many bytes at their start. */
export const HEAD_BYTES = 16 << 10
/** They are also compared by this many bytes before the stored offset. */
export const WINDOW_BYTES = 1024

const GZIP = /^1f8b/
/** The magic numbers of zstd, xz, bzip2, zip and lz4. */
const OTHER_COMPRESSION = /^(28b52ffd|fd377a585a00|425a683.314159|504b0304|04224d18)/
/** A byte order mark, or four ASCII characters in either byte order. */
const UTF_16 = /^(fffe|feff|([2-7].00){4}|(00[2-7].){4})/
const GZIP_READ_BYTES = 64 << 10

/** The file cannot be opened, read or decompressed. Other files are not affected. */
export class UnreadableFile extends Error {}

/** The file cannot be read yet, but its writer may still complete it. */
export class IncompleteFile extends UnreadableFile {}

/** The file was truncated, renamed or removed while it was being read. The next listing shows the result. */
export class FileChanged extends IncompleteFile {
  override readonly message = 'It changes whenever it is read'
}

/** For `catch()`: rethrows an error of the system or of zlib as an UnreadableFile. */
export function throwUnreadable(error: unknown): never {
  if (error instanceof UnreadableFile) throw error
  if (isMissing(error)) throw new FileChanged()
  if ((error as { code?: unknown }).code === 'Z_BUF_ERROR') throw new IncompleteFile('Its gzip data is incomplete')
  throw new UnreadableFile(messageOf(error))
}

/** For `catch()`. */
export function ignoreUnreadable(error: unknown): undefined {
  if (!(error instanceof UnreadableFile)) throw error
}

/** For `catch()`: ignores a file that cannot be read, unless another listing would help. */
export function unlessChanged(error: unknown): undefined {
  if (error instanceof FileChanged) throw error
  return ignoreUnreadable(error)
}

export class OpenFile {
  readonly stats: Stats
  /** The size when the file was opened. Later bytes are left for the next visit. */
  readonly size: number
  /** The first HEAD_BYTES, as they are on disk. */
  head: Buffer = Buffer.alloc(0)
  /**
   * Empty unless the file is gzip. Then it is a hash of the size, the start and the end, which recognizes the file without
   * decompressing it. The end has the CRC-32 of the last member, and an appended member changes the size.
   */
  gzipHash = ''
  readonly #handle: Handle
  readonly #signal: AbortSignal
  #gunzip: Gunzip | undefined

  private constructor(handle: Handle, stats: Stats, signal: AbortSignal) {
    this.#handle = handle
    this.#signal = signal
    this.stats = stats
    this.size = Number(stats.size)
  }

  /** Opens the file for the duration of `action`. */
  static async use<R>(path: string, signal: AbortSignal, action: (file: OpenFile) => Promise<R>): Promise<R> {
    const handle = await openForReading(path).catch(throwUnreadable)
    return OpenFile.borrow(handle, signal, action).finally(() => handle.close().catch(() => undefined))
  }

  /** Like use(), for a file that is open and stays so. */
  static async borrow<R>(handle: Handle, signal: AbortSignal, action: (file: OpenFile) => Promise<R>): Promise<R> {
    let file: OpenFile | undefined
    try {
      file = new OpenFile(handle, await handle.stat({ bigint: true }).catch(throwUnreadable), signal)
      await file.#detectFormat()
      return await action(file)
    } finally {
      if (file !== undefined) file.#gunzip?.destroy()
    }
  }

  /** Throws FileChanged if the file has become shorter than `end`. */
  async read(start: number, end: number): Promise<Buffer> {
    const buffer = Buffer.allocUnsafe(end - start)
    for (let filled = 0; filled < buffer.length; ) {
      this.#signal.throwIfAborted()
      const reading = this.#handle.read(buffer, filled, buffer.length - filled, start + filled)
      const { bytesRead } = await reading.catch(throwUnreadable)
      if (bytesRead === 0) throw new FileChanged()
      filled += bytesRead
    }
    return buffer
  }

  /** Decompresses the file from its start, and ends the previous stream. */
  gunzip(): AsyncIterable<Buffer> {
    this.#gunzip?.destroy()
    const gunzip = builtin('zlib').createGunzip({ chunkSize: 256 << 10 })
    this.#gunzip = builtin('stream').pipeline(this.#blocks(), gunzip, () => undefined)
    return gunzip
  }

  /**
   * Call it once gunzip() has ended. Node.js takes a zero after a member for the end of the file, and reports no error.
   * Power loss can leave zeros there, after which the writer appends further members.
   */
  async assertFullyDecompressed(): Promise<void> {
    for await (const block of this.#blocks(this.#gunzip!.bytesWritten))
      if (block.some(byte => byte !== 0)) throw new UnreadableFile('Its gzip data is interrupted by zeros')
  }

  /**
   * Call it before storing lines. Otherwise power loss could remove lines from the file that the log has. Errors are
   * ignored, because Windows and some mounts cannot sync a file that is open for reading.
   */
  async sync(): Promise<void> {
    await this.#handle.datasync().catch(() => undefined)
  }

  async #detectFormat(): Promise<void> {
    const { size } = this
    this.head = await this.read(0, Math.min(size, HEAD_BYTES))
    const magic = this.head.toString('hex', 0, 8)
    if (OTHER_COMPRESSION.test(magic)) throw new UnreadableFile('Only gzip compression is supported')
    if (UTF_16.test(magic)) throw new UnreadableFile('It is UTF-16, and must be converted to UTF-8')
    if (!GZIP.test(magic)) return
    const end = await this.read(Math.max(0, size - WINDOW_BYTES), size)
    this.gzipHash = hash(Buffer.concat([this.head, end, Buffer.from(String(size))]), 10)
  }

  async *#blocks(start = 0): AsyncGenerator<Buffer> {
    const { size } = this
    for (let at = start; at < size; at += GZIP_READ_BYTES)
      yield await this.read(at, Math.min(at + GZIP_READ_BYTES, size))
  }
}
