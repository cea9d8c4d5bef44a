/* What `append --producer` does with a last line that has no newline. If it stored half a line, no later run could resume. */
import type { LinesOptions } from '../../common/types/write-streams.js'

/** 'unknown' if the bytes could be a whole record, and also the start of a longer one. */
export type LastLine = 'whole' | 'half' | 'invalid' | 'unknown'

export function classifyLastLine(line: Buffer, lineNumber: number, as: LinesOptions['as']): LastLine {
  const text = lineNumber === 1 ? line.toString().replace(/^\ufeff/, '') : line.toString()
  if (as === 'json') return classifyJson(text)
  if (as === 'bytes') return 'unknown'
  // Only a byte order mark.
  if (text === '') return 'half'
  const hasOnlyCrEndings = lineNumber === 1 && text.slice(0, -1).includes('\r')
  return hasOnlyCrEndings ? 'invalid' : 'unknown'
}

function classifyJson(text: string): LastLine {
  if (text.trim() === '') return 'whole'
  try {
    JSON.parse(text)
  } catch (error) {
    return failsAtEnd(text, error as Error) ? 'half' : 'invalid'
  }
  // Of all JSON values, only a number can continue.
  return /\d$/.test(text) ? 'unknown' : 'whole'
}

/** Only the message says where JSON.parse() has stopped. */
function failsAtEnd(text: string, { message }: Error): boolean {
  const position = / at position (\d+)(?: \(.*\))?$/.exec(message)?.[1]
  return position === undefined ? message === 'Unexpected end of JSON input' : Number(position) >= text.length
}
