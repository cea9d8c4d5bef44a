import { crc32 } from '../bytes/crc32.js'
import type { Memory } from '../bytes/memory.js'
import { ATTRIBUTE_FLAGS, FLAG_ERASED } from '../record/format.js'
import { attributeFlags, splitPayload, storedPayload, stubAttributes } from '../record/stored-payload.js'
import { payloadEndAt } from './entry.js'

const CHECKSUM_BYTES = 4
const NO_DATA = Buffer.alloc(0)

/**
 * Replaces the verified entry at `position` with a stub of the same length and checksum, so that all offsets and commit
 * CRCs stay valid. Returns false if it is a stub already, or has fewer than four bytes to erase.
 *
 * A CRC is linear, so four bytes at the end can cancel any change before them, for every seed. The checksum is never
 * recomputed: an entry that was corrupted in memory stays corrupt.
 */
export function eraseEntry(memory: Memory, position: number): boolean {
  if (isStub(memory, position)) return false
  const { bytes, words } = memory
  const word = position >> 2
  const flags = words[word + 2]!
  const end = payloadEndAt(memory, position)
  const start = end - words[word + 1]!
  const patchAt = end - CHECKSUM_BYTES
  // Malformed attributes make the entry unreadable, so there is nothing to keep.
  const kept = stubAttributes(splitPayload(bytes.subarray(start, end), flags) ?? {})
  const prefix = storedPayload(NO_DATA, kept)
  if (start + prefix.length > patchAt) return false
  const before = crc32(bytes, position + CHECKSUM_BYTES, patchAt) ^ bytes.readInt32LE(patchAt)
  words[word + 2] = (flags & ~ATTRIBUTE_FLAGS) | attributeFlags(kept)
  bytes.fill(0, start, patchAt).set(prefix, start)
  bytes.writeInt32LE(before ^ crc32(bytes, position + CHECKSUM_BYTES, patchAt), patchAt)
  return true
}

export function isStub({ words }: Memory, position: number): boolean {
  return (words[(position >> 2) + 2]! & FLAG_ERASED) !== 0
}
