import type { ProducerState, ProducerStates } from '../../common/keys.js'
import { crc32OfAll } from '../bytes/crc32.js'
import type { SegmentHeader } from '../record/format.js'
import { producerFromJson, producerToJson } from '../record/producer-state.js'
import { SEGMENT_HEADER_BYTES } from './segment-header.js'

/*
 * A producer snapshot is the state of all producers before a segment's first entry. It is one line of JSON between the
 * header, which holds its length and CRC, and the first commit:
 *
 *   {"producers":[{"id":"pg","sequence":"123"},{"id":"import","sequence":"9","checksum":456}]}
 *
 * Kafka keeps the same data in .snapshot files. Inside the segment, it is part of every backup and archive.
 *
 * If corruption kept the writer from reading the state, the line is {"producers":null}. Later segments repeat it. An
 * empty list would make the log accept every duplicate.
 */

/** The producers before a segment's first entry. */
export type ProducerSnapshot = ProducerStates | 'lost'

const LOST_LINE = '{"producers":null}\n'

export function isLostSnapshot(bytes: Buffer): boolean {
  return bytes.toString('latin1', 0, LOST_LINE.length) === LOST_LINE
}

export function encodeProducers(states: ProducerStates): Buffer {
  return Buffer.from(`${JSON.stringify({ producers: Array.from(states.values(), producerToJson) })}\n`)
}

/** Ignores padding after the line. Returns undefined if the line is malformed. */
export function decodeProducers(bytes: Buffer): Map<string, ProducerState> | undefined {
  try {
    const { producers } = JSON.parse(bytes.toString('utf8', 0, bytes.indexOf('\n'))) as { producers: unknown[] }
    return new Map(producers.map(producerFromJson).map(state => [state.id, state]))
  } catch {
    return undefined // The caller reports the snapshot as corrupt.
  }
}

/** Returns the header to write and the bytes that follow it. `states` is undefined if the log never had a producer. */
export function withProducerSnapshot(
  header: SegmentHeader,
  states: ProducerSnapshot | undefined,
): { header: SegmentHeader; snapshot: Buffer } {
  if (states === undefined) return { header: { ...header, producers: undefined }, snapshot: Buffer.alloc(0) }
  const line = states === 'lost' ? Buffer.from(LOST_LINE) : encodeProducers(states)
  // The first commit of a binary segment starts at a block boundary, so writing it never rewrites the snapshot.
  const alignment = header.format === 'binary' ? SEGMENT_HEADER_BYTES : 1
  const snapshot = Buffer.concat([line], Math.ceil(line.length / alignment) * alignment)
  return { header: { ...header, producers: { bytes: snapshot.length, crc: crc32OfAll(snapshot) } }, snapshot }
}
