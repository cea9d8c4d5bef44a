/* A splitter returns all lines of its input at once, at many times their size. So it gets a large write in pieces. */

/** Bytes or text, as a stream has received them. */
interface Written {
  readonly chunk: unknown
  readonly encoding?: BufferEncoding
}

export type Piece = readonly Written[]

/** In bytes or UTF-16 code units. Files and sockets deliver this much at a time. */
const PIECE_LENGTH = 64 << 10
/** A source may refill its read buffer while later pieces wait. A chunk above this size is a whole file instead. */
const MAX_COPIED_BYTES = 16 << 20

export function isOnePiece(chunks: readonly Written[]): boolean {
  return chunks.length === 1 && lengthOf(chunks[0]!) <= PIECE_LENGTH
}

/** Cuts large chunks, and groups small ones. A cut may fall inside a character, which the splitter joins again. */
export function* pieces(chunks: readonly Written[]): Generator<Piece, undefined> {
  let piece: Written[] = []
  let length = 0
  for (const written of chunks) {
    for (const part of lengthOf(written) > PIECE_LENGTH ? cut(written) : [written]) {
      if (length + lengthOf(part) > PIECE_LENGTH) {
        yield piece
        piece = []
        length = 0
      }
      piece.push(part)
      length += lengthOf(part)
    }
  }
  yield piece
}

function* cut(written: Written): Generator<Written> {
  const whole = toCuttable(written)
  for (let start = 0; start < whole.length; start += PIECE_LENGTH) {
    const end = start + PIECE_LENGTH
    yield { chunk: typeof whole === 'string' ? whole.slice(start, end) : whole.subarray(start, end) }
  }
}

function toCuttable({ chunk, encoding = 'utf8' }: Written): Buffer | string {
  if (typeof chunk === 'string') return isUtf8Name(encoding) ? chunk : Buffer.from(chunk, encoding)
  const bytes = chunk as Buffer
  return bytes.length <= MAX_COPIED_BYTES ? Buffer.from(bytes) : bytes
}

export function isUtf8Name(encoding: string): boolean {
  return /^utf-?8$/i.test(encoding)
}

function lengthOf({ chunk }: Written): number {
  return (chunk as Buffer | string).length
}
