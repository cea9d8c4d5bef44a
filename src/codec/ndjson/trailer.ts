import { crc32 } from '../bytes/crc32.js'
import type { Window } from '../bytes/memory.js'
import { indexSeed } from '../bytes/u64.js'

/* The end of a commit's last line; ndjson.ts draws it. */

const COMMIT =
  /^,"commit":\{"first":(\d+),"count":(\d+),"bytes":(\d+),"provenEnd":(\d+),"previous":(\d+),"crc":(\d+),"seal":(\d+)\}\}$/
export const COMMIT_START = Buffer.from(',"commit":{"first":')
export const COMMIT_MAX_BYTES = 256
const BRACE = 0x7d

/** The closing part of a commit: what it says, and where in the window it begins. */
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

/** The seal at the end of the line [at, end), if it has one. */
export function findTrailer(bytes: Buffer, at: number, end: number): CommitTrailer | undefined {
  if (bytes[end - 1] !== BRACE || bytes[end - 2] !== BRACE || !isDigit(bytes[end - 3])) return undefined
  // No further back than a seal is long: behind the last one there may be a megabyte without any.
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
  const [first, count, length, provenEnd, previous, crc, seal] = match.slice(1).map(Number) as [
    number,
    number,
    number,
    number,
    number,
    number,
    number,
  ]
  return { position, first, count, bytes: length, provenEnd, previous, crc, seal }
}

/** Whether a seal belongs to this place of this segment. When it was written nothing behind its commit's start was there yet. */
export function isSealed({ bytes, start }: Window, seal: CommitTrailer, binding: number): boolean {
  const offset = start + seal.position - seal.bytes
  if (offset < 0 || seal.provenEnd > offset) return false
  const textEnd = bytes.indexOf(',"seal":', seal.position, 'latin1')
  return crc32(bytes, seal.position, textEnd, indexSeed(offset, binding)) === seal.seal
}
