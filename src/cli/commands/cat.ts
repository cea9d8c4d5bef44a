import { findLineRuns, type LineRun } from '../../codec/binary/line-runs.js'
import { internalsOf } from '../../common/internals.js'
import type { Entry } from '../../common/types/entries.js'
import type { WalFollower } from '../../common/types/log.js'
import type { Cursor, ReplayOptions } from '../../common/types/reading.js'
import { assertNoneHidden } from '../../engine/errors.js'
import { iterate } from '../../streams/iterator.js'
import { cursorSource } from '../../streams/reading/cursor-source.js'
import { replayRequest } from '../../streams/reading/read-options.js'
import { withClosing } from '../../util/promises.js'
import { ENTRY_FORMATS, noteGaps, printEntries } from '../support/entry-format.js'
import { encodingNamed } from '../support/open.js'
import { entryFilter, oneOf, time, wholeNumber } from '../support/parse.js'
import { note } from '../support/print.js'
import { type Context, UsageError } from '../support/run.js'
import type { StoredLog } from '../support/stored-log.js'

interface Options {
  key?: string
  keyPrefix?: string
  from?: string
  to?: string
  since?: string
  until?: string
  filter?: string
  limit?: string
  format?: string
}

export async function run([log]: [StoredLog], options: Options, context: Context): Promise<void> {
  const format = oneOf('--format', options.format, ENTRY_FORMATS) ?? 'table'
  const limit = wholeNumber('--limit', options.limit)
  const { from, to, since, until } = parseRange(options)
  const encoding = encodingNamed(await log.encodingName())
  const matches = await entryFilter(options.filter, encoding)
  // Timestamps need not increase, so seeking to --since does not exclude every older entry.
  const matchesInTime = (entry: Entry<Buffer>) =>
    entry.timestamp >= since && entry.timestamp <= until && (matches?.(entry) ?? true)
  const filter = (options.since ?? options.until) === undefined ? matches : matchesInTime
  await withClosing(await log.follow(), async reader => {
    const { firstIndex, lastIndex } = reader
    if (from !== undefined && Math.max(from, 1) < firstIndex) note(`walrus-wal: the log starts at index ${firstIndex}`)
    noteGaps(reader, from, to)
    const { key } = options
    if (key !== undefined && from === undefined) await noteMissingVersions(reader, key)
    const byTime = since > 0 ? { timestamp: since } : 'start'
    const start = from === undefined ? byTime : Math.min(Math.max(from, firstIndex), lastIndex + 1)
    const selection: ReplayOptions<Buffer> = {
      ...(key !== undefined && { key }),
      ...(options.keyPrefix !== undefined && { keyPrefix: options.keyPrefix }),
      from: start,
      to,
      filter,
      skipGaps: true,
      signal: context.signal,
    }
    const printsRuns = format === 'ndjson' && encoding.name === 'json' && limit === undefined
    const entries = printsRuns ? replayInRuns(reader, selection) : reader.replay(selection)
    const printed = await printEntries(entries.chunks(), { format, encoding, limit }, context)
    if (printed !== limit) assertNoneHidden(reader, to)
  })
}

/** Lets the writer of readable({ as: 'ndjson' }) serialize the plain entries. All others keep their stored bytes. */
function replayInRuns(reader: WalFollower<Buffer>, selection: ReplayOptions<Buffer>): Cursor<Buffer> {
  const { log } = internalsOf(reader)!
  const findRuns = (stored: readonly Entry<Buffer>[]) => findLineRuns(stored, '')
  const decode = Object.assign((stored: Buffer): Buffer | LineRun => stored, { findRuns })
  const source = cursorSource(log, options => log.cursor({ ...options, decode, failsIfBehind: true }))
  return iterate(source, replayRequest(selection))
}

async function noteMissingVersions(reader: WalFollower<Buffer>, key: string): Promise<void> {
  const { first, last } = await reader.versions(key)
  if (first > last && last > 0) note(`walrus-wal: '${key}' was deleted at version ${last}`)
  else if (first > 1) note(`walrus-wal: the retained history of '${key}' starts at version ${first}`)
}

function parseRange(options: Options) {
  const from = wholeNumber('--from', options.from)
  const to = wholeNumber('--to', options.to)
  const since = time('--since', options.since) ?? -Infinity
  const until = time('--until', options.until) ?? Infinity
  if ((from ?? 0) > (to ?? Infinity)) throw new UsageError(`--from ${from} is after --to ${to}`)
  if (since > until) throw new UsageError(`--since ${options.since} is after --until ${options.until}`)
  return { from, to, since, until }
}
