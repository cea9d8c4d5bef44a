import type { EntryFields } from '../record/format.js'
import { endOfDigits, integerAt, isAscii } from './ndjson-digits.js'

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

const COMMA = 0x2c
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
