import { crc32 } from '../bytes/crc32.js'
import type { Window } from '../bytes/memory.js'
import { indexSeed } from '../bytes/u64.js'

/* The trailer in the last line of a commit. See ndjson.ts for the layout. */

const COMMIT =
  /^,"commit":\{"first":(\d+),"count":(\d+),"bytes":(\d+),"provenEnd":(\d+),"previous":(\d+),"crc":(\d+),"seal":(\d+)\}\}$/
export const COMMIT_START = Buffer.from(',"commit":{"first":')
export const COMMIT_MAX_BYTES = 256
const BRACE = 0x7d

/** The fields of a trailer and its position in the window. */
export interface CommitTrailer {
  position: number
  first: number
  count: number
  bytes: number
  provenEnd: number
  previous: number
  crc: number
  seal: number
}

/** Returns the trailer of the line at [at, end), if it has one. */
export function findTrailer(bytes: Buffer, at: number, end: number): CommitTrailer | undefined {
  if (bytes[end - 1] !== BRACE || bytes[end - 2] !== BRACE || !isDigit(bytes[end - 3])) return undefined
  // Bound the backward search, because a line can be megabytes long.
  const from = Math.max(at, end - COMMIT_MAX_BYTES)
  const position = bytes.subarray(from, end).lastIndexOf(COMMIT_START)
  return position < 0 ? undefined : parseTrailer({ bytes }, from + position, end)
}

function isDigit(byte: number | undefined): boolean {
  return byte !== undefined && byte >= 0x30 && byte <= 0x39
}

export function parseTrailer({ bytes }: { bytes: Buffer }, position: number, end: number): CommitTrailer | undefined {
  const match = COMMIT.exec(bytes.toString('latin1', position, Math.min(end, position + COMMIT_MAX_BYTES)))
  if (match === null) return undefined
  const [first = 0, count = 0, length = 0, provenEnd = 0, previous = 0, crc = 0, seal = 0] = match.slice(1).map(Number)
  return { position, first, count, bytes: length, provenEnd, previous, crc, seal }
}

/** Whether the trailer was written for this offset of this segment, and claims no synced bytes past that offset. */
export function isValidTrailer({ bytes, start }: Window, trailer: CommitTrailer, binding: number): boolean {
  const offset = start + trailer.position - trailer.bytes
  if (offset < 0 || trailer.provenEnd > offset) return false
  const textEnd = bytes.indexOf(',"seal":', trailer.position, 'latin1')
  return crc32(bytes, trailer.position, textEnd, indexSeed(offset, binding)) === trailer.seal
}
