import { WalError } from '../../core/errors.js'
import type { Entry } from '../../core/types.js'

/*
 * What an entry with flag 4 stores in place of its data:
 *
 *   | length of the text, u32 | text of the headers, a JSON object whose members are strings | data |
 *
 * Length and checksum of the entry are of all of it, so that a reader that looks for damage need not know of headers.
 */
const LENGTH_BYTES = 4

/** `text`: the headers', undefined where there are none: then what is stored are the data themselves. */
export function storedPayload(text: Uint8Array | undefined, data: Uint8Array): Uint8Array {
  if (text === undefined) return data
  const stored = new Uint8Array(LENGTH_BYTES + text.length + data.length)
  new DataView(stored.buffer).setUint32(0, text.length, true)
  stored.set(text, LENGTH_BYTES)
  stored.set(data, LENGTH_BYTES + text.length)
  return stored
}

/** Where the data begin in what is stored of an entry with headers; beyond its end where it is not what was written. */
export function dataStart({ buffer, byteOffset, length }: Uint8Array): number {
  if (length < LENGTH_BYTES) return Infinity
  return LENGTH_BYTES + new DataView(buffer, byteOffset, LENGTH_BYTES).getUint32(0, true)
}

/** The text of the headers, whose data begin at `start`. */
export function headersText(stored: Uint8Array, start: number): Uint8Array {
  return stored.subarray(LENGTH_BYTES, start)
}

/** Headers and data of an entry, the latter a view; undefined where it is not what was written. */
export function splitStored(stored: Buffer): { headers: Record<string, string>; data: Buffer } | undefined {
  const start = dataStart(stored)
  const headers = start > stored.length ? undefined : parseHeaders(stored.toString('utf8', LENGTH_BYTES, start))
  return headers && { headers, data: stored.subarray(start) }
}

/** Takes the headers off what was stored in the place of the data. */
export function takeHeaders(entry: Entry<Buffer>): void {
  const parts = splitStored(entry.data)
  if (parts === undefined) throw unreadableHeaders(entry.index)
  entry.data = parts.data
  entry.headers = parts.headers
}

/** An entry whose checksum is right and whose headers are none: another program has written it. */
function unreadableHeaders(index: number): WalError {
  const message = `Entry ${index} is intact and says that it has headers, but none can be read from it: no JSON object of strings stands in front of its data. Another program has written it; docs/reference/format.md says what belongs there.`
  return new WalError('WAL_CORRUPT', message, { index, kind: 'corrupt' })
}

function parseHeaders(text: string): Record<string, string> | undefined {
  try {
    const headers: unknown = JSON.parse(text)
    const isObject = typeof headers === 'object' && headers !== null && !Array.isArray(headers)
    if (!isObject || !Object.values(headers).every(value => typeof value === 'string')) return undefined
    return headers as Record<string, string>
  } catch {
    return undefined // Not what was written.
  }
}
