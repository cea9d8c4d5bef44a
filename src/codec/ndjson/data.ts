import { isUtf8 } from 'node:buffer'
import { BufferView } from '../bytes/buffers.js'
import { HEADS_AT, wasmCodec } from '../bytes/wasm.js'

/* Serialization of entry data within an NDJSON line. */

/** Decodes the JSON string at [start, end), as a view if it has no escapes. Returns undefined if it is invalid. */
export function textPayload(bytes: Buffer, start: number, end: number): Buffer | undefined {
  const [from, to] = [start + 1, end - 1]
  if (to < from || bytes[start] !== QUOTE || bytes[to] !== QUOTE) return undefined
  let high = 0
  for (let i = from; i < to; i++) {
    const byte = bytes[i]!
    if (byte < FIRST_PRINTABLE || byte === QUOTE || byte === BACKSLASH)
      return parseText(bytes.toString('utf8', start, end))
    high |= byte
  }
  const view = new BufferView(bytes.buffer, bytes.byteOffset + from, to - from)
  // The writer stores invalid UTF-8 as base64, so here it means corruption.
  return high < NOT_ASCII || isUtf8(view) ? view : undefined
}

function parseText(json: string): Buffer | undefined {
  try {
    const text: unknown = JSON.parse(json)
    return typeof text === 'string' ? Buffer.from(text, 'utf8') : undefined
  } catch {
    return undefined // The caller reports the line as corrupt.
  }
}

const QUOTE = 0x22
const BACKSLASH = 0x5c
/** Maximum length of an escaped control character. */
export const ESCAPE_BYTES = 6

/** Lower bytes are control characters, which JSON strings must escape. */
const FIRST_PRINTABLE = 0x20
const NOT_ASCII = 0x80
const SHORT_FORMS: Readonly<Record<number, string>> = { 8: '\\b', 9: '\\t', 10: '\\n', 12: '\\f', 13: '\\r' }

/** Writes the "text" member, escaped like JSON.stringify. Returns its end, or -1 if `text` is not valid UTF-8. */
export function putText(bytes: Buffer, position: number, text: Uint8Array): number {
  let high = 0
  let escapes = 0
  for (let i = 0; i < text.length; i++) {
    const byte = text[i]!
    high |= byte
    if (byte < FIRST_PRINTABLE || byte === QUOTE || byte === BACKSLASH) escapes++
  }
  if (high >= NOT_ASCII && !isUtf8(text)) return -1
  let at = putAscii(bytes, position, '"text":"')
  if (escapes > 0) at = putEscaped(bytes, at, text)
  else {
    bytes.set(text, at)
    at += text.length
  }
  bytes[at] = QUOTE
  return at + 1
}

function putEscaped(bytes: Buffer, position: number, text: Uint8Array): number {
  let at = position
  for (let i = 0; i < text.length; i++) {
    const byte = text[i]!
    if (byte < FIRST_PRINTABLE)
      at = putAscii(bytes, at, SHORT_FORMS[byte] ?? `\\u${byte.toString(16).padStart(4, '0')}`)
    else {
      if (byte === QUOTE || byte === BACKSLASH) bytes[at++] = BACKSLASH
      bytes[at++] = byte
    }
  }
  return at
}

/** Copies text to the WebAssembly scratch buffer. Returns its address, or -1 if that is not possible. */
export function copyToWasm(text: Uint8Array): number {
  if (wasmCodec === undefined || text.length >= wasmCodec.scratch.length) return -1
  wasmCodec.scratch.set(text)
  return HEADS_AT
}

/** Upper bound of the size of `payload` inside a JSON string. */
export function escapedBytes(payload: Uint8Array): number {
  const address = copyToWasm(payload)
  if (address >= 0 && wasmCodec!.isPlain(address, address + payload.length) !== 0) return payload.length
  let bytes = payload.length
  for (let i = 0; i < payload.length; i++) {
    const byte = payload[i]!
    if (byte < 0x20) bytes += ESCAPE_BYTES - 1
    else if (byte === QUOTE || byte === BACKSLASH) bytes++
  }
  return bytes
}

const BRACE = 0x7d

/** Returns the end of the flat JSON object that starts at `at`, or `end` if it is unterminated. */
export function endOfHeaders(bytes: Buffer, at: number, end: number): number {
  let inString = false
  for (let i = at; i < end; i++) {
    const byte = bytes[i]
    if (byte === BACKSLASH) i++
    else if (byte === QUOTE) inString = !inString
    else if (byte === BRACE && !inString) return i + 1
  }
  return end
}

/* Byte-level helpers for numbers and literals. They avoid allocating a string per field. */

const ZERO = 0x30
const NINE = 0x39

/** Writes ASCII text and returns its end. */
export function putAscii(bytes: Uint8Array, at: number, text: string): number {
  for (let i = 0; i < text.length; i++) bytes[at + i] = text.charCodeAt(i)
  return at + text.length
}

/** Writes a non-negative safe integer in decimal and returns its end. */
export function putInteger(bytes: Uint8Array, at: number, value: number): number {
  let digits = 1
  for (let bound = 10; value >= bound; bound *= 10) digits++
  const end = at + digits
  let rest = value
  for (let i = end - 1; i >= at; i--) {
    const tens = Math.floor(rest / 10)
    bytes[i] = ZERO + (rest - tens * 10)
    rest = tens
  }
  return end
}

/** Writes a finite number as JSON and returns its end. */
export function putNumber(bytes: Uint8Array, at: number, value: number): number {
  return Number.isSafeInteger(value) && value >= 0 ? putInteger(bytes, at, value) : putAscii(bytes, at, `${value}`)
}

/** Whether the bytes at `at` equal the ASCII string `text`. */
export function isAscii(bytes: Uint8Array, at: number, text: string): boolean {
  for (let i = 0; i < text.length; i++) if (bytes[at + i] !== text.charCodeAt(i)) return false
  return true
}

export function endOfDigits(bytes: Uint8Array, at: number, limit: number): number {
  let end = at
  while (end < limit && bytes[end]! >= ZERO && bytes[end]! <= NINE) end++
  return end
}

/** Up to this many digits accumulate in a double without rounding. */
const EXACT_DIGITS = 15

/** Parses the decimal digits at [at, end). */
export function integerAt(bytes: Buffer, at: number, end: number): number {
  if (end - at > EXACT_DIGITS) return Number(bytes.toString('latin1', at, end))
  let value = 0
  for (let i = at; i < end; i++) value = value * 10 + (bytes[i]! - ZERO)
  return value
}
