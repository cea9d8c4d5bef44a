import { restoreArchive } from '../../extensions/ship/restoring/restore.js'
import { effectiveUid } from '../../file-system/node/chown.js'
import { bytesText } from '../../util/byte-size.js'
import { byteCount, time, wholeNumber } from '../support/parse.js'
import { note } from '../support/print.js'
import { withProgress } from '../support/progress.js'
import { type Context, Exit, isNatsUrl, isUrl, UsageError } from '../support/run.js'
import { isArchive, openStore, readKey, rejectFlags, S3_FLAGS, type StoreOptions } from '../support/store.js'
import type { StoredLog } from '../support/stored-log.js'
import { plural } from '../support/text.js'
import { reportCopy } from './backup.js'

interface Options extends StoreOptions {
  at?: string
  index?: string
  salvage?: boolean
  promote?: boolean
  maxBytes?: string
}

const POINT_FLAGS = ['at', 'index', 'salvage'] as const
const TAKEOVER_GUIDE = 'walrus-wal/docs/guides/archive.md#taking-over-with-another-copy'

export async function run([from, log]: [string, StoredLog], options: Options, context: Context): Promise<void> {
  const to = log.location
  if (isNatsUrl(from))
    throw new UsageError('<from> must be a backup or an archive. To copy a log in JetStream, run "walrus-wal backup"')
  if (!isUrl(to)) rejectFlags(options, ['maxBytes'], 'requires a log in JetStream')
  if (options.promote)
    rejectFlags(
      options,
      POINT_FLAGS,
      `cannot be combined with --promote. To continue from an earlier state, restore without --promote, and see ${TAKEOVER_GUIDE}`,
    )
  if (options.at !== undefined) rejectFlags(options, ['index'], 'cannot be combined with --at')
  if (!(await isArchive(from))) {
    rejectFlags(
      options,
      [...POINT_FLAGS, ...S3_FLAGS, 'promote', 'keyFile'],
      `requires an archive, but ${from} is not one`,
    )
    const given = { signal: context.signal, maxBytes: byteCount('--max-bytes', options.maxBytes) }
    const report = await withProgress('copying', context, onProgress => log.restore(from, { ...given, onProgress }))
    return reportCopy(to, report, { isRestore: true })
  }
  if (isUrl(to)) throw new UsageError('Restore or back up to a directory first, and then restore that to JetStream')

  const request = {
    at: time('--at', options.at),
    index: wholeNumber('--index', options.index),
    encryptionKey: await readKey(options),
    salvage: options.salvage,
    promote: options.promote,
    signal: context.signal,
  }
  const { report, isPartial, truncated, viewLosses } = await withProgress('restoring', context, onProgress =>
    restoreArchive(openStore(from, options), to, { ...request, onProgress }),
  )
  const { firstIndex, lastIndex } = report
  const advice = options.salvage
    ? ''
    : ', whose upload is unfinished. Until this log ships, a restore with --salvage to another directory may read them. That copy can lack other entries, so do not continue from it.'
  for (const lost of report.lostRanges)
    if (lost.lastIndex !== truncated?.lastIndex) note(`Lost entries ${lost.firstIndex} to ${lost.lastIndex}${advice}`)
  if (isPartial && request.at === undefined && request.index === undefined)
    note(`Warning: the upload of a backlog is unfinished, so the original log may have entries after ${lastIndex}.`)
  const content = lastIndex < firstIndex ? 'an empty log' : `entries ${firstIndex} to ${lastIndex}`
  const asOf = request.index === undefined ? ` as of ${new Date(report.at).toISOString()}` : ''
  note(`Restored ${content}${asOf} to ${to} (${plural(report.objects, 'object')}, ${bytesText(report.bytes)})`)
  if (options.promote) note(`${to} now owns ${from}. Stop the previous writer.`)
  else
    note(
      `${to} is a copy that cannot ship to ${from}. To replace a lost machine, restore with --promote, which fences the previous writer. To continue from this copy, see ${TAKEOVER_GUIDE}`,
    )
  if (effectiveUid() === 0)
    note(
      `${to} belongs to root. If the service runs as another user, give it the directory with "chown -R" before you start it. If you do not trust that user, move the directory aside and restore again with "sudo -u" instead. See walrus-wal/SECURITY.md#running-as-root`,
    )
  if (effectiveUid() === 0 && options.promote && !from.includes('://'))
    note(
      `The newest file in ${from}/objects also belongs to root. Other users cannot use the archive until they can read it. If you trust the user of the service, give it that file too.`,
    )

  for (const message of viewLosses) note(message)

  const lack = truncated
    ? `lacks entries ${truncated.firstIndex} to ${truncated.lastIndex}, which the log may still have had`
    : 'may lack entries that the log still had'
  const flags = options.salvage ? 'an earlier time with --at, and without --salvage,' : 'with --at'
  if (report.mayLackEntries)
    note(
      `Warning: ${to} ${lack} at index ${lastIndex}. Retention, a truncation or compact() has removed entries, and what replaces them may be missing too. To get a whole state, restore ${flags} to another directory.`,
    )
  if (truncated || report.lostViews.length > 0) throw new Exit(3)
}
