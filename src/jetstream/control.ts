import { randomBytes } from 'node:crypto'
import type { LogEpoch } from '../core/backend.js'
import { FRAME_HEADER_BYTES, type Frame, FrameWriter, KIND_CONTROL, type LogEnd } from './frame.js'

/**
 * The equivalent of a file log's manifest. Every open, truncation and close appends a complete copy to the stream, so
 * the latest one and the last frame describe the log.
 */
export interface ControlRecord {
  /** Incremented by each record. */
  readonly revision: number
  readonly logId: string
  readonly encoding: string
  readonly firstIndex: number
  /** Messages before this sequence contain no live entries and can be purged. */
  readonly firstSeq: number
  /** The offset of the message at `firstSeq`. */
  readonly firstOffset: number
  readonly end: LogEnd
  /**
   * JetStream cannot remove a suffix of a stream, so tail truncations are logical: in messages before `seq`, the
   * entries from `nextIndex` are dead. Both fields increase along the array.
   */
  readonly truncations: readonly { readonly seq: number; readonly nextIndex: number }[]
  readonly resetCount: number
  readonly epochs: readonly LogEpoch[]
  /** The record is padded to reach this sequence, which no pipelined write expects. See StreamStore. */
  readonly fenceSeq: number
  readonly writer: { readonly id: string; readonly description: string; readonly maxInFlight: number }
  /** Absent until the log first uses a key or a producer, so that other logs are never scanned. */
  readonly producers?: ProducerHistory | undefined
  /** Whether the writer shut down cleanly. */
  readonly isClosed: boolean
}

/** The producer state that cannot be recovered from the retained entries. States are results of producerToJson(). */
export interface ProducerHistory {
  /** The producers before the first entry. */
  readonly base: readonly object[]
  /** Changes by deleteProducer() and copyWal(), each effective after entry `index`. */
  readonly edits: readonly { revision: number; index: number; deleted: string[]; changed: object[] }[]
}

export const NO_PRODUCERS: ProducerHistory = { base: [], edits: [] }

/** The writer's notification that the log has changed. */
export interface Announcement {
  writerId: string
  revision: number
  lastSeq: number
  nextIndex: number
}

/**
 * Bounds the size of a record. Older epochs are merged into one with MERGED_COUNTER, which gives their entries stable
 * positions. A position from before its epoch was merged can no longer be validated and is reported as lost.
 */
const MAX_EPOCHS = 1000
const MERGED_COUNTER = 0

export function randomId(): string {
  return randomBytes(8).toString('hex')
}

/** Adds an epoch and drops those that have no entries left. */
export function startEpoch(epochs: readonly LogEpoch[], startIndex: number): readonly LogEpoch[] {
  const counter = (epochs.at(-1)?.counter ?? 0) + 1
  // The first epoch also identifies the position before the first entry, so it stays even if it is empty.
  const kept = epochs.filter(
    (epoch, i) => epoch.startIndex < startIndex || (i === 0 && epoch.startIndex === startIndex),
  )
  const all = [...kept, { counter, id: randomId(), startIndex }]
  if (all.length <= MAX_EPOCHS) return all
  const oldest = all[0]!
  const merged = oldest.counter === MERGED_COUNTER ? oldest : { ...oldest, counter: MERGED_COUNTER, id: randomId() }
  return [merged, ...all.slice(1 - MAX_EPOCHS)]
}

/** The last index up to which two histories are known to agree. They diverge after a tail truncation or a restore. */
export function lastCommonIndex(known: readonly LogEpoch[], current: readonly LogEpoch[]): number {
  const currentIds = current.map(({ id }) => id)
  const shared = known.findLastIndex(({ id }) => currentIds.includes(id))
  if (shared < 0) return current[0]!.startIndex - 1
  const successors = [known[shared + 1], current[currentIds.indexOf(known[shared]!.id) + 1]]
  return Math.min(...successors.map(epoch => epoch?.startIndex ?? Infinity)) - 1
}

/** Drops the history that is no longer needed for the entries from `firstIndex` and the position before them. */
export function pruneHistory(record: ControlRecord): ControlRecord {
  const firstEpoch = record.epochs.findLastIndex(({ startIndex }) => startIndex < record.firstIndex)
  const truncations = record.truncations.filter(({ seq }) => seq > record.firstSeq)
  return { ...record, truncations, epochs: record.epochs.slice(Math.max(0, firstEpoch)) }
}

/** Marks everything after `record.end` in the messages before `seq` as dead. */
export function addTruncation(record: ControlRecord, seq: number): ControlRecord {
  const { nextIndex } = record.end
  const earlier = record.truncations.filter(truncation => truncation.nextIndex < nextIndex)
  return { ...record, truncations: [...earlier, { seq, nextIndex }] }
}

/** The first dead index in the message `seq`, or Infinity. */
function firstDeadIndex({ truncations }: ControlRecord, seq: number): number {
  return truncations.find(truncation => truncation.seq > seq)?.nextIndex ?? Infinity
}

/** Returns the frame without its dead entries, or undefined if it has no live ones. */
export function liveEntries(record: ControlRecord, frame: Frame): Frame | undefined {
  const lastIndex = Math.min(frame.lastIndex, firstDeadIndex(record, frame.seq) - 1)
  if (frame.seq < record.firstSeq || lastIndex < Math.max(frame.firstIndex, record.firstIndex)) return undefined
  // After a stream restore, the same sequence can hold a frame of another history.
  const epoch = record.epochs.findLast(({ startIndex }) => startIndex <= lastIndex)
  const isUnknown = epoch === undefined || epoch.counter === MERGED_COUNTER
  return isUnknown || epoch.id === frame.epochId ? frame.upTo(lastIndex) : undefined
}

/** Splits a record into messages of at most `messageBytes`. Empty messages are prepended to reach `minMessages`. */
export function encodeControl(
  record: ControlRecord,
  { messageBytes, minMessages, previousSeq }: { messageBytes: number; minMessages: number; previousSeq: number },
): Buffer[] {
  const json = Buffer.from(JSON.stringify(record))
  const partBytes = messageBytes - FRAME_HEADER_BYTES
  const count = Math.ceil(json.length / partBytes)
  const padding = Math.max(0, minMessages - count)
  const header = { kind: KIND_CONTROL, epochId: record.writer.id, firstIndex: previousSeq, count }
  return Array.from({ length: padding + count }, (_, part) => {
    const writer = new FrameWriter(FRAME_HEADER_BYTES, 0)
    if (part >= padding) writer.addBytes(json.subarray((part - padding) * partBytes, (part - padding + 1) * partBytes))
    return writer.seal({ ...header, ...record.end, part, hasMore: part < padding + count - 1 })
  })
}

/** Returns undefined for any other message. */
export function parseAnnouncement(data: Uint8Array): Announcement | undefined {
  try {
    const parsed: Announcement = JSON.parse(Buffer.from(data).toString())
    return [parsed.revision, parsed.lastSeq, parsed.nextIndex].every(Number.isSafeInteger) ? parsed : undefined
  } catch {
    return undefined
  }
}
