import type { Entry, ReadOptions, WalReader } from '../core/types.js'
import { ENTRY_FORMATS, type EntryFormat, entryText, frameOf } from './entry-text.js'
import { filterOf } from './filter.js'
import { openReader } from './open.js'
import { oneOf, time, wholeNumber } from './parse.js'
import { print } from './print.js'
import type { Context } from './run.js'

interface CatOptions {
  from?: string
  to?: string
  since?: string
  until?: string
  filter?: string
  limit?: string
  format?: string
}

/** `walrus cat`: prints entries. */
export async function run([directory]: [string], options: CatOptions, context: Context): Promise<void> {
  const format = oneOf('--format', options.format, ENTRY_FORMATS) ?? 'table'
  const limit = wholeNumber('--limit', options.limit) ?? Number.POSITIVE_INFINITY
  const until = time('--until', options.until) ?? Number.POSITIVE_INFINITY
  const chosen = filterOf(options.filter)
  const reader = await openReader(directory)
  try {
    const range = rangeOf(reader, options, context)
    const filter = (entry: Entry<unknown>) => entry.timestamp <= until && (chosen?.(entry) ?? true)
    await printEntries(reader.replay({ ...range, filter }), { format, limit }, context)
  } finally {
    await reader.close()
  }
}

function rangeOf(reader: WalReader<unknown>, options: CatOptions, { signal }: Context): ReadOptions<unknown> {
  const from = wholeNumber('--from', options.from)
  const since = time('--since', options.since)
  const range: ReadOptions<unknown> = { signal }
  if (from !== undefined) range.from = Math.min(Math.max(from, reader.firstIndex), reader.lastIndex + 1)
  else if (since !== undefined) range.from = { timestamp: since }
  const to = wholeNumber('--to', options.to)
  return to === undefined ? range : { ...range, to }
}

/** Prints entries until there are no more, or as many as asked for. */
export async function printEntries(
  entries: AsyncIterable<Entry<unknown>>,
  { format, limit }: { format: EntryFormat; limit: number },
  context: Context,
): Promise<void> {
  const frame = frameOf(format)
  await print(frame.head, context)
  let count = 0
  if (limit > 0)
    for await (const entry of entries) {
      await print(entryText(entry, format, count === 0), context)
      if (++count >= limit) break
    }
  await print(frame.foot(count), context)
}
