import { isUtf8 } from 'node:buffer'
import { inspect } from 'node:util'
import { jsonLoss } from '../codec/encodings/json-loss.js'
import type { Entry } from '../core/types.js'

/** Text where bytes are text, so that JSON shows what they are. */
export function plainEntry(entry: Entry<unknown>): object {
  const { data, ...rest } = entry
  if (!(data instanceof Uint8Array)) return { ...rest, data: inJson(data) }
  const bytes = viewOf(data)
  return isText(bytes) ? { ...rest, data: bytes.toString() } : { ...rest, base64: bytes.toString('base64') }
}

/** The data where JSON can tell them; what it cannot (a Map, a BigInt, a circle, of `structured()`) is shown as Node.js shows it. */
export function inJson(data: unknown): unknown {
  return hasJson(data) ? data : inspect(data, { breakLength: Infinity, depth: Infinity })
}

function hasJson(data: unknown): boolean {
  try {
    return JSON.stringify(data) !== undefined && jsonLoss(data) === undefined
  } catch {
    return false // A circle, or a BigInt.
  }
}

/** Valid UTF-8 without the control characters that text has no use for. */
export function isText(bytes: Buffer): boolean {
  return isUtf8(bytes) && bytes.every(byte => byte >= 0x20 || (byte >= 0x09 && byte <= 0x0d))
}

/** The same bytes as a Buffer. */
export function viewOf(data: Uint8Array): Buffer {
  return Buffer.from(data.buffer, data.byteOffset, data.byteLength)
}
