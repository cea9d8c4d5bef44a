// Reads the complete lines of a file together with their byte offsets, which lines() does not report.
import type { FileHandle } from 'node:fs/promises'

const READ_BYTES = 64 << 10
const MAX_LINE_BYTES = 1 << 20

/** `bytes` includes the newline. Of a line that is too long, it holds only the end. */
export type Line = { start: number; end: number; bytes: Buffer }

export class TruncatedError extends Error {}

export async function read(file: FileHandle, start: number, end: number): Promise<Buffer> {
  const { buffer, bytesRead } = await file.read(Buffer.allocUnsafe(end - start), 0, end - start, start)
  if (bytesRead < buffer.length) throw new TruncatedError()
  return buffer
}

/** Yields the lines that end in each read. A last line without a newline may be half written, so it is left out. */
export async function* readLines(file: FileHandle, from: number, to: number): AsyncGenerator<Line[]> {
  let start = from
  for (let position = from; position < to; position += READ_BYTES) {
    const block = await read(file, position, Math.min(position + READ_BYTES, to))
    const lines: Line[] = []
    for (let newline = block.indexOf('\n'); newline >= 0; newline = block.indexOf('\n', newline + 1)) {
      const end = position + newline + 1
      const bytes =
        start >= position
          ? block.subarray(start - position, newline + 1)
          : await read(file, Math.max(start, end - MAX_LINE_BYTES), end) // The line began in an earlier block.
      lines.push({ start, end, bytes })
      start = end
    }
    if (lines.length > 0) yield lines
  }
}

const utf8 = new TextDecoder('utf-8', { fatal: true })

/** Returns a line without its byte order mark and line ending. Throws if it is too long, or is not text. */
export function textOf({ start, end, bytes }: Line): string {
  if (end - start > MAX_LINE_BYTES) throw new Error(`The line is longer than ${MAX_LINE_BYTES} bytes.`)
  if (bytes.includes(0)) throw new Error('The line contains zero bytes, which a crash or a truncation can leave.')
  return utf8.decode(bytes).replace(/\r?\n$/, '')
}
