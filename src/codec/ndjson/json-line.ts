import { isUtf8 } from 'node:buffer'
import { endOfDigits, isAscii } from './data.js'

/**
 * Validates JSON without allocating, which is much cheaper than JSON.parse and its exceptions. Each skip function
 * returns the position after its token, or -1 on a syntax error.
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
/** OR this into an ASCII letter to make it lowercase. */
const LOWER = 0x20
const OPENING_BRACKET = 0x5b
const OPENING_BRACE = 0x7b
const CLOSING_BRACE = 0x7d
/** Distance in ASCII from an opening bracket or brace to the closing one. */
const TO_CLOSING = 2
const NOT_ASCII = 0x80
const HEX_DIGITS = 4
const WORDS: readonly string[] = ['true', 'false', 'null']
/** Characters allowed after a backslash, apart from "u". */
const ESCAPES = '"\\/bfnrt'

/** Stack of expected closing brackets, reused between calls. */
const closingBrackets: number[] = []
/** Bitwise OR of all string bytes, to detect non-ASCII input. */
let bits = 0

/** Whether the bytes are valid UTF-8 JSON without line breaks. */
export function isJsonLine(bytes: Uint8Array): boolean {
  closingBrackets.length = bits = 0
  for (let at = 0; ; ) {
    at = skipSpace(bytes, at)
    const closing = bytes[at]! + TO_CLOSING
    if (bytes[at] === OPENING_BRACE || bytes[at] === OPENING_BRACKET) {
      at = skipSpace(bytes, at + 1)
      if (bytes[at] !== closing) {
        closingBrackets.push(closing)
        if (closing === CLOSING_BRACE) at = skipKey(bytes, at)
        if (at < 0) return false
        continue
      }
      at++
    } else at = skipScalar(bytes, at)
    if (at >= 0) at = skipClosings(bytes, at)
    if (at < 0) return false
    if (closingBrackets.length === 0) return at === bytes.length && (bits < NOT_ASCII || isUtf8(bytes))
  }
}

function skipSpace(bytes: Uint8Array, position: number): number {
  let at = position
  while (bytes[at] === SPACE || bytes[at] === TAB) at++
  return at
}

/** Skips the closing brackets after a value, then the comma and key that precede the next value. */
function skipClosings(bytes: Uint8Array, position: number): number {
  let at = skipSpace(bytes, position)
  while (closingBrackets.length > 0) {
    const closing = closingBrackets[closingBrackets.length - 1]
    const byte = bytes[at]
    if (byte === COMMA) return closing === CLOSING_BRACE ? skipKey(bytes, skipSpace(bytes, at + 1)) : at + 1
    if (byte !== closing) return -1
    closingBrackets.pop()
    at = skipSpace(bytes, at + 1)
  }
  return at
}

function skipKey(bytes: Uint8Array, position: number): number {
  const end = bytes[position] === QUOTE ? skipString(bytes, position) : -1
  const at = end < 0 ? -1 : skipSpace(bytes, end)
  return at >= 0 && bytes[at] === COLON ? at + 1 : -1
}

function skipScalar(bytes: Uint8Array, at: number): number {
  const byte = bytes[at]
  if (byte === QUOTE) return skipString(bytes, at)
  for (const word of WORDS) if (word.charCodeAt(0) === byte) return isAscii(bytes, at, word) ? at + word.length : -1
  return skipNumber(bytes, at)
}

function skipString(bytes: Uint8Array, position: number): number {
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

/** Position of the last character of an escape sequence; negative if it is invalid. */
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

function skipNumber(bytes: Uint8Array, position: number): number {
  const from = bytes[position] === MINUS ? position + 1 : position
  let at = skipDigits(bytes, from)
  if (bytes[from] === ZERO && at > from + 1) return -1
  if (at > 0 && bytes[at] === POINT) at = skipDigits(bytes, at + 1)
  if (at > 0 && (bytes[at]! | LOWER) === LOWER_E) {
    const isSigned = bytes[at + 1] === PLUS || bytes[at + 1] === MINUS
    at = skipDigits(bytes, at + (isSigned ? 2 : 1))
  }
  return at
}

function skipDigits(bytes: Uint8Array, from: number): number {
  const at = endOfDigits(bytes, from, bytes.length)
  return at > from ? at : -1
}
