import type { VerifyReport } from '../core/types.js'
import { verifyWal } from '../integrity/verify.js'
import { print } from './print.js'
import { withProgress } from './progress.js'
import { type Context, Exit } from './run.js'
import { bytesText, plural } from './text.js'

/** `walrus verify`: exit 0 whole, 2 torn at the end only, 3 damaged. */
export async function run(
  [directory]: [string],
  { json, progress }: { json?: boolean; progress?: boolean },
  context: Context,
): Promise<void> {
  const { signal, isTerminal } = context
  const report = await withProgress('verifying', { isTerminal, progress }, onProgress =>
    verifyWal(directory, { signal, ...(onProgress === undefined ? {} : { onProgress }) }),
  )
  await print(json ? `${JSON.stringify(report, undefined, 2)}\n` : reportText(directory, report), context)
  const exitCode = exitCodeOf(report)
  if (exitCode !== 0) throw new Exit(exitCode)
}

function exitCodeOf({ findings }: VerifyReport): number {
  if (findings.length === 0) return 0
  return findings.every(({ kind }) => kind === 'torn') ? 2 : 3
}

function reportText(directory: string, report: VerifyReport): string {
  const { entries, bytes, segments, findings, throughPageCache } = report
  const lines = findings.map(({ kind, message }) => `${kind}: ${message}`)
  lines.push(
    `${plural(entries, 'entry', 'entries')}, ${bytesText(bytes)} in ${plural(segments.length, 'segment')} of ${directory}: ${verdict(directory, report)}`,
  )
  if (throughPageCache) lines.push('Read through the page cache: damage below it would not be seen.')
  return `${lines.join('\n')}\n`
}

function verdict(directory: string, { findings }: VerifyReport): string {
  if (findings.length === 0) return 'whole'
  if (findings.every(({ kind }) => kind === 'torn'))
    return 'torn at its end, which the next opening takes care of; nothing that was acknowledged is concerned'
  return `damaged, ${plural(findings.length, 'finding')}. walrus repair ${directory} says what can be kept`
}
