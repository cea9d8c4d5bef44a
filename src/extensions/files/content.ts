/*
 * The bytes that a file's writer wrote. All offsets refer to these, so they stay valid when the file is compressed.
 *
 * Zeros at the start are not part of them. A writer that does not use append mode keeps its offset when copytruncate
 * empties the file, which leaves a hole of that size.
 */
import { FileChanged, HEAD_BYTES, type OpenFile, throwUnreadable } from './open-file.js'

const HOLE_READ_BYTES = 256 << 10

export interface Content {
  readonly size: number
  /** The first HEAD_BYTES. */
  readonly head: Buffer
  /** The zeros that were left out. */
  readonly holeBytes: number
  /** See OpenFile. */
  readonly gzipHash: string
  /** Throws FileChanged if the bytes are gone, or contradict `head`. */
  read(start: number, end: number): Promise<Buffer>
}

interface Source extends Pick<Content, 'holeBytes' | 'read'> {
  /** Includes the hole, as the offsets of read() do. */
  readonly size: number
}

/** `knownHoleBytes` is the size of the hole at the last visit, which need not be read again. */
export async function contentOf(file: OpenFile, knownHoleBytes = 0): Promise<Content> {
  const { gzipHash } = file
  const source = gzipHash ? await gzipSource(file).catch(throwUnreadable) : await plainSource(file, knownHoleBytes)
  const { holeBytes } = source
  const size = source.size - holeBytes
  const isRaw = !gzipHash && holeBytes === 0
  const head = isRaw ? file.head : await source.read(holeBytes, holeBytes + Math.min(size, HEAD_BYTES))

  async function read(start: number, end: number): Promise<Buffer> {
    if (end <= head.length) return head.subarray(start, end)
    const bytes = await source.read(holeBytes + start, holeBytes + end)
    const overlap = head.subarray(start)
    if (!overlap.equals(bytes.subarray(0, overlap.length))) throw new FileChanged()
    return bytes
  }
  return { size, head, holeBytes, gzipHash, read }
}

async function plainSource(file: OpenFile, knownHoleBytes: number): Promise<Source> {
  const holeBytes = file.head[0] === 0 ? await measureHole(file, knownHoleBytes) : 0
  return { size: file.size, holeBytes, read: (start, end) => file.read(start, end) }
}

async function measureHole(file: OpenFile, knownBytes: number): Promise<number> {
  const isStillThere =
    knownBytes > 0 && knownBytes <= file.size && (await file.read(knownBytes - 1, knownBytes))[0] === 0
  for (let at = isStillThere ? knownBytes : 0; at < file.size; at += HOLE_READ_BYTES) {
    const bytes = await file.read(at, Math.min(at + HOLE_READ_BYTES, file.size))
    const zeros = leadingZeros(bytes)
    if (zeros < bytes.length) return at + zeros
  }
  return file.size
}

function leadingZeros(bytes: Buffer): number {
  let count = 0
  while (count < bytes.length && bytes[count] === 0) count++
  return count
}

/** Decompresses the whole file first, so that no line of an incomplete or damaged file is stored. */
async function gzipSource(file: OpenFile): Promise<Source> {
  let size = 0
  let holeBytes = 0
  for await (const chunk of file.gunzip()) {
    if (holeBytes === size) holeBytes += leadingZeros(chunk)
    size += chunk.length
  }
  await file.assertFullyDecompressed()

  let chunks: AsyncIterator<Buffer> | undefined
  let buffered: Buffer = Buffer.alloc(0)
  let bufferedFrom = 0
  /** Starts over if `start` is before that of the previous call. */
  async function read(start: number, end: number): Promise<Buffer> {
    if (chunks === undefined || start < bufferedFrom) {
      chunks = file.gunzip()[Symbol.asyncIterator]()
      buffered = Buffer.alloc(0)
      bufferedFrom = 0
    }
    for (;;) {
      const skipped = Math.min(start - bufferedFrom, buffered.length)
      bufferedFrom += skipped
      buffered = buffered.subarray(skipped)
      if (bufferedFrom + buffered.length >= end) return buffered.subarray(0, end - start)
      const { done, value } = await chunks.next().catch(throwUnreadable)
      if (done) throw new FileChanged()
      buffered = buffered.length === 0 ? value : Buffer.concat([buffered, value])
    }
  }
  return { size, holeBytes, read }
}
