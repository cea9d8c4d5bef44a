import { readFileSync } from 'node:fs'
import { parseArgs, stripVTControlCharacters } from 'node:util'
import { applyBreak, brokenFiles } from '../../helpers/breaks.js'
import { runNode } from '../../helpers/process.js'
import { execFileSync } from '../../helpers/sync-process.js'
import type { Mutant } from './mutant.js'
import { MUTANTS } from './table.js'

/**
 * Applies each mutant and runs the suites that must detect it. They must pass without a mutant.
 * Usage: npm run soak -- mutants [part of a mutant's name or source path]...
 *
 *   --table name    only this file of tables/. Can be repeated
 *   --since commit  only the mutants of files that have changed since this commit
 *   --sample n      only every nth mutant
 *   --jobs n        mutants that run at once (default 2)
 */
const { values, positionals: filters } = parseArgs({
  options: {
    table: { type: 'string', multiple: true },
    since: { type: 'string' },
    sample: { type: 'string', default: '1' },
    jobs: { type: 'string', default: '2' },
  },
  allowPositionals: true,
})
const candidates = values.table === undefined ? MUTANTS : (await Promise.all(values.table.map(loadTable))).flat()
const changedFiles = values.since === undefined ? undefined : filesChangedSince(values.since)
const selected = candidates
  .filter(mutant => matchesFilters(mutant) && (changedFiles?.includes(mutant.file) ?? true))
  .filter((_, i) => i % Number(values.sample) === 0)
const VITEST = ['node_modules/vitest/vitest.mjs', 'run', '--bail=1', '--experimental.fsModuleCache']

let killed = 0
const queue = selected.values()
await Promise.all(
  Array.from({ length: Number(values.jobs) }, async () => {
    for (const mutant of queue) {
      const started = Date.now()
      const { outcome, detail } = await run(mutant)
      if (outcome === 'killed') killed++
      console.log(`${outcome} in ${((Date.now() - started) / 1000).toFixed(1)} s: ${mutant.name}\n  ${detail}`)
    }
  }),
)
console.log(`mutants killed: ${killed} of ${selected.length}`)
process.exitCode = killed > 0 && killed === selected.length ? 0 : 1

/** `name` is a file in `tables/`, without its extension. */
async function loadTable(name: string): Promise<Mutant[]> {
  const exported: Record<string, Mutant[]> = await import(`./tables/${name}.js`)
  return Object.values(exported).flat()
}

/** A file that has only moved does not count. */
function filesChangedSince(commit: string): string[] {
  const diff = ['diff', '--name-only', '--find-renames=100%', '--diff-filter=AM', commit, '--', 'src']
  return execFileSync('git', diff, { encoding: 'utf8' }).split('\n')
}

function matchesFilters({ name, file }: Mutant): boolean {
  return filters.length === 0 || filters.some(part => name.includes(part) || file.includes(part))
}

/** Runs the suites in order until a test fails. A mutant that fails only because it is not valid code proves nothing. */
async function run(mutant: Mutant) {
  const { name, suites, tests } = mutant
  try {
    for (const file of brokenFiles(mutant)) applyBreak(mutant, file, readFileSync(file, 'utf8'))
  } catch (error) {
    return { outcome: 'INVALID', detail: (error as Error).message }
  }
  const env = { ...process.env, WALRUS_MUTANT: name }
  const narrowing = tests === undefined ? [] : ['--testNamePattern', tests]
  for (const suite of suites) {
    const result = await runNode([...VITEST, ...narrowing, suite], { cwd: process.cwd(), timeoutMs: 600_000, env })
    if (result.ended === 0) continue
    const output = stripVTControlCharacters(result.output)
    const test = /^ *FAIL +(.* > .*)$/m.exec(output)?.[1]
    const reason = /^\w*Error: .*$/m.exec(output)?.[0] ?? `ended with ${result.ended}`
    // An endless loop fails no test, but eventually exhausts the worker's heap.
    const hasFailed = test !== undefined || output.includes('heap out of memory')
    const isValid = hasFailed && !/is not defined|^TypeError: .* is not a function/.test(reason)
    return { outcome: isValid ? 'killed' : 'INVALID', detail: `${test ?? suite}: ${reason.slice(0, 160)}` }
  }
  return { outcome: 'SURVIVED', detail: suites.join(', ') }
}
