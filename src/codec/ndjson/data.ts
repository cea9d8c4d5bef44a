import { isUtf8 } from 'node:buffer'
import { BufferView } from '../bytes/buffers.js'
import { HEADS_AT, wasmCodec } from '../bytes/wasm.js'

/* How data stand in a line of ndjson. */

/**
 * The bytes of the JSON string that stands at [start, end), a view where they stand there as they are; undefined where that is anything
 * else.
 */
export function textPayload(bytes: Buffer, start: number, end: number): Buffer | undefined {
  const [from, to] = [start + 1, end - 1]
  if (to < from || bytes[start] !== QUOTE || bytes[to] !== QUOTE) return undefined
  let high = 0
  for (let i = from; i < to; i++) {
    const byte = bytes[i]!
    if (byte < FIRST_LETTER || byte === QUOTE || byte === BACKSLASH)
      return parseText(bytes.toString('utf8', start, end))
    high |= byte
  }
  const view = new BufferView(bytes.buffer, bytes.byteOffset + from, to - from)
  // What is no UTF-8 was not written so.
  return high < NOT_ASCII || isUtf8(view) ? view : undefined
}

/** The bytes of a JSON string; undefined for any other text. */
function parseText(json: string): Buffer | undefined {
  try {
    const text: unknown = JSON.parse(json)
    return typeof text === 'string' ? Buffer.from(text, 'utf8') : undefined
  } catch {
    return undefined // Not what was written; the line is damaged.
  }
}

const QUOTE = 0x22
const BACKSLASH = 0x5c
/** Letters that a control character is written with: six, or two where there is a short form. All of them get the room of six. */
export const ESCAPE_BYTES = 6

/** Below it stand the control characters, which no JSON string holds as they are. */
const FIRST_LETTER = 0x20
const NOT_ASCII = 0x80
const SHORT_FORMS: Readonly<Record<number, string>> = { 8: '\\b', 9: '\\t', 10: '\\n', 12: '\\f', 13: '\\r' }

/**
 * Writes text as the JSON string that JSON.stringify makes of it, with its key; returns the position behind it, or -1 where the bytes are
 * no text.
 */
export function putText(bytes: Buffer, position: number, text: Uint8Array): number {
  let high = 0
  let escapes = 0
  for (let i = 0; i < text.length; i++) {
    const byte = text[i]!
    high |= byte
    if (byte < FIRST_LETTER || byte === QUOTE || byte === BACKSLASH) escapes++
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
    if (byte < FIRST_LETTER) at = putAscii(bytes, at, SHORT_FORMS[byte] ?? `\\u${byte.toString(16).padStart(4, '0')}`)
    else {
      if (byte === QUOTE || byte === BACKSLASH) bytes[at++] = BACKSLASH
      bytes[at++] = byte
    }
  }
  return at
}

/** The kernel's view of text that is copied to where it can see it; -1 where there is no room for it, or no kernel. */
export function showKernel(text: Uint8Array): number {
  if (wasmCodec === undefined || text.length >= wasmCodec.scratch.length) return -1
  wasmCodec.scratch.set(text)
  return HEADS_AT
}

/** Most bytes that text takes inside of a JSON string. */
export function escapedBytes(payload: Uint8Array): number {
  const address = showKernel(payload)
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

/** The position behind the headers that begin at `at`: an object whose members are strings; `end` where they do not end before. */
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

/* Numbers and fixed text in lines of ndjson, byte by byte: strings and regular expressions cost ten times as much. */

const ZERO = 0x30
const NINE = 0x39

/** Writes text that is all ASCII; returns the position behind it. */
export function putAscii(bytes: Uint8Array, at: number, text: string): number {
  for (let i = 0; i < text.length; i++) bytes[at + i] = text.charCodeAt(i)
  return at + text.length
}

/** Writes a safe integer from 0 on in decimal; returns the position behind it. */
export function putInteger(bytes: Uint8Array, at: number, value: number): number {
  let digits = 1
  for (let bound = 10; value >= bound; bound *= 10) digits++
  const end = at + digits
  let rest = value
  for (let place = end - 1; place >= at; place--) {
    const tens = Math.floor(rest / 10)
    bytes[place] = ZERO + (rest - tens * 10)
    rest = tens
  }
  return end
}

/** Writes any number as JSON has it. */
export function putNumber(bytes: Uint8Array, at: number, value: number): number {
  return Number.isSafeInteger(value) && value >= 0 ? putInteger(bytes, at, value) : putAscii(bytes, at, `${value}`)
}

/** Whether this text, all ASCII, stands at `at`. */
export function isAscii(bytes: Uint8Array, at: number, text: string): boolean {
  for (let i = 0; i < text.length; i++) if (bytes[at + i] !== text.charCodeAt(i)) return false
  return true
}

/** The position behind the digits that begin at `at`. */
export function endOfDigits(bytes: Uint8Array, at: number, limit: number): number {
  let end = at
  while (end < limit && bytes[end]! >= ZERO && bytes[end]! <= NINE) end++
  return end
}

/** No sum of so many digits is rounded on its way. */
const EXACT_DIGITS = 15

/** The number that the digits [at, end) write. */
export function integerAt(bytes: Buffer, at: number, end: number): number {
  if (end - at > EXACT_DIGITS) return Number(bytes.toString('latin1', at, end))
  let value = 0
  for (let place = at; place < end; place++) value = value * 10 + (bytes[place]! - ZERO)
  return value
}
