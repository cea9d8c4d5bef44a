import { dirname } from 'node:path'
import { crc32 } from '../codec/bytes/crc32.js'
import { createTempFile } from '../file-system/temp-file.js'
import { readFully, writeFully } from '../file-system/transfer.js'
import type { File, FileSystem } from '../file-system/types.js'

/*
 * A snapshot. Little endian.
 *
 *   0          8             12          16               20
 *   | WALRUSSN | version u32 | CRC-32 of what follows u32 | length of the description u32 | description, JSON | state |
 */
const MAGIC = Buffer.from('WALRUSSN')
const VERSION = 1
const CRC_OFFSET = 12
const LENGTH_OFFSET = 16
const BODY_OFFSET = 20

/** What a snapshot says of itself. */
export interface Description {
  /** Where the state lies in the log's history. */
  position: string
  /** Name of the encoding of the state. */
  encoding: string
  /** Milliseconds since the Unix epoch. */
  savedAt: number
}

/** Name of the snapshot behind the entry `index`. */
export function snapshotName(index: number, savedAt: number): string {
  return `${String(index).padStart(16, '0')}-${String(Math.trunc(savedAt)).padStart(14, '0')}.snapshot`
}

/** Of a file under such a name: its index. Undefined for any other name. */
export function indexInName(name: string): number | undefined {
  const match = /^(\d{16})-\d{14}\.snapshot$/.exec(name)
  return match === null ? undefined : Number(match[1])
}

/** Whether that is what a crash leaves of a snapshot that was being written. */
export function isUnfinished(name: string): boolean {
  const [temporary] = /(~\d+)?\.tmp$/.exec(name) ?? []
  return temporary !== undefined && indexInName(name.slice(0, -temporary.length)) !== undefined
}

function encode(description: Description, state: Uint8Array): Buffer {
  const text = Buffer.from(JSON.stringify(description))
  const bytes = Buffer.alloc(BODY_OFFSET + text.length + state.length)
  MAGIC.copy(bytes)
  bytes.writeUInt32LE(VERSION, MAGIC.length)
  bytes.writeUInt32LE(text.length, LENGTH_OFFSET)
  text.copy(bytes, BODY_OFFSET)
  bytes.set(state, BODY_OFFSET + text.length)
  bytes.writeUInt32LE(crc32(bytes, LENGTH_OFFSET, bytes.length), CRC_OFFSET)
  return bytes
}

/** What is wrong with the bytes in place of what they hold: damage is never an exception. */
export type Read = { description: Description; state: Buffer } | { problem: string }

function decode(bytes: Buffer): Read {
  if (bytes.length < BODY_OFFSET || !bytes.subarray(0, MAGIC.length).equals(MAGIC))
    return { problem: 'it is no snapshot' }
  const version = bytes.readUInt32LE(MAGIC.length)
  if (version !== VERSION) return { problem: `it was written by a later version of walrus-wal (${version})` }
  if (bytes.readUInt32LE(CRC_OFFSET) !== crc32(bytes, LENGTH_OFFSET, bytes.length))
    return { problem: 'it does not match its checksum' }
  const end = BODY_OFFSET + bytes.readUInt32LE(LENGTH_OFFSET)
  const description = JSON.parse(bytes.toString('utf8', BODY_OFFSET, end)) as Description
  return { description, state: bytes.subarray(end) }
}

/** Reads a snapshot whole. */
export async function readSnapshot(fs: FileSystem, path: string): Promise<Read> {
  const file = await fs.open(path, 'read')
  try {
    const bytes = Buffer.allocUnsafeSlow(await file.size())
    return decode(bytes.subarray(0, await readFully(file, bytes, bytes.length, 0)))
  } finally {
    await file.close()
  }
}

/** The snapshot is on stable storage under its name once this resolves; before that nothing is. Returns its size. */
export async function writeSnapshot(
  fs: FileSystem,
  path: string,
  description: Description,
  state: Uint8Array,
): Promise<number> {
  const bytes = encode(description, state)
  const file = await createTempFile(fs, `${path}.tmp`)
  await writeAndSync(file, bytes)
  await fs.rename(file.path, path)
  await fs.syncDirectory(dirname(path))
  return bytes.length
}

async function writeAndSync(file: File, bytes: Uint8Array): Promise<void> {
  try {
    await writeFully(file, bytes, 0)
    await file.sync()
  } finally {
    await file.close()
  }
}
