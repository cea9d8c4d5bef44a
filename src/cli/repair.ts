import { createInterface } from 'node:readline/promises'
import type { RepairReport } from '../core/types.js'
import { repairWal } from '../integrity/repair.js'
import { oneOf } from './parse.js'
import { note, print } from './print.js'
import { withProgress } from './progress.js'
import { type Context, Exit, UsageError } from './run.js'
import { countText, plural } from './text.js'

interface RepairOptions {
  strategy?: string
  output?: string
  dryRun?: boolean
  yes?: boolean
  progress?: boolean
}

/** `walrus repair`: tells what a repair would keep, asks, and writes it into a new directory. */
export async function run([directory]: [string], options: RepairOptions, context: Context): Promise<void> {
  const strategy = oneOf('--strategy', options.strategy, ['truncate-at-damage', 'salvage']) ?? 'truncate-at-damage'
  const { output, progress } = options
  const { signal, isTerminal } = context
  const repair = (dryRun: boolean) =>
    withProgress(dryRun ? 'reading' : 'writing', { isTerminal, progress }, onProgress =>
      repairWal(directory, {
        strategy,
        dryRun,
        signal,
        ...(output === undefined ? {} : { output }),
        ...(onProgress === undefined ? {} : { onProgress }),
      }),
    )
  const planned = await repair(true)
  await print(planText(planned), context)
  if (options.dryRun) return
  if (!options.yes) await ask(`Write them into ${planned.output}?`, context)
  const done = await repair(false)
  note(`${done.output} is written. Look at it, then put it in the place of ${directory}.`)
}

function planText({ findings, keptEntries, lostRanges, consumers, output, strategy }: RepairReport): string {
  const lines = findings.map(({ kind, message }) => `${kind}: ${message}`)
  lines.push(`${strategy} keeps ${plural(keptEntries, 'entry', 'entries')} in ${output}`)
  for (const { firstIndex, lastIndex, count } of lostRanges)
    lines.push(`lost: ${countText(count)}, ${countText(firstIndex)} to ${countText(lastIndex)}`)
  if (lostRanges.length === 0) lines.push('nothing is lost')
  lines.push(...consumers.map(consumerText))
  return `${lines.join('\n')}\n`
}

function consumerText({ name, checkpointIndex, repairedIndex, error }: RepairReport['consumers'][number]): string {
  if (error !== undefined) return `consumer ${name} has to seek: ${error.message}`
  const goesOn = `consumer ${name} goes on behind entry ${countText(repairedIndex ?? 0)}`
  return repairedIndex === checkpointIndex ? goesOn : `${goesOn}; it had come to ${countText(checkpointIndex ?? 0)}`
}

async function ask(question: string, { signal }: Context): Promise<void> {
  if (!process.stdin.isTTY) throw new UsageError(`${question} Nobody is there to answer: say --yes or --dry-run.`)
  const terminal = createInterface({ input: process.stdin, output: process.stderr })
  try {
    const answer = await terminal.question(`${question} [y/N] `, { signal })
    if (!/^y(es)?$/i.test(answer.trim())) throw new Exit(1)
  } finally {
    terminal.close()
  }
}
