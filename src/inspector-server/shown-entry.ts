import type { Entry } from '../core/types.js'
import { inJson, isText, viewOf } from './entry-json.js'

/** An entry as the page shows it. */
export interface ShownEntry {
  index: number
  term: number
  timestamp: number
  checksum: number
  transactionId?: string
  headers?: Record<string, string>
  /** What `text` is: JSON, plain text, or bytes in hexadecimal. */
  kind: 'json' | 'text' | 'hex'
  text: string
  /** Characters or bytes that `text` leaves out. */
  cut: number
}

const HEX_BYTES = 4096

/** `most`: characters of the text. */
export function shownEntry(entry: Entry<unknown>, most: number): ShownEntry {
  const { data, ...head } = entry
  if (data instanceof Uint8Array && !isText(viewOf(data))) {
    const bytes = viewOf(data).subarray(0, Math.min(HEX_BYTES, Math.ceil(most / 2)))
    return { ...head, kind: 'hex', text: bytes.toString('hex'), cut: data.byteLength - bytes.length }
  }
  const { kind, text } = textOf(data)
  return { ...head, kind, text: text.slice(0, most), cut: Math.max(0, text.length - most) }
}

/** All of the data as one text, to be searched. */
export function textOf(data: unknown): { kind: 'json' | 'text'; text: string } {
  if (data instanceof Uint8Array) return textOf(viewOf(data).toString())
  if (typeof data === 'string') return { kind: looksLikeJson(data) ? 'json' : 'text', text: data }
  const told = inJson(data)
  return typeof told === 'string' && typeof data !== 'string'
    ? { kind: 'text', text: told }
    : { kind: 'json', text: JSON.stringify(told) }
}

function looksLikeJson(text: string): boolean {
  if (!/^\s*[[{]/.test(text)) return false
  try {
    JSON.parse(text)
    return true
  } catch {
    return false // Text that only begins like it.
  }
}
