import { dirname } from 'node:path'
import { crc32 } from '../../codec/bytes/crc32.js'
import type { LogHistory } from '../../core/backend.js'
import { entryIdAt, parsePosition } from '../../core/position.js'
import { removeFile } from '../../file-system/remove-file.js'
import { renameFile } from '../../file-system/rename.js'
import { prepareDirectorySync } from '../../file-system/sync-directory.js'
import { createTempFile } from '../../file-system/temp-file.js'
import { readWhole, writeAndClose } from '../../file-system/transfer.js'
import type { FileSystem } from '../../file-system/types.js'
import { withClosing } from '../../util/promises.js'

/*
 * A snapshot. Little endian.
 *
 *   0          8             12          16               20
 *   | WALRUSSN | version u32 | CRC-32 of what follows u32 | length of the metadata u32 | metadata, JSON | state |
 */
const MAGIC = Buffer.from('WALRUSSN')
const VERSION = 2
const CRC_OFFSET = 12
const LENGTH_OFFSET = 16
const BODY_OFFSET = 20

export interface SnapshotMetadata {
  /** The log that the state was derived from. */
  logId: string
  revision?: number | string | undefined
  /** Position of the last entry included in the state. */
  position: string
  /** Name of the state's encoding. */
  encoding: string
  /** Milliseconds since the Unix epoch. */
  savedAt: number
}

/** A repair gives the log a new id, but keeps its epochs, whose ids are random too. */
export function isSnapshotOf({ logId, position }: SnapshotMetadata, history: LogHistory, lastIndex: number): boolean {
  const { index } = parsePosition(position)!
  return logId === history.logId || (index <= lastIndex && entryIdAt(index, history.epochs) === position)
}

/** File names sort by index, then by time. */
export function snapshotName(index: number, savedAt: number): string {
  return `${String(index).padStart(16, '0')}-${String(Math.trunc(savedAt)).padStart(14, '0')}.snapshot`
}

/** Returns the index in a snapshot file name, or undefined for any other name. */
export function parseSnapshotIndex(name: string): number | undefined {
  const match = /^(\d{16})-\d{14}\.snapshot$/.exec(name)
  return match === null ? undefined : Number(match[1])
}

/** Matches the temporary file that a crash during save() leaves. */
export function isTempFile(name: string): boolean {
  const [temporary] = /(~\d+)?\.tmp$/.exec(name) ?? []
  return temporary !== undefined && parseSnapshotIndex(name.slice(0, -temporary.length)) !== undefined
}

export function encodeSnapshot(metadata: SnapshotMetadata, state: Uint8Array): Buffer {
  return Buffer.concat([encodeHead(metadata, state), state])
}

/** Everything that precedes the state in the file. Its checksum also covers the state. */
function encodeHead(metadata: SnapshotMetadata, state: Uint8Array): Buffer {
  const text = Buffer.from(JSON.stringify(metadata))
  const bytes = Buffer.alloc(BODY_OFFSET + text.length)
  MAGIC.copy(bytes)
  bytes.writeUInt32LE(VERSION, MAGIC.length)
  bytes.writeUInt32LE(text.length, LENGTH_OFFSET)
  text.copy(bytes, BODY_OFFSET)
  bytes.writeUInt32LE(crc32(state, 0, state.length, crc32(bytes, LENGTH_OFFSET, bytes.length)), CRC_OFFSET)
  return bytes
}

/**
 * Corruption is returned as a `problem` instead of being thrown. A routine problem needs nobody's attention. A file with
 * a `readError` may be intact.
 */
export type ReadResult =
  | { metadata: SnapshotMetadata; state: Buffer; bytes: number }
  | { problem: string; isRoutine?: boolean; readError?: unknown }

export function decodeSnapshot(bytes: Buffer): ReadResult {
  if (bytes.length < BODY_OFFSET || !bytes.subarray(0, MAGIC.length).equals(MAGIC))
    return { problem: 'not a snapshot file' }
  const version = bytes.readUInt32LE(MAGIC.length)
  if (version !== VERSION) return { problem: `unsupported format version ${version}` }
  if (bytes.readUInt32LE(CRC_OFFSET) !== crc32(bytes, LENGTH_OFFSET, bytes.length))
    return { problem: 'checksum mismatch' }
  const end = BODY_OFFSET + bytes.readUInt32LE(LENGTH_OFFSET)
  const metadata = JSON.parse(bytes.toString('utf8', BODY_OFFSET, end)) as SnapshotMetadata
  return { metadata, state: bytes.subarray(end), bytes: bytes.length }
}

export async function readSnapshot(fs: FileSystem, path: string, maxBytes = Infinity): Promise<ReadResult> {
  return withClosing(await fs.open(path, 'read'), async file => {
    const size = await file.size()
    if (size > maxBytes) return { problem: `larger than ${maxBytes} bytes` }
    return decodeSnapshot(await readWhole(file, size))
  })
}

/** Writes the snapshot atomically and durably. Returns the file size. */
export async function writeSnapshot(
  fs: FileSystem,
  path: string,
  metadata: SnapshotMetadata,
  state: Uint8Array,
): Promise<number> {
  const head = encodeHead(metadata, state)
  const file = await createTempFile(fs, `${path}.tmp`)
  try {
    await writeAndClose(file, head, state)
    const syncName = prepareDirectorySync(fs, dirname(path))
    await renameFile(fs, file.path, path)
    await syncName()
  } catch (error) {
    // It may have taken the last free bytes of the log's disk.
    await removeFile(fs, file.path).catch(() => undefined)
    throw error
  }
  return head.length + state.length
}
