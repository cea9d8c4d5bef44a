import { verifyArchive } from '../../extensions/ship/archive/verify.js'
import type { ArchiveReport } from '../../extensions/ship/types.js'
import { bytesText } from '../../util/byte-size.js'
import { wholeNumber } from '../support/parse.js'
import { print, printJson } from '../support/print.js'
import { withProgress } from '../support/progress.js'
import { type Context, Exit } from '../support/run.js'
import { openStore, readKey, type StoreOptions } from '../support/store.js'
import { plural } from '../support/text.js'

interface Options extends StoreOptions {
  full?: boolean
  allowGapsTo?: string
  json?: boolean
}

export async function run([location]: [string], options: Options, context: Context): Promise<void> {
  const { signal } = context
  const { full = false, json } = options
  const allowGapsTo = wholeNumber('--allow-gaps-to', options.allowGapsTo)
  const encryptionKey = await readKey(options)
  const report = await withProgress('verifying', context, onProgress =>
    verifyArchive(openStore(location, options), { signal, full, allowGapsTo, encryptionKey, onProgress }),
  )
  await (json ? printJson(report, context) : print(`${formatReport(location, report, full)}\n`, context))
  if (!report.ok) throw new Exit(3)
}

function formatReport(location: string, report: ArchiveReport, full: boolean): string {
  const { findings, firstIndex, lastIndex, oldestAt, newestAt } = report
  const lines = findings.map(({ message }) => message)
  if (report.expired)
    lines.push('Warning: the oldest objects are missing but were not pruned. Check for lifecycle rules.')
  if (report.unfinished)
    lines.push(
      `Warning: the upload of a backlog is unfinished, so a restore ends at entry ${lastIndex}. Keep the log until its shipper has caught up.`,
    )
  lines.push(
    `Newest state: ${lastIndex < firstIndex ? 'empty' : `entries ${firstIndex} to ${lastIndex}`}, generation ${report.generation}`,
    `Restore window: ${new Date(oldestAt).toISOString()} to ${new Date(newestAt).toISOString()}`,
    `Oldest segment copy: ${new Date(report.oldestCopyAt).toISOString()}`,
    `Stored: ${plural(report.segments, 'segment')} in ${plural(report.objects, 'object')}, ${bytesText(report.bytes)}`,
    `${location}: ${formatResult(report, full)}`,
  )
  return lines.join('\n')
}

function formatResult({ findings, lostViews, gaps }: ArchiveReport, full: boolean): string {
  const newGaps = findings.filter(({ kind }) => kind === 'gap')
  if (findings.length > lostViews.length + newGaps.length)
    return `corrupt (${plural(findings.length, 'finding')}). "walrus-wal restore --salvage" recovers the intact entries.`
  if (lostViews.length > 0) return `${plural(lostViews.length, 'lost view')}. A restore still recovers the entries.`
  if (newGaps.length > 0)
    return `${plural(newGaps.length, 'gap')}. A restore still recovers the other entries. To accept the loss, pass --allow-gaps-to ${newGaps.at(-1)!.lastIndex}.`
  const result = gaps.length > 0 ? `OK, with ${plural(gaps.length, 'accepted gap')}` : 'OK'
  return full ? result : `${result} (sizes and metadata only; --full also checks the data)`
}
