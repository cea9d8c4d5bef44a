// Stores each line of a growing file exactly once, through restarts, renames and copytruncate.
// A file is identified by its first record, which must be unique and never change. See docs/guides/collector.md.
import { createHash } from 'node:crypto'
import { type FileHandle, open } from 'node:fs/promises'
import { pipeline } from 'node:stream/promises'
import type { Encoding, EntryInput, Wal } from 'walrus-wal'
import { type Line, read, readLines, TruncatedError, textOf } from './read-lines.js'

export interface FollowOptions<T> {
  /** Starts the producer id of each file. If you change it, every file is stored again. */
  source: string
  /** Finds the first record, which identifies a file. If you change it, files can be stored again. Default: a complete JSON object. */
  isRecord?(text: string): boolean
  /** The encoding of the log. A value that it rejects counts as an invalid line, instead of failing its whole batch. */
  encoding: Encoding<T>
  /** Converts a line, without its line ending, to an entry. Throws if the line is invalid. */
  parse(text: string): EntryInput<T>
  /** Receives each invalid line, which is then skipped. After a crash, it can receive a line again. */
  onInvalid(error: unknown, line: Line & { path: string }): void
  signal?: AbortSignal
}

const NO_RECORD =
  'The file is not read, because its first 1,000 lines have no record yet. If it is not JSON, set isRecord.'
const conflict = (sequence: bigint) =>
  new Error(
    `The file is not read. A file with the same first record was stored up to byte ${offsetOf(sequence)}, and this one differs. ` +
      'An incomplete copy needs no action. If the file was edited, undo the edit. ' +
      'Otherwise, rotate it, copy only the lines that were never stored to a new file, and move it out of the folder.',
  )

/** Stores the complete lines that the file has gained since the last call. If it is truncated meanwhile, the call ends early. */
export async function followFile<T>(wal: Wal<T>, path: string, options: FollowOptions<T>): Promise<void> {
  const file = await open(path) // The handle stays with the file if it is renamed or deleted.
  const sequences = new WeakMap<object, bigint>()

  async function* newBatches(id: string, first: Line, size: number) {
    // lastSequence() does not count the batches that a failed call has left in the write queue.
    await wal.sync({ signal: options.signal })
    let sequence = (await wal.lastSequence(id)) ?? (await sequenceAt(file, 0))
    if (offsetOf(sequence) > size || !(await isUnchanged(file, first, sequence))) throw conflict(sequence)
    // Otherwise power loss could remove lines from the file that the log has. Windows cannot sync a read-only handle.
    if (offsetOf(sequence) < size && process.platform !== 'win32') await file.datasync()

    for await (const lines of readLines(file, offsetOf(sequence), size)) {
      const next = await sequenceAt(file, lines.at(-1)!.end)
      // Check after the read, because the file can be replaced at any time, above all while a full log makes us wait.
      if (!(await isUnchanged(file, first, sequence))) throw conflict(sequence)
      const batch = { entries: lines.flatMap(line => toEntries(path, line, options)) }
      sequences.set(batch, next)
      sequence = next
      yield batch
    }
  }

  try {
    const { size } = await file.stat()
    const { id, first, hasLines } = await identify(file, size, options)
    if (!hasLines) return
    if (id === undefined) throw new Error(NO_RECORD)
    // The stream locks the id before the offset is read, so an overlapping call fails with WAL_PRODUCER_ACTIVE.
    const producer = { id, sequence: (batch: object) => sequences.get(batch)!, verify: false }
    await pipeline(newBatches(id, first, size), wal.writable({ input: 'batch', producer, signal: options.signal }))
  } catch (error) {
    if (!(error instanceof TruncatedError)) throw error
  } finally {
    await file.close()
  }
}

/** Finds the first record and its producer id. The first line would not do, because it can be a fragment that many files share. */
export async function identify<T>(file: FileHandle, size: number, { source, isRecord = isObject }: FollowOptions<T>) {
  let count = 0
  for await (const lines of readLines(file, 0, size)) {
    for (const line of lines) {
      if (line.bytes.toString().trim() === '') continue
      if (++count > 1000) return { hasLines: true } // Or each scan would read all of a file that has no records.
      try {
        if (!isRecord(textOf(line))) continue
        return { id: `${source}:${sha256(line.bytes).toString('hex', 0, 16)}`, first: line, hasLines: true }
      } catch {} // The line is reported when the file is read.
    }
  }
  return { hasLines: count > 0 }
}

const isObject = (text: string) => text.trimStart().startsWith('{') && Boolean(JSON.parse(text))

function toEntries<T>(path: string, line: Line, options: FollowOptions<T>): EntryInput<T>[] {
  try {
    const text = textOf(line)
    if (text.trim() === '') return []
    const entry = options.parse(text)
    options.encoding.encode(entry.data)
    return [entry]
  } catch (error) {
    options.onInvalid(error, { ...line, path })
    return []
  }
}

/** A sequence is an offset, followed by six digits of a hash of the 4 KiB before that offset. */
async function sequenceAt(file: FileHandle, offset: number): Promise<bigint> {
  const hash = sha256(await read(file, Math.max(0, offset - 4096), offset))
  return BigInt(offset) * 1_000_000n + BigInt(hash.readUInt32BE() % 1_000_000)
}

const offsetOf = (sequence: bigint) => Number(sequence / 1_000_000n)
const sha256 = (bytes: Buffer) => createHash('sha256').update(bytes).digest()

/** Whether the file still has the bytes that led to `sequence`. Throws TruncatedError if it has another first record. */
async function isUnchanged(file: FileHandle, first: Line, sequence: bigint): Promise<boolean> {
  const current = await sequenceAt(file, offsetOf(sequence))
  if (!first.bytes.equals(await read(file, first.end - first.bytes.length, first.end))) throw new TruncatedError()
  return current === sequence
}
