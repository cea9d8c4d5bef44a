import { CORRUPTION_RUNBOOK, KEEP_ADVICE } from '../../common/corruption.js'
import { holdKind } from '../../common/hold-kind.js'
import type { RepairReport } from '../../common/types/reports.js'
import { repairWal } from '../../integrity/repair.js'
import { confirm } from '../support/confirm.js'
import { oneOf } from '../support/parse.js'
import { note, print } from '../support/print.js'
import { withProgress } from '../support/progress.js'
import { type Context, UsageError } from '../support/run.js'
import { countText, linesText, plural } from '../support/text.js'

const TRY_COPIES_FIRST = `A repair loses entries. An archive or a backup may have them, so first see ${CORRUPTION_RUNBOOK}`

interface Options {
  forceUnlock?: boolean
  strategy?: string
  output?: string
  dryRun?: boolean
  yes?: boolean
}

export async function run([directory]: [string], options: Options, context: Context): Promise<void> {
  const requested = oneOf('--strategy', options.strategy, ['truncate-at-damage', 'salvage'])
  const { output, forceUnlock } = options
  const { signal } = context
  const repair = (strategy: RepairReport['strategy'], dryRun: boolean) =>
    withProgress(dryRun ? 'planning' : 'writing', context, onProgress =>
      repairWal(directory, { strategy, dryRun, signal, output, forceUnlock, onProgress }),
    )
  const salvage = await repair('salvage', true)
  const truncate = await repair('truncate-at-damage', true)
  const findings = salvage.findings
    .filter(({ kind }) => kind !== 'snapshot')
    .map(({ kind, message }) => `${kind}: ${message}`)
  const alternatives = salvage.lostRanges.length > 0 ? [TRY_COPIES_FIRST] : []
  await print(linesText([...findings, ...alternatives, ...planLines(salvage), ...planLines(truncate)]), context)
  // Choosing between gaps and a shorter history depends on the application, so it has no default.
  const hasTradeoff = salvage.lostRanges.length > 0 && salvage.keptEntries !== truncate.keptEntries
  const strategy = requested ?? (hasTradeoff ? undefined : 'salvage')
  if (options.dryRun) return note(`dry run: ${strategy ?? 'the chosen --strategy'} would write ${salvage.output}`)
  if (strategy === undefined)
    throw new UsageError('both strategies lose entries. Choose --strategy salvage or --strategy truncate-at-damage.')
  if (!options.yes) await confirm(`Write ${salvage.output} using ${strategy}?`, context)
  const report = await repair(strategy, false)
  note(
    `wrote ${plural(report.keptEntries, 'entry', 'entries')} to ${report.output}. Check it, then swap it with ${directory} as the runbook describes. ${KEEP_ADVICE}`,
  )
}

function planLines({ strategy, keptEntries, lostRanges, findings, warnings, consumers }: RepairReport): string[] {
  const lost = lostRanges.reduce((sum, { count }) => sum + count, 0)
  // A view moves its own hold when it starts, and nobody else may seek it.
  const ordinary = consumers.filter(({ name }) => holdKind(name) !== 'view')
  return [
    `${strategy} keeps ${plural(keptEntries, 'entry', 'entries')} and loses ${countText(lost)}`,
    ...lostRanges.map(({ firstIndex, lastIndex }) => `  lost: ${firstIndex} to ${lastIndex}`),
    ...warnings.map(warning => `  warning: ${warning}`),
    ...findings.filter(({ kind }) => kind === 'snapshot').map(({ message }) => `  warning: ${message}`),
    ...ordinary.map(({ name, checkpointIndex, repairedIndex, error }) => {
      if (error !== undefined) return `  consumer ${name} needs a seek: ${error.message}`
      const change = repairedIndex === checkpointIndex ? 'stays at' : `moves from ${checkpointIndex} to`
      return `  consumer ${name}: checkpoint ${change} ${repairedIndex}`
    }),
  ]
}
