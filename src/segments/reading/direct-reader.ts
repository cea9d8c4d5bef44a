import { alignedBuffer } from '../../codec/bytes/buffers.js'
import { allocateMemory, type Memory, viewMemory, type Window } from '../../codec/bytes/memory.js'
import type { File, FileSystem } from '../../common/backend/file-system.js'
import { sizes } from '../../common/tuning.js'
import { BLOCK_BYTES, toBlockEnd } from '../../file-system/block.js'
import { withOverrides } from '../../util/overrides.js'
import { tryGet } from '../../util/try-get.js'
import { CompressedFile } from './compressed-file.js'
import { decompressing, openSegment } from './open-segment.js'
import { readWindow, type Walk, type WindowRequest } from './window.js'

interface Source {
  file: File
  direct: boolean
}

/**
 * Reads segments with direct I/O where supported, because the page cache can hold data that never reached the disk. The
 * buffer is reused, so each window is valid only until the next read.
 */
export class ContentReader {
  readonly #fs: FileSystem
  readonly #onRead: ((window: Window) => void) | undefined
  #memory: Memory = memoryFor(sizes.windowBytes + 2 * BLOCK_BYTES)
  /** True if any read fell back to the page cache. */
  throughPageCache = false
  bytesRead = 0

  /** `onRead` is called for every window and can throw to abort the walk. */
  constructor(fs: FileSystem, onRead?: (window: Window) => void) {
    this.#fs = fs
    this.#onRead = onRead
  }

  /**
   * Runs `walk` over the file at `path`. `between` is awaited after each step, while that step's window is still valid.
   */
  async drive<Result>(path: string, walk: Walk<Result>, between?: () => Promise<void>): Promise<Result> {
    let source = await this.#open(path)
    try {
      let step = walk.next()
      while (!step.done) {
        const window = await this.#read(source, step.value).catch(async error => {
          if (!source.direct || error.code !== 'EINVAL') throw error
          // The open succeeded but the read did not: sectors are larger than a block, or O_DIRECT is not really
          // supported.
          await source.file.close()
          source = { file: await openSegment(this.#fs, path), direct: false }
          return this.#read(source, (step as { value: WindowRequest }).value)
        })

        this.bytesRead += window.length
        this.#onRead?.(window)
        step = walk.next(window)
        await between?.()
      }
      return step.value
    } finally {
      await source.file.close()
    }
  }

  async #open(path: string): Promise<Source> {
    let stored: File | undefined
    try {
      stored = await this.#fs.open(path, 'read', { direct: true })
      const file = await decompressing(this.#withAlignedReads(stored))
      return { file: file instanceof CompressedFile ? file : stored, direct: true }
    } catch (error) {
      await stored?.close()
      if ((error as NodeJS.ErrnoException).code !== 'EINVAL') throw error
      return { file: await openSegment(this.#fs, path), direct: false }
    }
  }

  /** Lets a CompressedFile read any range of a file that is open for direct I/O. */
  #withAlignedReads(file: File): File {
    return withOverrides(file, {
      read: async (buffer, offset, length, position) => {
        const window = await this.#read({ file, direct: true }, { offset: position, length })
        return window.bytes.copy(buffer, offset, 0, window.length)
      },
    })
  }

  async #read({ file, direct }: Source, { offset, length }: WindowRequest): Promise<Window> {
    if (!direct) this.throughPageCache = true
    // The reused buffer receives the stored bytes.
    if (file instanceof CompressedFile) return readWindow(file, { offset, length })
    const skip = direct ? offset % BLOCK_BYTES : 0
    const span = direct ? toBlockEnd(skip + length) : length
    if (span > this.#memory.bytes.length) this.#memory = memoryFor(span)
    const { bytes } = this.#memory
    let done = 0
    while (done < span) {
      const count = await file.read(bytes, done, span - done, offset - skip + done)
      done += count
      // A direct read ends inside a block only at the end of the file, and another read would be unaligned.
      if (count === 0 || (direct && done % BLOCK_BYTES !== 0)) break
    }
    if (skip > 0) bytes.copyWithin(0, skip, done)
    return { ...this.#memory, start: offset, length: Math.max(0, Math.min(length, done - skip)) }
  }
}

/** Allocates aligned memory if possible. With unaligned memory, direct reads fail and fall back to the page cache. */
function memoryFor(bytes: number): Memory {
  return tryGet(() => viewMemory(alignedBuffer(bytes))) ?? allocateMemory(bytes)
}

/** Opens a segment for slow reads with direct I/O. Used to reread data whose cached copy failed validation. */
export async function openDirect(fs: FileSystem, path: string): Promise<File> {
  const read: File['read'] = (...args) => new ContentReader(fs).drive(path, readInto(...args))
  // readSync() still uses the page cache, because `openSync` has no direct mode.
  return withOverrides(await openSegment(fs, path), { read })
}

function* readInto(buffer: Uint8Array, offset: number, length: number, position: number): Walk<number> {
  const window = yield { offset: position, length }
  return window.bytes.copy(buffer, offset, 0, window.length)
}
