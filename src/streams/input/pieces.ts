/* A splitter returns all lines of its input at once, at many times their size. So it gets a large write in pieces. */

/** Bytes, or text that is not an encoded form of bytes. */
export type Piece = Buffer | string

/** In bytes or UTF-16 code units. Files and sockets deliver this much at a time. */
const PIECE_LENGTH = 64 << 10
/** A source may refill its read buffer while later pieces wait. A chunk above this size is a whole file instead. */
const MAX_COPIED_BYTES = 16 << 20

/** Returns at least one piece. A cut may fall inside a character, which the splitter joins again. */
export function pieces(chunk: Buffer | string, encoding: BufferEncoding = 'utf8'): Piece[] {
  const isEncoded = typeof chunk === 'string' && !/^utf-?8$/i.test(encoding)
  const given = isEncoded ? Buffer.from(chunk, encoding) : chunk
  if (given.length <= PIECE_LENGTH) return [given]

  const whole = typeof given !== 'string' && given.length <= MAX_COPIED_BYTES ? Buffer.from(given) : given
  const all: Piece[] = []
  for (let start = 0; start < whole.length; start += PIECE_LENGTH) {
    const end = start + PIECE_LENGTH
    all.push(typeof whole === 'string' ? whole.slice(start, end) : whole.subarray(start, end))
  }
  return all
}
