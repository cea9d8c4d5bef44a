import { allocateMemory } from '../codec/bytes/memory.js'
import { FLAG_ENDS_BATCH, FLAG_IN_TRANSACTION, type Format } from '../codec/record/format.js'
import { attributeFlags, storedAttributes, storedPayload } from '../codec/record/stored-payload.js'
import type { File } from '../common/backend/file-system.js'
import type { CompleteEntry } from '../common/keys.js'
import { writeFully } from '../file-system/transfer.js'
import { endAfter } from '../segments/model/ends.js'
import type { SegmentEnd } from '../segments/model/segment.js'

/** A commit is written at `end`. Everything before it counts as durable, because the file is synced before use. */
export interface CommitLocation {
  file: File
  binding: number
  end: SegmentEnd
}

/** Consecutive entries and their batch boundaries. */
export interface CommitContent {
  entries: readonly CompleteEntry<Buffer>[]
  endsBatch: (slot: number) => boolean
}

/** Writes existing entries as one commit and returns the new segment end. Only their checksums change. */
export async function writeCommit(
  format: Format,
  { entries, endsBatch }: CommitContent,
  { file, binding, end }: CommitLocation,
): Promise<SegmentEnd> {
  let size = format.commitPrefixBytes + format.commitSuffixBytes
  const stored = entries.map((entry, slot) => {
    const attributes = storedAttributes(entry)
    const inTransaction = entry.transactionId === undefined ? 0 : FLAG_IN_TRANSACTION
    const flags = (endsBatch(slot) ? FLAG_ENDS_BATCH : 0) | inTransaction | attributeFlags(attributes)
    return { payload: storedPayload(entry.data, attributes), flags }
  })
  for (const { payload, flags } of stored) size += format.entryBytes(payload, flags)
  const memory = allocateMemory(size)
  let position = format.commitPrefixBytes
  let { minTimestamp, maxTimestamp, lastTerm } = end
  entries.forEach((entry, slot) => {
    const { index, term, timestamp, transactionId } = entry
    const { payload, flags } = stored[slot]!
    position = format.writeEntry(memory, position, { index, term, timestamp, flags, transactionId }, payload)
    minTimestamp = Math.min(minTimestamp, timestamp)
    maxTimestamp = Math.max(maxTimestamp, timestamp)
    lastTerm = term
  })
  const firstIndex = entries[0]!.index
  const { offset, commitCrc: previousCrc } = end
  const framing = { binding, offset, firstIndex, count: entries.length, provenEnd: offset, previousCrc }
  const framed = format.frameCommit(memory, 0, position, framing)
  await writeFully(file, memory.bytes.subarray(0, framed.end), offset)
  return endAfter(end, { firstIndex, count: entries.length, minTimestamp, maxTimestamp, lastTerm }, framed)
}
