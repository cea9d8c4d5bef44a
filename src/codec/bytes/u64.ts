import { putU32 } from './buffers.js'
import { crc32Before, crc32OfU32 } from './crc32.js'

const HIGH = 4294967296
/** A u64 whose low word is zero. */
const scratch = Buffer.alloc(8)

/** Writes a safe integer as a little-endian u64 at `word` (index of a 32-bit word). */
export function writeU64(words: Int32Array, word: number, value: number): void {
  words[word] = value
  words[word + 1] = value < HIGH ? 0 : Math.floor(value / HIGH)
}

/** Reads a little-endian u64. The result is inexact above 2^53, so check untrusted input with isSafeInteger. */
export function readU64(words: Int32Array, word: number): number {
  const low = words[word]! >>> 0
  const high = words[word + 1]!
  return high === 0 ? low : low + (high >>> 0) * HIGH
}

/** Continues the CRC `seed` over `value` as a little-endian u64. */
export function indexSeed(value: number, seed: number): number {
  return crc32OfU32(value < HIGH ? 0 : Math.floor(value / HIGH), crc32OfU32(value, seed))
}

/** Inverts `indexSeed`: the lowest value >= `least` that yields `result`. It is unique for each high word. */
export function invertIndexSeed(result: number, seed: number, least: number): number {
  const high = Math.floor(least / HIGH)
  const value = invertForHighWord(high, result, seed)
  return value < least ? invertForHighWord(high + 1, result, seed) : value
}

function invertForHighWord(high: number, result: number, seed: number): number {
  putU32(scratch, 4, high)
  // CRC is linear: feeding four bytes equals feeding zeros with those bytes XORed into the seed.
  return high * HIGH + ((crc32Before(scratch, 0, 8, result) ^ seed) >>> 0)
}

/** For metadata, which may be unaligned. A value above 2^53 is read as an unsafe integer, which callers reject. */
export function getU64(bytes: Buffer, at: number): number {
  return bytes.readUInt32LE(at) + bytes.readUInt32LE(at + 4) * HIGH
}

export function putU64(bytes: Buffer, at: number, value: number): void {
  bytes.writeBigUInt64LE(BigInt(value), at)
}
