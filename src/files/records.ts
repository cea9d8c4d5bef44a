/* Cuts blocks anew for `recordStart`, so that each has whole records. The stored offset then never lies within a record. */
import { type Block, readBlocks } from './blocks.js'
import type { Content } from './content.js'
import { checkOf, type Progress, windowOf } from './fingerprint.js'
import { FileChanged, UnreadableFile, WINDOW_BYTES } from './open-file.js'

const MAX_RECORD_BYTES = 4 << 20

/** The last record is complete only once the file has settled at the end of a line. */
export async function* readRecords(
  content: Content,
  from: Progress,
  pattern: RegExp,
  { isSettled, keepsRest }: { readonly isSettled: boolean; readonly keepsRest: boolean },
): AsyncGenerator<Block> {
  // `buffer` begins at `base`, with the window before `start`. All other numbers are offsets in the file.
  let { offset: start } = from
  let buffer = await windowOf(content, start)
  if (checkOf(buffer) !== from.check) throw new FileChanged()
  let base = start - buffer.length
  let line = start
  let zerosAt: number | undefined
  const windowAt = (offset: number) => Math.max(0, offset - WINDOW_BYTES) - base
  const progressAt = (offset: number) => ({ offset, check: checkOf(buffer.subarray(windowAt(offset), offset - base)) })

  for await (const block of readBlocks(content, from)) {
    buffer = Buffer.concat([buffer, block.bytes])
    zerosAt ??= block.zerosAt
    const isLast = base + buffer.length === content.size
    const bounds = [start]
    while (line < base + buffer.length) {
      const next = buffer.indexOf(0x0a, line - base) + 1 || (isLast && keepsRest ? buffer.length : 0)
      if (next === 0) break
      if (line > start && withoutNewline(buffer.toString('utf8', line - base, next)).search(pattern) >= 0)
        bounds.push(line)
      line = base + next
    }
    // The start of a line without a newline can already end the record before it.
    const endsRecord = () => line === content.size || buffer.toString('utf8', line - base).search(pattern) >= 0
    if (isSettled && isLast && line > start && endsRecord()) bounds.push(line)

    const end = bounds.at(-1)!
    if (end > start) {
      const bytes = buffer.subarray(start - base, end - base)
      const hasLateNewline = start > 0 && buffer[start - base - 1] !== 0x0a && isNewline(bytes, bounds[1]! - start)
      yield { start, bytes, zerosAt, hasLateNewline, progressAt, bounds }
      zerosAt = undefined
    }
    buffer = buffer.subarray(windowAt(end))
    base += windowAt(end)
    start = end
    if (buffer.length > MAX_RECORD_BYTES)
      throw new UnreadableFile(`No line in the 4 MiB after byte ${start} matches recordStart`)
  }
}

export function withoutNewline(text: string): string {
  return text.endsWith('\n') ? text.slice(0, text.endsWith('\r\n') ? -2 : -1) : text
}

function isNewline(bytes: Buffer, length: number): boolean {
  return withoutNewline(bytes.toString('latin1', 0, length)) === ''
}
