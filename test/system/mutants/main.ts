import { parseArgs } from 'node:util'
import { execFileSync } from '../../helpers/sync-process.js'
import { Checkout, type TestResult } from './checkout.js'
import type { Mutant } from './mutant.js'
import { MUTANTS } from './table.js'

/**
 * Applies each mutant and runs the suites that must detect it. A failure counts only if that test passes without the mutant.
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

interface Verdict {
  outcome: 'killed' | 'SURVIVED' | 'INVALID'
  detail: string
  killer?: TestResult
}

const checkouts = Array.from({ length: Number(values.jobs) }, () => new Checkout())
process.on('exit', () => {
  for (const checkout of checkouts) checkout.remove()
})

const verdicts: Verdict[] = []
const queue = selected.values()
await Promise.all(
  checkouts.map(async checkout => {
    for (const mutant of queue) {
      const started = Date.now()
      const verdict = await checkout
        .withBug(mutant, () => judge(mutant, checkout))
        .catch((error: Error): Verdict => ({ outcome: 'INVALID', detail: error.message }))
      verdicts.push(verdict)
      const seconds = ((Date.now() - started) / 1000).toFixed(1)
      console.log(`${verdict.outcome} in ${seconds} s: ${mutant.name}\n  ${verdict.detail}`)
    }
  }),
)
const falseKills = await failingWithoutMutant(verdicts.flatMap(({ killer }) => killer ?? []))
for (const { suite, fullName } of falseKills) console.log(`FAILS WITHOUT A MUTANT: ${suite} > ${fullName}`)
const killed = verdicts.filter(({ outcome }) => outcome === 'killed').length - falseKills.length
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

/** Most suites never load dist/, so it is built only for a mutant that has survived without it. */
async function judge(mutant: Mutant, checkout: Checkout): Promise<Verdict> {
  const verdict = await runSuites(mutant, checkout)
  if (verdict.outcome !== 'SURVIVED') return verdict
  checkout.build()
  return runSuites(mutant, checkout)
}

/** Runs the suites in order until a test fails. A mutant that fails only because it is not valid code proves nothing. */
async function runSuites({ suites, tests }: Mutant, checkout: Checkout): Promise<Verdict> {
  const narrowing = tests === undefined ? [] : ['--testNamePattern', tests]
  for (const suite of suites) {
    const { hasPassed, output, results } = await checkout.test('--bail=1', ...narrowing, suite)
    if (hasPassed) continue
    // An endless loop fails no test, but eventually exhausts the worker's heap.
    if (output.includes('heap out of memory')) return { outcome: 'killed', detail: `${suite}: out of memory` }
    const killer = results.find(({ status }) => status === 'failed')
    if (killer === undefined) return { outcome: 'INVALID', detail: `${suite} failed outside its tests:\n${output}` }

    const reason = killer.failureMessages[0]!.split('\n')[0]!
    const detail = `${killer.suite} > ${killer.fullName}: ${reason.slice(0, 160)}`
    if (/is not defined|^TypeError: .* is not a function/.test(reason)) return { outcome: 'INVALID', detail }
    // Load can cause a timeout too, so it must repeat. The JSON report has this placeholder for Vitest's own timeouts.
    const hasTimedOut = /timed out|STACK_TRACE_ERROR/i.test(reason)
    if (hasTimedOut && (await checkout.test(...selectionOf([killer]))).hasPassed)
      return { outcome: 'INVALID', detail: `${detail}, but only once` }
    return { outcome: 'killed', detail, killer }
  }
  return { outcome: 'SURVIVED', detail: suites.join(', ') }
}

async function failingWithoutMutant(killers: TestResult[]): Promise<TestResult[]> {
  if (killers.length === 0) return []
  const { results } = await checkouts[0]!.test(...selectionOf(killers))
  return killers.filter(killer => {
    const runs = results.filter(({ suite, fullName }) => suite === killer.suite && fullName === killer.fullName)
    return runs.length === 0 || runs.some(({ status }) => status !== 'passed')
  })
}

/** Returns the arguments with which Vitest runs these tests. */
function selectionOf(tests: TestResult[]): string[] {
  const names = new Set(tests.map(({ fullName }) => fullName.replace(/[$()*+.?[\\\]^{|}]/g, '\\$&')))
  return ['--testNamePattern', [...names].join('|'), ...new Set(tests.map(({ suite }) => suite))]
}
