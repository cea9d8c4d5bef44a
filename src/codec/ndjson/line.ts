import type { Entry } from '../../core/types.js'
import { type BufferLocation, BufferView } from '../bytes/buffers.js'
import type { Window } from '../bytes/memory.js'
import { ATTRIBUTE_FLAGS, type EntryFields, FLAG_ENDS_BATCH } from '../record/format.js'
import { type Attributes, storedPayload, tryUnpackAttributes } from '../record/stored-payload.js'
import { parseAttributes } from './attributes.js'
import { endOfDigits, integerAt, isAscii, textPayload } from './data.js'
import { findTrailer } from './trailer.js'

/* Parsing of entry lines. See ndjson.ts for the layout. */

export const ENTRY_PREFIX_MAX_BYTES = 256
const NEWLINE = 10
const BRACE = 0x7d

/** The fields of a line and the position of its data in the window. */
export interface Line {
  fields: EntryFields
  checksum: number
  attributes: Attributes | undefined
  key: 'data' | 'base64' | 'text'
  dataAt: number
  dataEnd: number
}

/** Parses the line at `position`, reading no further than `limit`. Returns undefined if it is not an entry. */
export function parseLine({ bytes }: Window, position: number, limit: number): Line | undefined {
  const found = bytes.indexOf(NEWLINE, position)
  return parseLineTo(bytes, position, found < 0 || found >= limit ? limit : found)
}

/** Like `parseLine`, for a line whose newline is at `end`. */
export function parseLineTo(bytes: Buffer, position: number, end: number): Line | undefined {
  if (end <= position || bytes[end - 1] !== BRACE) return undefined
  const head = parseLineMetadata(bytes, position, end)
  if (head === undefined) return undefined
  const { fields, checksum, attributes, key, end: dataAt } = head
  const dataEnd = findTrailer(bytes, dataAt, end)?.position ?? end - 1
  return { fields, checksum, attributes, key, dataAt, dataEnd }
}

/** Reconstructs the stored payload, which the checksum covers. Returns undefined if the line is malformed. */
export function linePayload({ bytes }: Window, line: Line): Buffer | undefined {
  const data = decodeLineData(bytes, line)
  return data === undefined || line.attributes === undefined ? data : storedPayload(data, line.attributes)
}

/** Decodes the data of a line, as a view if it is inline. Returns undefined if it is malformed. */
function decodeLineData(bytes: Buffer, { dataAt, dataEnd, key }: Line): Buffer | undefined {
  if (key === 'data') return bytes.subarray(dataAt, dataEnd)
  if (key === 'text') return textPayload(bytes, dataAt, dataEnd)
  const text = bytes.toString('latin1', dataAt + 1, dataEnd - 1)
  const payload = Buffer.from(text, 'base64')
  return payload.toString('base64') === text ? payload : undefined
}

/**
 * A plain line has only integer fields and unescaped data. Verification records its data span, so that decoding need
 * not parse it again: the offset of the data in the line (8 bits) and its length (24 bits). Other lines have span 0.
 */
const MAX_HEAD_BYTES = 255
const MAX_DATA_BYTES = 0xffffff
/** Below this, `readNumber` is exact. */
const LIMIT = 1e15

/** `dataBytes` is the decoded length of the data. */
export function dataSpan({ fields, key, dataAt, dataEnd }: Line, position: number, dataBytes: number): number {
  const { index, term, timestamp, flags } = fields
  const quote = key === 'text' ? 1 : 0
  const headBytes = dataAt + quote - position
  // Escapes add bytes, so equal lengths mean that there are none.
  const isPlain = flags <= FLAG_ENDS_BATCH && dataBytes === dataEnd - dataAt - 2 * quote && key !== 'base64'
  const isShort = index < LIMIT && term < LIMIT && timestamp < LIMIT && timestamp >= 0 && Number.isInteger(timestamp)
  if (!isPlain || !isShort || headBytes > MAX_HEAD_BYTES || dataBytes > MAX_DATA_BYTES) return 0
  return (headBytes << 24) | dataBytes
}

/** Decodes a verified plain line. */
export function plainEntry(
  bytes: Buffer,
  { buffer, byteOffset }: BufferLocation,
  { position, span, index }: { position: number; span: number; index: number },
): Entry<Buffer> {
  numberEnd = position
  readNumber(bytes, INDEX_BYTES)
  const term = readNumber(bytes, TERM_BYTES)
  const timestamp = readNumber(bytes, TIMESTAMP_BYTES)
  readNumber(bytes, FLAGS_BYTES)
  const checksum = readNumber(bytes, CHECKSUM_BYTES)
  const dataAt = byteOffset + position + (span >>> 24)
  return { index, term, timestamp, data: new BufferView(buffer, dataAt, span & MAX_DATA_BYTES), checksum }
}

const INDEX_BYTES = '{"index":'.length
const TERM_BYTES = ',"term":'.length
const TIMESTAMP_BYTES = ',"timestamp":'.length
const FLAGS_BYTES = ',"flags":'.length
const CHECKSUM_BYTES = ',"checksum":'.length
const COMMA = 0x2c
const ZERO = 0x30
/** Position of `readNumber`. */
let numberEnd = 0

/** Skips a key of `keyBytes` bytes and parses the digits up to the next comma. */
function readNumber(bytes: Buffer, keyBytes: number): number {
  let at = numberEnd + keyBytes
  let value = 0
  for (let byte = bytes[at]!; byte !== COMMA; byte = bytes[++at]!) value = value * 10 + byte - ZERO
  numberEnd = at
  return value
}

/** Returns undefined if the attributes are malformed. */
export function entryFrom({ fields, checksum }: Line, payload: Buffer): Entry<Buffer> | undefined {
  const { index, term, timestamp, transactionId, flags } = fields
  const entry: Entry<Buffer> = { index, term, timestamp, data: payload, checksum }
  if (transactionId !== undefined) entry.transactionId = transactionId
  return (flags & ATTRIBUTE_FLAGS) === 0 || tryUnpackAttributes(entry, flags) ? entry : undefined
}

/* The metadata fields at the start of a line. */

const TRANSACTION_ID = '"transactionId":"'
const ID_DIGITS = 16
const KEYS = ['data', 'base64', 'text'] as const
const QUOTED = KEYS.map(key => `"${key}":`)

export interface LineMetadata {
  fields: EntryFields
  checksum: number
  attributes: Attributes | undefined
  key: (typeof KEYS)[number]
  /** Position after the key and its colon. */
  end: number
}

/** Parser position, or -1 after a syntax error. Reused between calls. */
const reading = { at: 0 }

/** Parses the metadata fields of the line at [position, end). Returns undefined if they are malformed. */
export function parseLineMetadata(bytes: Buffer, position: number, end: number): LineMetadata | undefined {
  reading.at = position
  const index = integer(bytes, end, '{"index":')
  const term = integer(bytes, end, ',"term":')
  const timestamp = number(bytes, end, ',"timestamp":')
  const flags = integer(bytes, end, ',"flags":')
  if (!consume(bytes, ',')) return undefined
  const transactionId = parseTransactionId(bytes, end)
  const checksum = integer(bytes, end, '"checksum":')
  if (!consume(bytes, ',') || Number.isNaN(timestamp)) return undefined
  let attributes: Attributes | undefined
  if ((flags & ATTRIBUTE_FLAGS) !== 0) {
    const parsed = parseAttributes(bytes, reading.at, end, flags)
    if (parsed === undefined) return undefined
    attributes = parsed.attributes
    reading.at = parsed.end
  }
  for (let i = 0; i < KEYS.length; i++) {
    const { at } = reading
    if (!isAscii(bytes, at, QUOTED[i]!)) continue
    const valueAt = at + QUOTED[i]!.length
    if (valueAt > end) return undefined
    return {
      fields: { index, term, timestamp, flags, transactionId },
      checksum,
      attributes,
      key: KEYS[i]!,
      end: valueAt,
    }
  }
  return undefined
}

function consume(bytes: Buffer, text: string): boolean {
  if (reading.at < 0 || !isAscii(bytes, reading.at, text)) reading.at = -1
  else reading.at += text.length
  return reading.at >= 0
}

function integer(bytes: Buffer, limit: number, before: string): number {
  if (!consume(bytes, before)) return Number.NaN
  const from = reading.at
  const to = endOfDigits(bytes, from, limit)
  reading.at = to > from ? to : -1
  return integerAt(bytes, from, to)
}

const NUMBER = /^-?[\d.e+-]+$/

/** Parses a number, with a fast path for integers. */
function number(bytes: Buffer, limit: number, before: string): number {
  if (!consume(bytes, before)) return Number.NaN
  const from = reading.at
  const digits = endOfDigits(bytes, from, limit)
  if (digits > from && bytes[digits] === COMMA) {
    reading.at = digits
    return integerAt(bytes, from, digits)
  }
  let to = from
  while (to < limit && bytes[to] !== COMMA) to++
  const text = bytes.toString('latin1', from, to)
  reading.at = NUMBER.test(text) ? to : -1
  return Number(text)
}

const HEX = /^[\da-f]{16}$/

function parseTransactionId(bytes: Buffer, limit: number): string | undefined {
  const { at } = reading
  if (!isAscii(bytes, at, TRANSACTION_ID)) return undefined
  const from = at + TRANSACTION_ID.length
  const id = bytes.toString('latin1', from, Math.min(limit, from + ID_DIGITS))
  reading.at = HEX.test(id) ? from + ID_DIGITS : -1
  consume(bytes, '",')
  return id
}
