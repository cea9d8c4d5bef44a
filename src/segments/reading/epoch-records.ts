import { allocateMemory, type Window } from '../../codec/bytes/memory.js'
import type { Epoch, Format } from '../../codec/record/format.js'
import type { File, FileSystem } from '../../common/backend/file-system.js'
import { REPAIR_ADVICE } from '../../common/corruption.js'
import { WalError } from '../../common/errors.js'
import { isMissing } from '../../file-system/errno.js'
import { readFullySync, withClosingSync } from '../../file-system/transfer.js'
import { pushAll } from '../../util/arrays.js'
import type { Segment, SegmentEnd } from '../model/segment.js'
import { openSegmentSync } from './open-segment.js'

/** Read size. After many short epochs, one read covers many records. */
const EPOCH_WINDOW_BYTES = 64 << 10
/** Upper bound on the size of an epoch record. */
const RECORD_BYTES = 1024
/** Windows must start at a multiple of this, although NDJSON records can start at any offset. */
const ALIGNMENT = 8

interface SegmentRef extends Pick<Segment, 'path' | 'header'> {
  readonly end: Pick<SegmentEnd, 'offset' | 'epochOffset'>
}

/**
 * Collects the epochs in segment headers and epoch records, with blocking reads. The records of a segment form a
 * backward linked list. Deleted segments are skipped. Throws WAL_CORRUPT for an invalid record.
 */
export function readEpochs(fs: FileSystem, format: Format, segments: readonly SegmentRef[]): Epoch[] {
  const epochs: Epoch[] = []
  for (const segment of segments) {
    const { epoch, epochBefore } = segment.header
    if (epochBefore !== undefined) epochs.push(epochBefore)
    epochs.push(epoch)
    if (segment.end.epochOffset !== 0) pushAll(epochs, readEpochRecords(fs, format, segment))
  }
  return epochs
}

function readEpochRecords(fs: FileSystem, format: Format, segment: SegmentRef): Epoch[] {
  let file: File
  try {
    file = openSegmentSync(fs, segment.path, segment.end.offset)
  } catch (error) {
    if (isMissing(error)) return []
    throw error
  }
  return withClosingSync(file, () => followEpochLinks(file, format, segment))
}

function followEpochLinks(file: File, format: Format, { header, path, end }: SegmentRef): Epoch[] {
  const epochs: Epoch[] = []
  const binding = format.bind(header)
  const memory = allocateMemory(EPOCH_WINDOW_BYTES + RECORD_BYTES + ALIGNMENT)
  let window: Window = { ...memory, start: Infinity, length: 0 }
  for (let offset = end.epochOffset; offset !== 0; ) {
    if (offset < window.start) {
      const start = Math.max(0, offset - EPOCH_WINDOW_BYTES)
      const from = start - (start % ALIGNMENT)
      const length = readFullySync(file, memory.bytes, Math.min(offset + RECORD_BYTES, end.offset) - from, from)
      window = { ...memory, start: from, length }
    }
    const record = format.readEpoch(window, offset - window.start, binding)
    if (record === undefined || record.previous >= offset) throw corruptRecordError(path, offset)
    epochs.push(record.epoch)
    offset = record.previous
  }
  return epochs
}

function corruptRecordError(path: string, offset: number): WalError {
  const message = `The epoch record at offset ${offset} of ${path} is corrupt, so positions cannot be validated. ${REPAIR_ADVICE}`
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', segment: path, offset })
}
