import { MAX_KEY_BYTES, type ProducerChange } from '../../common/keys.js'
import { crc32 } from '../bytes/crc32.js'
import { allocateMemory, type EntryPositions, type Memory, POSITION_MASK, type Window } from '../bytes/memory.js'
import { indexSeed, readU64, writeU64 } from '../bytes/u64.js'
import { HEADS_AT, wasmCodec } from '../bytes/wasm.js'
import { getEpoch, putEpoch } from '../metadata/segment-header.js'
import type { CommitFraming, CommitProbe, EpochRecord, RecordFraming } from '../record/format.js'
import { producerBytes, readProducer, writeProducer } from '../record/producer-state.js'
import { payloadEndAt } from './entry.js'

/* Commit headers, epoch records and producer records of the binary format. See binary.ts for the layout. */

const COMMIT_MAGIC = 0x4d434c57
export const COMMIT_HEADER_BYTES = 4 + 4 + 4 + 4 + 8 + 8 + 8 + 4 + 4
export const COMMIT_FLAG_EPOCH = 1
export const COMMIT_FLAG_PRODUCER = 2
const EPOCH_BODY_BYTES = 8 + 8 + 8 + 8
export const EPOCH_RECORD_BYTES = COMMIT_HEADER_BYTES + EPOCH_BODY_BYTES
/** Bounds the size of any commit without entries. */
export const RECORD_MAX_BYTES = COMMIT_HEADER_BYTES + 24 + MAX_KEY_BYTES

/** Writes the header of the commit at [start, end) and returns its CRC. */
export function writeCommitHeader(
  { bytes, words }: Memory,
  { start, end }: { start: number; end: number },
  framing: CommitFraming,
  body: { crc: number; flags: number },
): number {
  const word = start >> 2
  const bodyStart = start + COMMIT_HEADER_BYTES
  words[word] = COMMIT_MAGIC
  words[word + 2] = body.crc
  words[word + 3] = framing.count
  writeU64(words, word + 4, end - bodyStart)
  writeU64(words, word + 6, framing.firstIndex)
  writeU64(words, word + 8, framing.provenEnd)
  words[word + 10] = framing.previousCrc
  words[word + 11] = body.flags
  const crc = crc32(bytes, start + 8, bodyStart, indexSeed(framing.offset, framing.binding))
  words[word + 1] = crc
  return crc
}

export function probeCommit(window: Window, position: number, binding: number): CommitProbe | undefined {
  const { bytes, words } = window
  const word = position >> 2
  if (words[word] !== COMMIT_MAGIC || position + COMMIT_HEADER_BYTES > window.length) return undefined
  const seed = indexSeed(window.start + position, binding)
  const crc = words[word + 1]! >>> 0
  if (crc32(bytes, position + 8, position + COMMIT_HEADER_BYTES, seed) !== crc) return undefined
  const offset = window.start + position
  const provenEnd = readU64(words, word + 8)
  // A valid commit cannot claim that bytes past its own offset were already synced.
  if (provenEnd > offset) return undefined
  const previousCrc = words[word + 10]! >>> 0
  return { offset, firstIndex: readU64(words, word + 6), count: words[word + 3]! >>> 0, provenEnd, crc, previousCrc }
}

export function encodeEpoch({ epoch, previous }: EpochRecord, framing: RecordFraming): { bytes: Buffer; crc: number } {
  const memory = allocateMemory(EPOCH_RECORD_BYTES)
  putEpoch(memory.bytes, COMMIT_HEADER_BYTES, epoch)
  writeU64(memory.words, (COMMIT_HEADER_BYTES >> 2) + 6, previous)
  return frameRecord(memory, { ...framing, firstIndex: epoch.startIndex, count: 0 }, COMMIT_FLAG_EPOCH)
}

export function encodeProducerRecord(change: ProducerChange, firstIndex: number, framing: RecordFraming) {
  const memory = allocateMemory(COMMIT_HEADER_BYTES + producerBytes(change))
  writeProducer(memory.bytes.fill(0), COMMIT_HEADER_BYTES, change)
  return frameRecord(memory, { ...framing, firstIndex, count: 0 }, COMMIT_FLAG_PRODUCER)
}

function frameRecord(memory: Memory, framing: CommitFraming, flags: number): { bytes: Buffer; crc: number } {
  const { bytes } = memory
  const body = { crc: crc32(bytes, COMMIT_HEADER_BYTES, bytes.length), flags }
  return { bytes, crc: writeCommitHeader(memory, { start: 0, end: bytes.length }, framing, body) }
}

/** Verifies and decodes the body of the producer record at [position, end), whose header is already verified. */
export function readProducerRecord(
  { bytes, words }: Window,
  position: number,
  end: number,
): ProducerChange | undefined {
  const body = position + COMMIT_HEADER_BYTES
  return crc32(bytes, body, end) === words[(position >> 2) + 2]! >>> 0 ? readProducer(bytes, body, end) : undefined
}

export function readEpoch(window: Window, position: number, binding: number): EpochRecord | undefined {
  const { bytes, words } = window
  const word = position >> 2
  const body = position + COMMIT_HEADER_BYTES
  const end = position + EPOCH_RECORD_BYTES
  const frame = probeCommit(window, position, binding)
  if (frame === undefined || end > window.length || words[word + 11] !== COMMIT_FLAG_EPOCH) return undefined
  const isRecord = frame.count === 0 && readU64(words, word + 4) === EPOCH_BODY_BYTES
  if (!isRecord || crc32(bytes, body, end) !== words[word + 2]! >>> 0) return undefined
  const epoch = getEpoch(bytes, body)
  const previous = readU64(words, (body >> 2) + 6)
  const isSafe = [epoch.counter, epoch.startIndex, previous].every(Number.isSafeInteger)
  return isSafe && epoch.startIndex === frame.firstIndex ? { epoch, previous } : undefined
}

/** Skips the commit headers and the commits without entries at `position`. */
export function skipFrames(window: Window, position: number, binding: number): number {
  let at = position
  for (;;) {
    const frame = probeCommit(window, at, binding)
    if (frame === undefined) return at
    at += COMMIT_HEADER_BYTES + (frame.count === 0 ? readU64(window.words, (at >> 2) + 4) : 0)
  }
}

/**
 * Computes the body CRC, over the checksum and length of each entry, from known positions. This beats following the
 * length fields once the entries have left the CPU cache, because the loads do not depend on each other.
 */
export function bodyCrcAt({ words }: Memory, { slots, count }: EntryPositions): number {
  const { heads, crc } = wasmCodec!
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

/** JavaScript fallback for `bodyCrcAt` that follows the length fields. */
export function bodyCrcFromLengths(memory: Memory, from: number, end: number): number {
  const { bytes } = memory
  let crc = 0
  for (let position = from; position < end; ) {
    crc = crc32(bytes, position, position + 8, crc)
    position = (payloadEndAt(memory, position) + 7) & ~7
  }
  return crc
}
