import { isUtf8 } from 'node:buffer'
import { endOfDigits, isAscii } from './data.js'

/*
 * Whether bytes are one line of JSON, found byte by byte: parsing them costs several times as much, and the exception for what is none more
 * still. The functions return the position behind what they are named after, or -1 where something else stands there.
 */

const QUOTE = 0x22
const BACKSLASH = 0x5c
const COMMA = 0x2c
const COLON = 0x3a
const MINUS = 0x2d
const PLUS = 0x2b
const POINT = 0x2e
const ZERO = 0x30
const SPACE = 0x20
const TAB = 9
const LOWER_E = 0x65
const LOWER_U = 0x75
/** Makes a small letter of a capital. */
const LOWER = 0x20
const OPENING_BRACKET = 0x5b
const OPENING_BRACE = 0x7b
const CLOSING_BRACE = 0x7d
/** From an opening letter to its closing one. */
const TO_CLOSING = 2
const NOT_ASCII = 0x80
const HEX_DIGITS = 4
const WORDS: readonly string[] = ['true', 'false', 'null']
/** What may follow a backslash, but for the u with its digits. */
const ESCAPES = '"\\/bfnrt'

/** The closing letters of all that is open, the innermost last; one list for all, as nothing of it outlives a call. */
const closings: number[] = []
/** The bits of all bytes in strings. */
let bits = 0

/** Whether `JSON.parse` takes these bytes, read as UTF-8, and no line ends in them. */
export function isJsonLine(bytes: Uint8Array): boolean {
  closings.length = bits = 0
  for (let at = 0; ; ) {
    at = behindSpace(bytes, at)
    const closing = bytes[at]! + TO_CLOSING
    if (bytes[at] === OPENING_BRACE || bytes[at] === OPENING_BRACKET) {
      at = behindSpace(bytes, at + 1)
      if (bytes[at] !== closing) {
        closings.push(closing)
        if (closing === CLOSING_BRACE) at = behindKey(bytes, at)
        if (at < 0) return false
        continue
      }
      at++
    } else at = behindScalar(bytes, at)
    if (at >= 0) at = behindClosings(bytes, at)
    if (at < 0) return false
    if (closings.length === 0) return at === bytes.length && (bits < NOT_ASCII || isUtf8(bytes))
  }
}

function behindSpace(bytes: Uint8Array, position: number): number {
  let at = position
  while (bytes[at] === SPACE || bytes[at] === TAB) at++
  return at
}

/** Behind all that closes after a value, and where something is open still, behind the comma, and the key, in front of the next one. */
function behindClosings(bytes: Uint8Array, position: number): number {
  let at = behindSpace(bytes, position)
  while (closings.length > 0) {
    const closing = closings[closings.length - 1]
    const byte = bytes[at]
    if (byte === COMMA) return closing === CLOSING_BRACE ? behindKey(bytes, behindSpace(bytes, at + 1)) : at + 1
    if (byte !== closing) return -1
    closings.pop()
    at = behindSpace(bytes, at + 1)
  }
  return at
}

function behindKey(bytes: Uint8Array, position: number): number {
  const end = bytes[position] === QUOTE ? behindString(bytes, position) : -1
  const at = end < 0 ? -1 : behindSpace(bytes, end)
  return at >= 0 && bytes[at] === COLON ? at + 1 : -1
}

function behindScalar(bytes: Uint8Array, at: number): number {
  const byte = bytes[at]
  if (byte === QUOTE) return behindString(bytes, at)
  for (const word of WORDS) if (word.charCodeAt(0) === byte) return isAscii(bytes, at, word) ? at + word.length : -1
  return behindNumber(bytes, at)
}

function behindString(bytes: Uint8Array, position: number): number {
  let seen = 0
  for (let at = position + 1; at > 0 && at < bytes.length; at++) {
    const byte = bytes[at]!
    if (byte === QUOTE) {
      bits |= seen
      return at + 1
    }
    if (byte < SPACE) return -1
    if (byte === BACKSLASH) at = endOfEscape(bytes, at + 1)
    seen |= byte
  }
  return -1
}

/** The last letter of what stands behind a backslash. */
function endOfEscape(bytes: Uint8Array, at: number): number {
  if (bytes[at] !== LOWER_U) return ESCAPES.includes(String.fromCharCode(bytes[at]!)) ? at : -2
  const end = at + HEX_DIGITS
  for (let i = at + 1; i <= end; i++) if (!isHexDigit(bytes[i])) return -2
  return end
}

function isHexDigit(byte: number | undefined): boolean {
  if (byte === undefined) return false
  const letter = byte | LOWER
  return (byte >= ZERO && byte < ZERO + 10) || (letter >= 0x61 && letter <= 0x66)
}

function behindNumber(bytes: Uint8Array, position: number): number {
  const from = bytes[position] === MINUS ? position + 1 : position
  let at = behindDigits(bytes, from)
  if (bytes[from] === ZERO && at > from + 1) return -1
  if (at > 0 && bytes[at] === POINT) at = behindDigits(bytes, at + 1)
  if (at > 0 && (bytes[at]! | LOWER) === LOWER_E) {
    const isSigned = bytes[at + 1] === PLUS || bytes[at + 1] === MINUS
    at = behindDigits(bytes, at + (isSigned ? 2 : 1))
  }
  return at
}

function behindDigits(bytes: Uint8Array, from: number): number {
  const at = endOfDigits(bytes, from, bytes.length)
  return at > from ? at : -1
}
