import type { Memory } from '../../codec/bytes/memory.js'
import { wasmCodec } from '../../codec/bytes/wasm.js'
import { BLOCK_BYTES, toBlockEnd } from '../../file-system/block.js'
import { errnoOf } from '../../file-system/errno.js'
import { type IoTask, runAsync } from '../../file-system/io-task.js'
import { readFullySync, syncing, truncating, writingAll } from '../../file-system/transfer.js'
import type { DirectIo, File, FileSystem } from '../../file-system/types.js'
import { bouncing } from './bounce.js'
import { type PreallocationPlan, Preallocator } from './preallocate.js'

/** How the active segment is written: through the page cache, or around it, where every write is durable when it returns. */
export type Io = 'direct' | 'buffered'

/** A run of bytes in memory that goes to the end of the segment. */
export interface ByteRun {
  memory: Memory
  start: number
  end: number
}

/** As `ByteRun`, in memory that begins at a block, and as far from the next one as in the file. */
interface BlockRun {
  bytes: Buffer
  start: number
  end: number
}

interface Directly {
  tail: Buffer
  zeros: Preallocator
}

/**
 * Writes the active segment, always at its end. With direct I/O the block that the end lies in is written again with every commit,
 * what it held before included: safe where a sector that is rewritten by a crashing disk is old or new (docs/reference/durability.md).
 */
export class SegmentWriter {
  readonly #fs: FileSystem
  #file: File
  #io: Io
  /** What direct writes are here. */
  readonly directIo: DirectIo
  /** Direct only: what the last, partly filled block of the file holds. */
  readonly #tail: Buffer
  /** Direct only. */
  readonly #zeros: Preallocator | undefined

  private constructor(fs: FileSystem, file: File, directIo: DirectIo, direct: Directly | undefined) {
    this.#fs = fs
    this.#file = file
    this.directIo = directIo
    this.#io = direct === undefined ? 'buffered' : 'direct'
    this.#tail = direct?.tail ?? Buffer.alloc(0)
    this.#zeros = direct?.zeros
  }

  /** 'direct': what `write` has written is durable. Falls to 'buffered' with the first direct write that the file system refuses. */
  get io(): Io {
    return this.#io
  }

  /** What the kernel does, whatever it was asked for. */
  get kernelIo(): Io {
    return this.directIo === 'direct' ? this.#io : 'buffered'
  }

  /**
   * Opens a segment for write. 'auto' takes direct I/O where the file system has it. Throws EINVAL for 'direct' where it has not.
   * `end`: where its content ends. `like`: the writer of another segment of the same log.
   */
  static async open(
    fs: FileSystem,
    path: string,
    wanted: Io | 'auto',
    { end, preallocation, like }: { end: number; preallocation: PreallocationPlan; like?: SegmentWriter },
  ): Promise<SegmentWriter> {
    const directIo = wanted === 'buffered' ? 'cached' : (like?.directIo ?? fs.directIo?.(path) ?? 'direct')
    const pays = wanted === 'direct' || (wanted === 'auto' && directIo === 'direct' && wasmCodec !== undefined)
    const direct = pays ? await openDirect(fs, path, wanted) : undefined
    if (direct === undefined) return new SegmentWriter(fs, await fs.open(path, 'write'), 'cached', undefined)
    try {
      const tail = readTail(fs, path, end)
      return new SegmentWriter(fs, direct, directIo, { tail, zeros: new Preallocator(direct, preallocation, end) })
    } catch (error) {
      await direct.close()
      throw error
    }
  }

  /** For looking at. */
  get file(): File {
    return this.#file
  }

  /** Writes runs, each behind the one before, from `offset` on, which is where the content ends. */
  writing(runs: readonly ByteRun[], offset: number): IoTask<void> {
    if (this.#io === 'direct') return this.#writeRuns(runs, offset)
    const bytes = runs.map(({ memory, start, end }) => memory.bytes.subarray(start, end))
    return writingAll(this.#file, bytes, offset)
  }

  *#writeRuns(runs: readonly ByteRun[], offset: number): IoTask<void> {
    const bytes = runs.reduce((sum, { start, end }) => sum + end - start, 0)
    const preparing = this.#zeros?.prepare(offset, offset + bytes)
    if (preparing !== undefined) yield* preparing
    if (areAligned(runs, offset)) return yield* this.#writeBlocks(runs.map(blockRunOf), offset)
    const before = Buffer.from(this.#tail)
    try {
      yield* this.#writeEach(runs, offset)
    } catch (error) {
      // Some of it is written: what is written next begins where this did, in the block that held the end then.
      before.copy(this.#tail)
      throw error
    }
  }

  *#writeEach(runs: readonly ByteRun[], offset: number): IoTask<void> {
    let at = offset
    for (const run of runs) {
      const place = at
      if (areAligned([run], place)) yield* this.#writeBlocks([blockRunOf(run)], place)
      else yield* bouncing(bounce => this.#writeThrough(bounce, run, place))
      at += run.end - run.start
    }
  }

  /** Gives back what zeros behind the content take. Harmless if it fails: they are not part of the log. */
  async cutZeros(contentEnd: number): Promise<void> {
    if (!this.#zeros?.reachesBeyond(contentEnd)) return
    await this.truncate(contentEnd).catch(() => undefined)
    await this.sync()
  }

  sync(): Promise<void> {
    return runAsync(this.syncing())
  }

  syncing(): IoTask<void> {
    return syncing(this.#file)
  }

  /** Writes `bytes` zeros behind the content and cuts them off again. Throws what the file system answers. */
  async tryOut(contentEnd: number, bytes: number): Promise<void> {
    const at = toBlockEnd(contentEnd)
    const zeros = (buffer: Buffer) => writingAll(this.#file, blocksOf(buffer.fill(0), toBlockEnd(bytes)), at)
    try {
      await runAsync(this.#io === 'direct' ? bouncing(zeros) : zeros(Buffer.alloc(toBlockEnd(1))))
    } finally {
      await this.truncate(contentEnd)
    }
  }

  truncate(length: number): Promise<void> {
    return runAsync(this.truncating(length))
  }

  *truncating(length: number): IoTask<void> {
    yield* truncating(this.#file, length)
    this.#zeros?.wasCut(length)
  }

  close(): Promise<void> {
    return this.#file.close()
  }

  /**
   * Writes the blocks that the pieces touch.
   *
   * Some file systems open a file for direct I/O and refuse the write. And a limit on the file's size that ends inside of a block answers
   * a direct write with EINVAL, which says nothing. The page cache takes any length, so writing through it stores the bytes after all, and
   * what is left of the segment too, or gives the error that tells what is wrong.
   */
  *#writeBlocks(pieces: readonly BlockRun[], offset: number): IoTask<void> {
    const blocks = this.#blocksOf(pieces, offset)
    const at = offset - (offset % BLOCK_BYTES)
    const isDirect = this.#io === 'direct'
    try {
      yield* writingAll(this.#file, blocks, at)
      if (isDirect && this.directIo === 'unsynced') yield* syncing(this.#file)
    } catch (error) {
      if (!isDirect || !refusesDirectIo(error)) throw error
      yield* this.#fallBack(blocks, at)
    }
    const { bytes, end } = pieces.at(-1)!
    bytes.copy(this.#tail, 0, end - (end % BLOCK_BYTES), end)
  }

  /** Fills up the blocks that the pieces touch: in front with what the first one held already, behind with zeros. */
  #blocksOf(pieces: readonly BlockRun[], offset: number): Uint8Array[] {
    const blocks: Uint8Array[] = []
    let before: BlockRun = { bytes: this.#tail, start: 0, end: offset % BLOCK_BYTES }
    for (const piece of pieces) {
      const { bytes, start, end } = piece
      const lead = start % BLOCK_BYTES
      before.bytes.copy(bytes, start - lead, before.end - lead, before.end)
      const isLast = piece === pieces.at(-1)
      // A block that is not full goes with the piece behind.
      const blocksEnd = isLast ? toBlockEnd(end) : end - (end % BLOCK_BYTES)
      if (isLast) bytes.fill(0, end, blocksEnd)
      if (blocksEnd > start - lead) blocks.push(bytes.subarray(start - lead, blocksEnd))
      before = piece
    }
    return blocks
  }

  *#fallBack(blocks: readonly Uint8Array[], offset: number): IoTask<void> {
    const direct = this.#file
    const { path } = direct
    const opening = { wait: () => this.#fs.open(path, 'write'), block: () => this.#fs.openSync(path, 'write') }
    const buffered = (yield opening) as File
    try {
      yield* writingAll(buffered, blocks, offset)
      yield* syncing(buffered)
    } catch (error) {
      yield* closing(buffered)
      throw error
    }
    this.#file = buffered
    this.#io = 'buffered'
    yield* closing(direct)
  }

  /** By way of memory that is aligned as the disk wants it, in as many writes as that takes. */
  *#writeThrough(bounce: Buffer, { memory, start, end }: ByteRun, offset: number): IoTask<void> {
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

function* closing(file: File): IoTask<void> {
  yield { wait: () => file.close(), block: () => file.closeSync() }
}

/** Whether the runs can be written from where they lie. */
function areAligned(runs: readonly ByteRun[], offset: number): boolean {
  let at = offset
  return runs.every(({ memory, start, end }) => {
    const isAligned = memory.address >= 0 && (start - at) % BLOCK_BYTES === 0
    at += end - start
    return isAligned
  })
}

/** So many bytes, made of as many views of `buffer` as it takes. */
function blocksOf(buffer: Buffer, bytes: number): Buffer[] {
  const views: Buffer[] = []
  for (let left = bytes; left > 0; left -= buffer.length) views.push(buffer.subarray(0, Math.min(left, buffer.length)))
  return views
}

function blockRunOf({ memory, start, end }: ByteRun): BlockRun {
  return { bytes: memory.bytes, start, end }
}

async function openDirect(fs: FileSystem, path: string, wanted: Io | 'auto'): Promise<File | undefined> {
  try {
    return await fs.open(path, 'write', { direct: true })
  } catch (error) {
    if (wanted === 'auto' && refusesDirectIo(error)) return undefined
    throw error
  }
}

const EINVAL = -22
/** ENOTSUP on Linux, on macOS. */
const ENOTSUP: ReadonlySet<number> = new Set([-95, -45])

/** The file system has no direct I/O. */
export function refusesDirectIo(error: unknown): boolean {
  const errno = errnoOf(error)
  return errno === EINVAL || ENOTSUP.has(errno)
}

function readTail(fs: FileSystem, path: string, end: number): Buffer {
  const tail = Buffer.alloc(BLOCK_BYTES)
  const length = end % BLOCK_BYTES
  if (length === 0) return tail
  const file = fs.openSync(path)
  try {
    if (readFullySync(file, tail, length, end - length) < length) throw new Error(`${path} ends before ${end}`)
    return tail
  } finally {
    file.closeSync()
  }
}
