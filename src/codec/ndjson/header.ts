import { parseJson } from '../../util/shape.js'
import { crc32 } from '../bytes/crc32.js'
import { hasSafeNumbers } from '../metadata/segment-header.js'
import { type HeaderOutcome, LATEST_VERSION, type SegmentHeader } from '../record/format.js'

/** Every header field has a bounded length, so the line fits in this size. */
export const NDJSON_HEADER_MAX_BYTES = 4096
const KIND = 'walrus-segment'
/** The published end and last index are padded to this width, because they are filled in after the content. */
const NUMBER_WIDTH = 16

/**
 * Serializes line 1 of an NDJSON segment. `kind`, `version`, `compatible` and `incompatible` come first in every
 * version. `crc` comes last and covers the bytes before `,"crc":`.
 */
export function encodeNdjsonHeader(header: SegmentHeader): Buffer {
  const { version, publishedEnd, publishedLastIndex, producers, hasKeys, ...rest } = header
  const fixed = {
    kind: KIND,
    version,
    compatible: 0,
    incompatible: 0,
    ...storable(rest),
    producers,
    hasKeys,
  }
  const published = `,"publishedEnd":${padNumber(publishedEnd)},"publishedLastIndex":${padNumber(publishedLastIndex)}`
  const body = `${JSON.stringify(fixed).slice(0, -1)}${published}`
  const bytes = Buffer.from(body, 'utf8')
  return Buffer.concat([bytes, Buffer.from(`,"crc":${String(crc32(bytes, 0, bytes.length)).padEnd(10)}}\n`)])
}

/** JSON has no infinities, so the timestamp range of an empty predecessor is stored as null. */
function storable(header: Omit<SegmentHeader, 'version' | 'publishedEnd' | 'publishedLastIndex'>) {
  if (header.predecessor === undefined) return header
  const { epochOffset, ...stored } = header.predecessor
  const isEmpty = stored.minTimestamp > stored.maxTimestamp
  const times = isEmpty ? { minTimestamp: null, maxTimestamp: null } : {}
  return { ...header, predecessor: { ...stored, ...times, epochOffset } }
}

function padNumber(n: number): string {
  return String(n).padEnd(NUMBER_WIDTH)
}

const TRAILER = /,"crc":(\d{1,10}) *\}$/

export function decodeNdjsonHeader(bytes: Buffer): HeaderOutcome {
  const end = bytes.indexOf(10)
  if (end < 0) return { kind: 'corrupt' }
  const line = bytes.subarray(0, end)
  const trailer = TRAILER.exec(line.toString('latin1'))
  if (trailer === null || crc32(line, 0, trailer.index) !== Number(trailer[1])) return { kind: 'corrupt' }
  const parsed = parseJson(line) as Parsed | undefined
  if (parsed === undefined || parsed.kind !== KIND) return { kind: 'corrupt' }
  if (parsed.version !== LATEST_VERSION || parsed.incompatible !== 0)
    return { kind: 'unsupported', version: parsed.version }
  if (!hasFields(parsed)) return { kind: 'corrupt' }
  return { kind: 'ok', header: toHeader(parsed), contentStart: end + 1 + (parsed.producers?.bytes ?? 0) }
}

type Parsed = SegmentHeader & { kind: string; incompatible: number }

/** Validates the presence, type and range of the fields. */
function hasFields(parsed: Parsed): boolean {
  const { logId, salt, encoding, epoch, format, begins } = parsed
  const hasTexts = [logId, salt, encoding, epoch?.id].every(value => typeof value === 'string')
  return hasTexts && format === 'ndjson' && typeof begins === 'boolean' && hasSafeNumbers(parsed)
}

function toHeader(parsed: Parsed): SegmentHeader {
  const { predecessor } = parsed
  return {
    version: parsed.version,
    logId: parsed.logId,
    id: parsed.id,
    firstIndex: parsed.firstIndex,
    epoch: parsed.epoch,
    // Property order matches a new header, so that a decoded header serializes to the same line.
    epochBefore: parsed.epochBefore,
    format: parsed.format,
    encoding: parsed.encoding,
    maxEntryBytes: parsed.maxEntryBytes,
    maxBatchBytes: parsed.maxBatchBytes,
    salt: parsed.salt,
    createdAt: parsed.createdAt,
    begins: parsed.begins,
    gap: parsed.gap,
    publishedEnd: parsed.publishedEnd,
    publishedLastIndex: parsed.publishedLastIndex,
    predecessor: predecessor && {
      ...predecessor,
      minTimestamp: predecessor.minTimestamp ?? Infinity,
      maxTimestamp: predecessor.maxTimestamp ?? -Infinity,
    },
    isContinuation: parsed.isContinuation,
    producers: parsed.producers,
    hasKeys: parsed.hasKeys,
  }
}
