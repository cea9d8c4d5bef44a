import type { Entry } from '../../core/types.js'
import { type BufferLocation, BufferView } from '../bytes/buffers.js'
import type { Window } from '../bytes/memory.js'
import { type EntryFields, FLAG_ENDS_BATCH, FLAG_HAS_HEADERS } from '../record/format.js'
import { splitStored, storedPayload } from '../record/stored-payload.js'
import { endOfDigits, endOfHeaders, integerAt, isAscii, textPayload } from './data.js'
import { findTrailer } from './trailer.js'

/* A line of an entry; ndjson.ts draws it. */

const KEY_BEHIND_HEADERS = /^,"(data|base64|text)":/
export const ENTRY_PREFIX_MAX_BYTES = 256
const NEWLINE = 10
const BRACE = 0x7d

/** A line's fields and where its data lie in the window. */
export interface Line {
  fields: EntryFields
  checksum: number
  /** Where the text of the headers lies; two times the same where there are none. */
  headersAt: number
  headersEnd: number
  key: 'data' | 'base64' | 'text'
  dataAt: number
  dataEnd: number
}

/** Reads the line at `position`; undefined when it is not an entry's. `limit`: the window holds nothing behind it. */
export function parseLine({ bytes }: Window, position: number, limit: number): Line | undefined {
  const found = bytes.indexOf(NEWLINE, position)
  return parseLineTo(bytes, position, found < 0 || found >= limit ? limit : found)
}

/** As `parseLine`, of a line that ends at `end`, in front of its newline. */
export function parseLineTo(bytes: Buffer, position: number, end: number): Line | undefined {
  if (end <= position || bytes[end - 1] !== BRACE) return undefined
  const head = parseLineHead(bytes, position, end)
  const place = head && placeOfData(bytes, { at: head.end, end }, head.key)
  if (place === undefined) return undefined
  const { fields, checksum } = head!
  const { headersAt, headersEnd, key, dataAt } = place
  if (headersEnd > headersAt !== ((fields.flags & FLAG_HAS_HEADERS) !== 0)) return undefined
  const dataEnd = findTrailer(bytes, dataAt, end)?.position ?? end - 1
  return { fields, checksum, headersAt, headersEnd, key, dataAt, dataEnd }
}

/** Where a line's headers and its data begin, `at` being behind its first key of these. */
function placeOfData(
  bytes: Buffer,
  { at, end }: { at: number; end: number },
  key: string,
): Pick<Line, 'headersAt' | 'headersEnd' | 'key' | 'dataAt'> | undefined {
  if (key !== 'headers') return { headersAt: at, headersEnd: at, key: key as Line['key'], dataAt: at }
  const headersEnd = endOfHeaders(bytes, at, end)
  const match = KEY_BEHIND_HEADERS.exec(bytes.toString('latin1', headersEnd, Math.min(end, headersEnd + 16)))
  if (match === null) return undefined
  return { headersAt: at, headersEnd, key: match[1] as Line['key'], dataAt: headersEnd + match[0].length }
}

/** What a line stores, with its headers where it has some. Undefined when it is not what was written. */
export function payloadOf({ bytes }: Window, line: Line): Buffer | undefined {
  const data = dataOf(bytes, line)
  if (data === undefined || line.headersAt === line.headersEnd) return data
  const { buffer, byteOffset, length } = storedPayload(bytes.subarray(line.headersAt, line.headersEnd), data)
  return Buffer.from(buffer, byteOffset, length)
}

/** The data of a line: a view where they are inline. Undefined when they are not what was written. */
function dataOf(bytes: Buffer, { dataAt, dataEnd, key }: Line): Buffer | undefined {
  if (key === 'data') return bytes.subarray(dataAt, dataEnd)
  if (key === 'text') return textPayload(bytes, dataAt, dataEnd)
  const text = bytes.toString('latin1', dataAt + 1, dataEnd - 1)
  const payload = Buffer.from(text, 'base64')
  return payload.toString('base64') === text ? payload : undefined
}

/*
 * Most data stand in their lines as they are, between a head of numbers alone. Whoever checks such a line notes where they lie, as the
 * kernel does: how long the line is before them (8 bits) and how long they are (24). 0 stands for any other line.
 */
const MAX_HEAD_BYTES = 255
const MAX_DATA_BYTES = 0xffffff
/** Numbers of no more than 15 digits, which `passNumber` reads exactly. */
const LIMIT = 1e15

/** `dataBytes`: how long the line's data proved to be. */
export function textPlaceOf({ fields, key, dataAt, dataEnd }: Line, position: number, dataBytes: number): number {
  const { index, term, timestamp, flags } = fields
  const quote = key === 'text' ? 1 : 0
  const headBytes = dataAt + quote - position
  // An escape is longer than what it stands for.
  const isPlain = flags <= FLAG_ENDS_BATCH && dataBytes === dataEnd - dataAt - 2 * quote && key !== 'base64'
  const isShort = index < LIMIT && term < LIMIT && timestamp < LIMIT && timestamp >= 0 && Number.isInteger(timestamp)
  if (!isPlain || !isShort || headBytes > MAX_HEAD_BYTES || dataBytes > MAX_DATA_BYTES) return 0
  return (headBytes << 24) | dataBytes
}

/** The entry of a line that was checked at `position`, whose data lie at `textPlace` of it. */
export function plainEntry(
  bytes: Buffer,
  { buffer, byteOffset }: BufferLocation,
  { position, textPlace, index }: { position: number; textPlace: number; index: number },
): Entry<Buffer> {
  passed = position
  passNumber(bytes, INDEX_BYTES)
  const term = passNumber(bytes, TERM_BYTES)
  const timestamp = passNumber(bytes, TIMESTAMP_BYTES)
  passNumber(bytes, FLAGS_BYTES)
  const checksum = passNumber(bytes, CHECKSUM_BYTES)
  const dataAt = byteOffset + position + (textPlace >>> 24)
  return { index, term, timestamp, data: new BufferView(buffer, dataAt, textPlace & MAX_DATA_BYTES), checksum }
}

const INDEX_BYTES = '{"index":'.length
const TERM_BYTES = ',"term":'.length
const TIMESTAMP_BYTES = ',"timestamp":'.length
const FLAGS_BYTES = ',"flags":'.length
const CHECKSUM_BYTES = ',"checksum":'.length
const COMMA = 0x2c
const ZERO = 0x30
/** Where the reading of a head has come to. */
let passed = 0

/** The number that follows so many bytes of key and ends at a comma. */
function passNumber(bytes: Buffer, keyBytes: number): number {
  let at = passed + keyBytes
  let value = 0
  for (let byte = bytes[at]!; byte !== COMMA; byte = bytes[++at]!) value = value * 10 + byte - ZERO
  passed = at
  return value
}

/** Undefined where its headers are none. */
export function entryFrom({ fields, checksum }: Line, payload: Buffer): Entry<Buffer> | undefined {
  const { index, term, timestamp, transactionId, flags } = fields
  const entry: Entry<Buffer> = { index, term, timestamp, data: payload, checksum }
  if (transactionId !== undefined) entry.transactionId = transactionId
  return (flags & FLAG_HAS_HEADERS) === 0 ? entry : withHeaders(entry)
}

function withHeaders(entry: Entry<Buffer>): Entry<Buffer> | undefined {
  const parts = splitStored(entry.data)
  return parts && Object.assign(entry, parts)
}

/* What stands in a line of ndjson in front of an entry's headers and data; ndjson.ts draws it. */

const TRANSACTION_ID = '"transactionId":"'
const ID_LETTERS = 16
const KEYS = ['data', 'base64', 'text', 'headers'] as const
const QUOTED = KEYS.map(key => `"${key}":`)

export interface LineHead {
  fields: EntryFields
  checksum: number
  key: (typeof KEYS)[number]
  /** Behind the key and its colon. */
  end: number
}

/** Where a reading of numbers and fixed text has come to; `at` is -1 once something else stood there. One for all, as none outlives a call. */
const reading = { at: 0 }

/** Reads the head of the line [at, end); undefined where it is none. */
export function parseLineHead(bytes: Buffer, position: number, end: number): LineHead | undefined {
  reading.at = position
  const index = integer(bytes, end, '{"index":')
  const term = integer(bytes, end, ',"term":')
  const timestamp = number(bytes, end, ',"timestamp":')
  const flags = integer(bytes, end, ',"flags":')
  if (!passes(bytes, ',')) return undefined
  const transactionId = idOf(bytes, end)
  const checksum = integer(bytes, end, '"checksum":')
  if (!passes(bytes, ',') || Number.isNaN(timestamp)) return undefined
  for (let i = 0; i < KEYS.length; i++) {
    const { at } = reading
    if (!isAscii(bytes, at, QUOTED[i]!)) continue
    const behind = at + QUOTED[i]!.length
    if (behind > end) return undefined
    return { fields: { index, term, timestamp, flags, transactionId }, checksum, key: KEYS[i]!, end: behind }
  }
  return undefined
}

function passes(bytes: Buffer, text: string): boolean {
  if (reading.at < 0 || !isAscii(bytes, reading.at, text)) reading.at = -1
  else reading.at += text.length
  return reading.at >= 0
}

function integer(bytes: Buffer, limit: number, before: string): number {
  if (!passes(bytes, before)) return Number.NaN
  const from = reading.at
  const to = endOfDigits(bytes, from, limit)
  reading.at = to > from ? to : -1
  return integerAt(bytes, from, to)
}

const NUMBER = /^-?[\d.e+-]+$/

/** Most times are whole milliseconds; for the others the text is read as what it is. */
function number(bytes: Buffer, limit: number, before: string): number {
  if (!passes(bytes, before)) return Number.NaN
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

function idOf(bytes: Buffer, limit: number): string | undefined {
  const { at } = reading
  if (!isAscii(bytes, at, TRANSACTION_ID)) return undefined
  const from = at + TRANSACTION_ID.length
  const id = bytes.toString('latin1', from, Math.min(limit, from + ID_LETTERS))
  reading.at = HEX.test(id) ? from + ID_LETTERS : -1
  passes(bytes, '",')
  return id
}
