import { createInterface } from 'node:readline/promises'
import { withClosing } from '../../util/promises.js'
import { type Context, Exit, UsageError } from './run.js'

/** Exits with status 1 unless the user agrees. */
export async function confirm(question: string, { signal }: Context): Promise<void> {
  if (!process.stdin.isTTY)
    throw new UsageError('cannot ask for confirmation without a terminal. Pass --yes to proceed without it.')
  await withClosing(createInterface({ input: process.stdin, output: process.stderr }), async terminal => {
    // Ctrl+C and Ctrl+D reject the question.
    const answer = await terminal.question(`${question} [y/N] `, { signal }).catch(() => 'no')
    if (!/^y(es)?$/i.test(answer.trim())) throw new Exit(1)
  })
}
