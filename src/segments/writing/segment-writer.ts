import type { Memory } from '../../codec/bytes/memory.js'
import { wasmCodec } from '../../codec/bytes/wasm.js'
import { BLOCK_BYTES, toBlockEnd } from '../../file-system/block.js'
import { errnoOf } from '../../file-system/errno.js'
import { type IoTask, runAsync } from '../../file-system/io-task.js'
import { readFullySync, syncTask, truncateTask, writeAllTask } from '../../file-system/transfer.js'
import type { DirectIo, File, FileSystem } from '../../file-system/types.js'
import { withBounceBuffer } from './bounce.js'
import { type PreallocationPlan, Preallocator } from './preallocate.js'

/** I/O mode of the active segment. Direct writes bypass the page cache and are durable on return. */
export type Io = 'direct' | 'buffered'

/** A byte range in memory to append to the segment. */
export interface ByteRun {
  memory: Memory
  start: number
  end: number
}

/** A byte range in block-aligned memory, with the same offset within its block as it will have in the file. */
interface BlockRun {
  bytes: Buffer
  start: number
  end: number
}

interface DirectState {
  tail: Buffer
  zeros: Preallocator
}

/**
 * Appends to the active segment. With direct I/O, each commit rewrites the last partial block, including its existing
 * bytes. This assumes that sector writes are atomic; see docs/reference/durability.md.
 */
export class SegmentWriter {
  readonly #fs: FileSystem
  #file: File
  #io: Io
  /** How this file system treats direct I/O. */
  readonly directIo: DirectIo
  /** Contents of the file's last partial block. Direct I/O only. */
  readonly #tail: Buffer
  /** Direct I/O only. */
  readonly #preallocator: Preallocator | undefined

  private constructor(fs: FileSystem, file: File, directIo: DirectIo, direct: DirectState | undefined) {
    this.#fs = fs
    this.#file = file
    this.directIo = directIo
    this.#io = direct === undefined ? 'buffered' : 'direct'
    this.#tail = direct?.tail ?? Buffer.alloc(0)
    this.#preallocator = direct?.zeros
  }

  /** Changes from 'direct' to 'buffered' if the file system rejects a direct write. */
  get io(): Io {
    return this.#io
  }

  /** The effective I/O mode: 'buffered' if the file system accepts O_DIRECT but still uses the page cache. */
  get effectiveIo(): Io {
    return this.directIo === 'direct' ? this.#io : 'buffered'
  }

  /**
   * Opens a segment for appending at offset `end`. 'auto' uses direct I/O if the file system supports it; 'direct'
   * throws EINVAL if it does not. `like` is another writer of the same log, whose detection result is reused.
   */
  static async open(
    fs: FileSystem,
    path: string,
    requested: Io | 'auto',
    { end, preallocation, like }: { end: number; preallocation: PreallocationPlan; like?: SegmentWriter },
  ): Promise<SegmentWriter> {
    const directIo = requested === 'buffered' ? 'cached' : (like?.directIo ?? fs.directIo?.(path) ?? 'direct')
    const useDirect =
      requested === 'direct' || (requested === 'auto' && directIo === 'direct' && wasmCodec !== undefined)
    const direct = useDirect ? await openDirect(fs, path, requested) : undefined
    if (direct === undefined) return new SegmentWriter(fs, await fs.open(path, 'write'), 'cached', undefined)
    try {
      const tail = readTail(fs, path, end)
      return new SegmentWriter(fs, direct, directIo, { tail, zeros: new Preallocator(direct, preallocation, end) })
    } catch (error) {
      await direct.close()
      throw error
    }
  }

  /** Exposed for ownership checks. Do not write to it. */
  get file(): File {
    return this.#file
  }

  /** Writes `runs` consecutively at `offset`, which must be the end of the content. */
  writeTask(runs: readonly ByteRun[], offset: number): IoTask<void> {
    if (this.#io === 'direct') return this.#writeRuns(runs, offset)
    const bytes = runs.map(({ memory, start, end }) => memory.bytes.subarray(start, end))
    return writeAllTask(this.#file, bytes, offset)
  }

  *#writeRuns(runs: readonly ByteRun[], offset: number): IoTask<void> {
    const bytes = runs.reduce((sum, { start, end }) => sum + end - start, 0)
    const preparing = this.#preallocator?.prepare(offset, offset + bytes)
    if (preparing !== undefined) yield* preparing
    if (areAligned(runs, offset)) return yield* this.#writeBlocks(runs.map(toBlockRun), offset)
    const before = Buffer.from(this.#tail)
    try {
      yield* this.#writeEach(runs, offset)
    } catch (error) {
      // The next write starts at the same offset, so restore the partial block that precedes it.
      before.copy(this.#tail)
      throw error
    }
  }

  *#writeEach(runs: readonly ByteRun[], offset: number): IoTask<void> {
    let at = offset
    for (const run of runs) {
      const runOffset = at
      if (areAligned([run], runOffset)) yield* this.#writeBlocks([toBlockRun(run)], runOffset)
      else yield* withBounceBuffer(bounce => this.#writeBounced(bounce, run, runOffset))
      at += run.end - run.start
    }
  }

  /** Releases preallocated space. A failed truncate is ignored, because trailing zeros are harmless. */
  async trimPreallocation(contentEnd: number): Promise<void> {
    if (!this.#preallocator?.extendsPast(contentEnd)) return
    await this.truncate(contentEnd).catch(() => undefined)
    await this.sync()
  }

  sync(): Promise<void> {
    return runAsync(this.syncTask())
  }

  syncTask(): IoTask<void> {
    return syncTask(this.#file)
  }

  /** Tests for free space by writing `bytes` zeros after the content and truncating them again. */
  async probeSpace(contentEnd: number, bytes: number): Promise<void> {
    const at = toBlockEnd(contentEnd)
    const zeros = (buffer: Buffer) => writeAllTask(this.#file, repeatBuffer(buffer.fill(0), toBlockEnd(bytes)), at)
    try {
      await runAsync(this.#io === 'direct' ? withBounceBuffer(zeros) : zeros(Buffer.alloc(toBlockEnd(1))))
    } finally {
      await this.truncate(contentEnd)
    }
  }

  truncate(length: number): Promise<void> {
    return runAsync(this.truncateTask(length))
  }

  *truncateTask(length: number): IoTask<void> {
    yield* truncateTask(this.#file, length)
    this.#preallocator?.onTruncate(length)
  }

  close(): Promise<void> {
    return this.#file.close()
  }

  /**
   * Writes the blocks that `runs` cover, and falls back to buffered I/O if the direct write is rejected.
   *
   * Some file systems accept O_DIRECT at open and reject the write. A file size limit that is not block-aligned also
   * causes EINVAL. The buffered write then either succeeds or returns the real error.
   */
  *#writeBlocks(runs: readonly BlockRun[], offset: number): IoTask<void> {
    const blocks = this.#padToBlocks(runs, offset)
    const at = offset - (offset % BLOCK_BYTES)
    const isDirect = this.#io === 'direct'
    try {
      yield* writeAllTask(this.#file, blocks, at)
      if (isDirect && this.directIo === 'unsynced') yield* syncTask(this.#file)
    } catch (error) {
      if (!isDirect || !isDirectIoUnsupported(error)) throw error
      yield* this.#fallBack(blocks, at)
    }
    const { bytes, end } = runs.at(-1)!
    bytes.copy(this.#tail, 0, end - (end % BLOCK_BYTES), end)
  }

  /** Pads `runs` to full blocks, with the existing bytes at the start and zeros at the end. */
  #padToBlocks(runs: readonly BlockRun[], offset: number): Uint8Array[] {
    const blocks: Uint8Array[] = []
    let before: BlockRun = { bytes: this.#tail, start: 0, end: offset % BLOCK_BYTES }
    for (const run of runs) {
      const { bytes, start, end } = run
      const lead = start % BLOCK_BYTES
      before.bytes.copy(bytes, start - lead, before.end - lead, before.end)
      const isLast = run === runs.at(-1)
      // A trailing partial block is written with the next run.
      const blocksEnd = isLast ? toBlockEnd(end) : end - (end % BLOCK_BYTES)
      if (isLast) bytes.fill(0, end, blocksEnd)
      if (blocksEnd > start - lead) blocks.push(bytes.subarray(start - lead, blocksEnd))
      before = run
    }
    return blocks
  }

  *#fallBack(blocks: readonly Uint8Array[], offset: number): IoTask<void> {
    const direct = this.#file
    const { path } = direct
    const open = { wait: () => this.#fs.open(path, 'write'), block: () => this.#fs.openSync(path, 'write') }
    const buffered = (yield open) as File
    try {
      yield* writeAllTask(buffered, blocks, offset)
      yield* syncTask(buffered)
    } catch (error) {
      yield* closeTask(buffered)
      throw error
    }
    this.#file = buffered
    this.#io = 'buffered'
    yield* closeTask(direct)
  }

  /** Copies unaligned data through a bounce buffer, in as many writes as needed. */
  *#writeBounced(bounce: Buffer, { memory, start, end }: ByteRun, offset: number): IoTask<void> {
    let from = start
    while (from < end) {
      const at = offset + from - start
      const lead = at % BLOCK_BYTES
      const length = Math.min(end - from, bounce.length - BLOCK_BYTES - lead)
      memory.bytes.copy(bounce, lead, from, from + length)
      yield* this.#writeBlocks([{ bytes: bounce, start: lead, end: lead + length }], at)
      from += length
    }
  }
}

function* closeTask(file: File): IoTask<void> {
  yield { wait: () => file.close(), block: () => file.closeSync() }
}

/** True if the runs can be written with direct I/O without copying. */
function areAligned(runs: readonly ByteRun[], offset: number): boolean {
  let at = offset
  return runs.every(({ memory, start, end }) => {
    const isAligned = memory.address >= 0 && (start - at) % BLOCK_BYTES === 0
    at += end - start
    return isAligned
  })
}

/** Repeats views of `buffer` up to a total length of `bytes`. */
function repeatBuffer(buffer: Buffer, bytes: number): Buffer[] {
  const views: Buffer[] = []
  for (let left = bytes; left > 0; left -= buffer.length) views.push(buffer.subarray(0, Math.min(left, buffer.length)))
  return views
}

function toBlockRun({ memory, start, end }: ByteRun): BlockRun {
  return { bytes: memory.bytes, start, end }
}

async function openDirect(fs: FileSystem, path: string, requested: Io | 'auto'): Promise<File | undefined> {
  try {
    return await fs.open(path, 'write', { direct: true })
  } catch (error) {
    if (requested === 'auto' && isDirectIoUnsupported(error)) return undefined
    throw error
  }
}

const EINVAL = -22
/** Linux and macOS values. */
const ENOTSUP: ReadonlySet<number> = new Set([-95, -45])

export function isDirectIoUnsupported(error: unknown): boolean {
  const errno = errnoOf(error)
  return errno === EINVAL || ENOTSUP.has(errno)
}

function readTail(fs: FileSystem, path: string, end: number): Buffer {
  const tail = Buffer.alloc(BLOCK_BYTES)
  const length = end % BLOCK_BYTES
  if (length === 0) return tail
  const file = fs.openSync(path)
  try {
    if (readFullySync(file, tail, length, end - length) < length) throw new Error(`${path} ends before offset ${end}`)
    return tail
  } finally {
    file.closeSync()
  }
}
