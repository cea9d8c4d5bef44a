import { inspect } from 'node:util'
import type { Entry } from '../core/types.js'
import { inJson, isText, plainEntry } from '../inspector-server/entry-json.js'
import { timeText } from './text.js'

export const ENTRY_FORMATS = ['table', 'json', 'ndjson', 'raw', 'hex'] as const
export type EntryFormat = (typeof ENTRY_FORMATS)[number]

const INDEX_WIDTH = 8

/** How an entry is printed, its line ends included. `isFirst` and the end belong to the JSON array. */
export function entryText(entry: Entry<unknown>, format: EntryFormat, isFirst: boolean): string | Uint8Array {
  switch (format) {
    case 'raw':
      return rawText(entry.data)
    case 'hex':
      return hexText(entry)
    case 'ndjson':
      return `${JSON.stringify(plainEntry(entry))}\n`
    case 'json':
      return `${isFirst ? '[\n' : ',\n'}  ${JSON.stringify(plainEntry(entry))}`
    case 'table':
      return `${String(entry.index).padStart(INDEX_WIDTH)}  ${timeText(entry.timestamp).padEnd(24)}  ${dataText(entry.data)}\n`
  }
}

/** What is printed before the first entry and behind the last. */
export function frameOf(format: EntryFormat): { head: string; foot: (count: number) => string } {
  if (format === 'table') {
    const head = `${'index'.padStart(INDEX_WIDTH)}  ${'time'.padEnd(24)}  data\n`
    return { head, foot: () => '' }
  }
  return { head: '', foot: count => (format === 'json' ? (count === 0 ? '[]\n' : '\n]\n') : '') }
}

function plainText(data: unknown): string {
  const told = inJson(data)
  return typeof told === 'string' ? told : JSON.stringify(told)
}

function dataText(data: unknown): string {
  if (data instanceof Uint8Array) {
    const bytes = Buffer.from(data)
    return isText(bytes)
      ? oneLine(bytes.toString())
      : `<${bytes.length} bytes> ${bytes.subarray(0, 16).toString('hex')}`
  }
  if (typeof data === 'string') return oneLine(data)
  return inspect(data, { breakLength: Infinity, depth: 6 })
}

function oneLine(text: string): string {
  return text.replace(/\r?\n/g, '\\n')
}

function rawText(data: unknown): string | Uint8Array {
  if (data instanceof Uint8Array) return Buffer.concat([data, Buffer.from('\n')])
  return `${plainText(data)}\n`
}

function hexText({ index, data }: Entry<unknown>): string {
  const bytes = data instanceof Uint8Array ? Buffer.from(data) : Buffer.from(plainText(data))
  const lines = [`entry ${index}, ${bytes.length} bytes`]
  for (let at = 0; at < bytes.length; at += 16) {
    const row = bytes.subarray(at, at + 16)
    const hex = row.toString('hex').replace(/../g, '$& ').padEnd(48)
    lines.push(`${at.toString(16).padStart(8, '0')}  ${hex} ${row.toString('latin1').replace(/[^\x20-\x7e]/g, '.')}`)
  }
  return `${lines.join('\n')}\n`
}
