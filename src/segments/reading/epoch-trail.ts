import { allocateMemory, type Window } from '../../codec/bytes/memory.js'
import type { Epoch, Format } from '../../codec/record/format.js'
import { WalError } from '../../core/errors.js'
import { isMissing } from '../../file-system/errno.js'
import { readFullySync } from '../../file-system/transfer.js'
import type { File, FileSystem } from '../../file-system/types.js'
import type { Segment, SegmentEnd } from '../model/segment.js'

/** So much is read at a time: the records of short openings lie close together. */
const TRAIL_BYTES = 64 << 10
/** More than any record takes. */
const RECORD_BYTES = 1024
/** The codec's views begin at multiples of this, and records of lines of text anywhere. */
const ALIGNMENT = 8

/** What of a segment leads to the epochs that it names. */
interface Trail extends Pick<Segment, 'path' | 'header'> {
  readonly end: Pick<SegmentEnd, 'offset' | 'epochOffset'>
}

/**
 * The epochs that segments name: in their headers, and in the records inside of them, each of which says where the one before it lies.
 * Blocking, and in a few reads: thousands of epochs may begin in one segment. Of a segment that was removed meanwhile nothing is told.
 * Throws WAL_CORRUPT where a record is not what it should be, and the errors of the file system.
 */
export function readEpochs(fs: FileSystem, format: Format, segments: readonly Trail[]): Epoch[] {
  const epochs: Epoch[] = []
  for (const segment of segments) {
    const { epoch, epochBefore } = segment.header
    if (epochBefore !== undefined) epochs.push(epochBefore)
    epochs.push(epoch)
    if (segment.end.epochOffset !== 0) epochs.push(...recordsOf(fs, format, segment))
  }
  return epochs
}

function recordsOf(fs: FileSystem, format: Format, segment: Trail): Epoch[] {
  let file: File
  try {
    file = fs.openSync(segment.path)
  } catch (error) {
    if (isMissing(error)) return []
    throw error
  }
  try {
    return followBack(file, format, segment)
  } finally {
    file.closeSync()
  }
}

function followBack(file: File, format: Format, { header, path, end }: Trail): Epoch[] {
  const epochs: Epoch[] = []
  const binding = format.bind(header)
  const memory = allocateMemory(TRAIL_BYTES + RECORD_BYTES + ALIGNMENT)
  let window: Window = { ...memory, start: Infinity, length: 0 }
  for (let offset = end.epochOffset; offset !== 0; ) {
    if (offset < window.start) {
      const start = Math.max(0, offset - TRAIL_BYTES)
      const from = start - (start % ALIGNMENT)
      const length = readFullySync(file, memory.bytes, Math.min(offset + RECORD_BYTES, end.offset) - from, from)
      window = { ...memory, start: from, length }
    }
    const record = format.readEpoch(window, offset - window.start, binding)
    if (record === undefined || record.previous >= offset) throw unreadable(path, offset)
    epochs.push(record.epoch)
    offset = record.previous
  }
  return epochs
}

function unreadable(path: string, offset: number): WalError {
  const message = `${path}: the record of an epoch at offset ${offset} cannot be read, so positions in the log's history cannot be checked. Restore the file, or see verifyWal and repairWal.`
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', segment: path, offset })
}
