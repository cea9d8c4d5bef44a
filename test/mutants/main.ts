import { readFileSync } from 'node:fs'
import { stripVTControlCharacters } from 'node:util'
import { runNode } from '../helpers/process.js'
import { MUTANTS } from './table.js'

/**
 * Applies each mutant in turn and runs the suites that must detect it.
 * Usage: npm run mutants -- [--sample n] [name filter...]
 */
const args = process.argv.slice(2)
const sample = args[0] === '--sample' ? Number(args.splice(0, 2)[1]) : 1
const selected = MUTANTS.filter(
  ({ name }, i) => i % sample === 0 && (args.length === 0 || args.some(part => name.includes(part))),
)
const survivors: string[] = []
for (const { name, file, from, suites } of selected) {
  if (readFileSync(file, 'utf8').split(from).length !== 2)
    throw new Error(`${file}: the source text of mutant '${name}' no longer matches`)
  process.env['WALRUS_MUTANT'] = name
  const started = Date.now()
  const { ended, output } = await runNode(['node_modules/vitest/vitest.mjs', 'run', '--bail', '1', ...suites], {
    cwd: process.cwd(),
    timeoutMs: 600_000,
  })
  const isKilled = ended !== 0
  if (!isKilled) survivors.push(name)
  const seconds = ((Date.now() - started) / 1000).toFixed(1)
  console.log(`${isKilled ? 'killed' : 'SURVIVED'} in ${seconds} s: ${name}`)
  const end = ended === 'SIGKILL' ? 'timeout' : firstFailure(stripVTControlCharacters(output))
  if (isKilled) console.log(`  by ${end}`)
}
console.log(`mutants killed: ${selected.length - survivors.length} of ${selected.length}`)
process.exitCode = survivors.length === 0 ? 0 : 1

/** Returns the first failure, so that a reader can distinguish a real detection from a timeout. */
function firstFailure(output: string): string {
  const test = /^ *FAIL +(.*)$/m.exec(output)?.[1] ?? 'a suite that did not load'
  const reason = /^\w*Error: .*$/m.exec(output)?.[0] ?? ''
  return `${test}: ${reason.slice(0, 160)}`
}
