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
