import { isLostBefore } from '../../common/position.js'
import type { WalFollower } from '../../common/types/log.js'
import type { ReplayOptions } from '../../common/types/reading.js'
import { assertNoneHidden } from '../../engine/errors.js'
import { withClosing } from '../../util/promises.js'
import { ENTRY_FORMATS, noteGaps, printEntries } from '../support/entry-format.js'
import { encodingNamed } from '../support/open.js'
import { entryFilter, oneOf, wholeNumber } from '../support/parse.js'
import { type Context, UsageError } from '../support/run.js'
import type { StoredLog } from '../support/stored-log.js'

interface Options {
  follow?: boolean
  lines: string
  key?: string
  keyPrefix?: string
  filter?: string
  format?: string
}

export async function run([log]: [StoredLog], options: Options, context: Context): Promise<void> {
  const format = oneOf('--format', options.format, ENTRY_FORMATS) ?? 'table'
  if (options.follow && format === 'json')
    throw new UsageError('--follow cannot print a JSON array because the output never ends. Use --format ndjson.')
  const lines = wholeNumber('--lines', options.lines)!
  const encoding = encodingNamed(await log.encodingName())
  const filter = await entryFilter(options.filter, encoding)
  const { key, keyPrefix } = options
  const selection = {
    ...(key !== undefined && { key }),
    ...(keyPrefix !== undefined && { keyPrefix }),
    filter,
    skipGaps: true,
    signal: context.signal,
  }
  await withClosing(await log.follow(), async reader => {
    const { from, to } = await findLast(reader, selection, lines)
    noteGaps(reader, from)
    const entries = options.follow ? reader.tail({ ...selection, from }) : reader.replay({ ...selection, from, to })
    await printEntries(entries.chunks(), { format, encoding }, context)
    if (!options.follow) assertNoneHidden(reader)
  })
}

/** Returns the range that holds the last `count` selected entries. */
async function findLast(
  reader: WalFollower<Buffer>,
  selection: ReplayOptions<Buffer>,
  count: number,
): Promise<{ from: number; to: number }> {
  const to = reader.lastIndex
  let from = to + 1
  if (count === 0) return { from, to }

  try {
    for await (const { index } of reader.replay({ ...selection, to, reverse: true, limit: count })) from = index
    return { from, to }
  } catch (error) {
    const hasStartMoved = isLostBefore(error) && (error.index ?? Infinity) < reader.firstIndex
    if (!hasStartMoved || selection.from !== undefined) throw error
    // Newer entries may replace the deleted ones. The second search includes them, and ends at the oldest match.
    return findLast(reader, { ...selection, from: Math.max(from, reader.firstIndex) }, count)
  }
}
