import type { VerifyReport } from '../../common/types/reports.js'
import { verdict } from '../../extensions/admin/findings.js'
import { bytesText } from '../../util/byte-size.js'
import { print, printJson } from '../support/print.js'
import { withProgress } from '../support/progress.js'
import { type Context, Exit, isUrl } from '../support/run.js'
import type { StoredLog } from '../support/stored-log.js'
import { linesText, plural } from '../support/text.js'

export async function run(
  [log]: [StoredLog],
  { json, allowGaps }: { json?: boolean; allowGaps?: boolean },
  context: Context,
): Promise<void> {
  const { signal } = context
  const report = await withProgress('verifying', context, onProgress => log.verify({ signal, onProgress }))
  await (json ? printJson(report, context) : print(reportText(log.location, report), context))
  const problems = report.findings.filter(({ kind }) => kind !== 'gap' || !allowGaps)
  if (problems.length > 0) throw new Exit(problems.every(({ kind }) => kind === 'torn') ? 2 : 3)
}

function reportText(directory: string, report: VerifyReport): string {
  const { entries, bytes, segments, findings, throughPageCache } = report
  const source = isUrl(directory) ? 'from any replica' : `in ${plural(segments.length, 'segment')}`
  const hasOnlyGaps = findings.length > 0 && findings.every(({ kind }) => kind === 'gap')
  return linesText([
    ...findings.map(({ kind, message }) => `${kind}: ${message}`),
    `verified ${plural(entries, 'entry', 'entries')} ${source}, ${bytesText(bytes)} read`,
    ...(throughPageCache ? ['Reads used the page cache, which can hide corruption on the disk.'] : []),
    `${directory}: ${verdict(findings, isUrl(directory) ? undefined : directory)}${hasOnlyGaps ? ' (see --allow-gaps)' : ''}`,
  ])
}
