import { internalsOf } from '../../common/internals.js'
import type { Entry } from '../../common/types/entries.js'
import type { WalFollower } from '../../common/types/log.js'
import { entryJson, needsDecoding, type PayloadEncoding, payloadText } from '../../extensions/admin/payload.js'
import { runOf } from '../../streams/reading/entry-line.js'
import { escapeControls, escapeJson } from '../../util/printable.js'
import { note, print } from './print.js'
import type { Context } from './run.js'
import { timeText } from './text.js'

export const ENTRY_FORMATS = ['table', 'json', 'ndjson', 'raw', 'hex'] as const

interface OutputOptions {
  format: (typeof ENTRY_FORMATS)[number]
  encoding: PayloadEncoding
  limit?: number | undefined
}

const NEWLINE = Buffer.from('\n')

/** Prints undecoded entries with one write per chunk. Resolves with the number of entries printed. */
export async function printEntries(
  chunks: AsyncIterable<readonly Entry<Buffer>[]>,
  options: OutputOptions,
  context: Context,
): Promise<number> {
  const { format, limit = Infinity } = options
  if (format === 'table') await print(tableRow('index', 'time', 'data'), context)
  let count = 0
  for await (const chunk of chunks) {
    const entries = chunk.slice(0, limit - count)
    await print(formatChunk(entries, options, count), context)
    count += entries.length
    if (count >= limit) break
  }
  if (format === 'json') await print(count === 0 ? '[]\n' : '\n]\n', context)
  return count
}

/** Reports the gaps that a salvage left between `from` and `to`, so that they are not skipped silently. */
export function noteGaps(reader: WalFollower<unknown>, from = 0, to = Infinity): void {
  for (const [first, last] of findGaps(reader))
    if (first <= to && last >= from)
      note(`walrus-wal: skipping entries ${first} to ${last}, which a repair declared lost`)
}

function findGaps(reader: WalFollower<unknown>): [first: number, last: number][] {
  const gaps: [number, number][] = []
  let next = reader.firstIndex
  for (const { firstIndex, lastIndex } of internalsOf(reader)!.log.segmentInfos()) {
    if (firstIndex > next) gaps.push([next, firstIndex - 1])
    next = Math.max(next, lastIndex + 1)
  }
  return gaps
}

function formatChunk(entries: Entry<Buffer>[], { format, encoding }: OutputOptions, printed: number): string | Buffer {
  if (format === 'raw') return Buffer.concat(entries.flatMap(entry => [rawPayload(entry, encoding), NEWLINE]))
  let output = ''
  for (const entry of entries) {
    if (format === 'ndjson') output += escapeJson(runOf(entry)?.text ?? `${entryJson(entry, encoding)}\n`)
    else if (format === 'json')
      output += `${printed === 0 && output === '' ? '[' : ','}\n  ${escapeJson(entryJson(entry, encoding))}`
    else if (format === 'hex') output += hexDump(entry)
    else output += tableRow(String(entry.index), timeText(entry.timestamp), preview(entry, encoding))
  }
  return output
}

function rawPayload(entry: Entry<Buffer>, encoding: PayloadEncoding): Buffer {
  return needsDecoding(encoding) ? Buffer.from(payloadText(entry, encoding)!.text) : entry.data
}

function tableRow(index: string, time: string, data: string): string {
  return `${index.padStart(8)}  ${time.padEnd(24)}  ${escapeControls(data)}\n`
}

function preview(entry: Entry<Buffer>, encoding: PayloadEncoding): string {
  const { data, key, version, firstVersion, headers } = entry
  const text = payloadText(entry, encoding)?.text ?? `<${data.length} bytes> ${data.toString('hex', 0, 16)}`
  const deletion = firstVersion === undefined ? '' : `, deletes below v${firstVersion}`
  const keyText = key === undefined ? '' : `[${key} v${version}${deletion}] `
  return keyText + text + (headers === undefined ? '' : `  headers: ${JSON.stringify(headers)}`)
}

function hexDump({ index, data }: Entry<Buffer>): string {
  let output = `entry ${index}, ${data.length} bytes\n`
  for (let offset = 0; offset < data.length; offset += 16) {
    const row = data.subarray(offset, offset + 16)
    const hex = row.toString('hex').replace(/../g, '$& ').padEnd(48)
    output += `${offset.toString(16).padStart(8, '0')}  ${hex} ${row.toString('latin1').replace(/[^\x20-\x7e]/g, '.')}\n`
  }
  return output
}
