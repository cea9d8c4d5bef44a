import { crc32 } from '../bytes/crc32.js'
import { type EntryPositions, type Memory, POSITION_MASK } from '../bytes/memory.js'
import { HEADS_AT, kernel } from '../bytes/wasm.js'
import { FLAG_IN_TRANSACTION } from '../record/format.js'
import { ENTRY_HEADER_BYTES, TRANSACTION_ID_BYTES } from './entry.js'

/**
 * CRC of the first 8 bytes (checksum and length) of the entries at the positions, by the kernel. Its own walk over them does without
 * positions; but entries that were laid out a while ago have left the cache, and it can fetch each only once the one before is there.
 */
export function bodyCrcAt({ words }: Memory, { slots, count }: EntryPositions): number {
  const { heads, crc } = kernel!
  let bodyCrc = 0
  for (let from = 0; from < count; ) {
    const to = Math.min(count, from + heads.length / 2)
    for (let i = from, at = 0; i < to; i++) {
      const word = (slots[i]! & POSITION_MASK) >> 2
      heads[at++] = words[word]!
      heads[at++] = words[word + 1]!
    }
    bodyCrc = crc(HEADS_AT, 8 * (to - from), bodyCrc)
    from = to
  }
  return bodyCrc
}

/** As `bodyCrcAt`, of entries one behind the other, without the kernel. */
export function bodyCrcByWalking(memory: Memory, from: number, end: number): number {
  const { bytes } = memory
  let crc = 0
  for (let position = from; position < end; ) {
    crc = crc32(bytes, position, position + 8, crc)
    position = (dataEndAt(memory, position) + 7) & ~7
  }
  return crc
}

/** Where the data end of an entry that was laid out here. */
export function dataEndAt({ words }: Memory, position: number): number {
  const word = position >> 2
  const extra = (words[word + 2]! & FLAG_IN_TRANSACTION) === 0 ? 0 : TRANSACTION_ID_BYTES
  return position + ENTRY_HEADER_BYTES + extra + words[word + 1]!
}
