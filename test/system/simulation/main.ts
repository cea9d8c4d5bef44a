// Runs random applications against a random world in virtual time. See docs/internals/testing.md.
//
//   npm run soak -- simulate --minutes 5          fresh seeds until the time is up (default: one minute)
//   npm run soak -- simulate --seed 7             one seed
//   npm run soak -- simulate --seed 1 --count 50  consecutive seeds; --minutes also works here
//   npm run soak -- simulate FILE...              stored scenarios
//   npm run soak -- simulate --sweep 50           fails every 50th I/O call of a service; --seed chooses which
//
//   --application NAME  generates only this kind of application
//   --only PATTERN      runs only the points of a sweep whose label matches
//   --trace             prints the scenario and what happens
//   --alarm PREFIX      ignores other alarms, and stops at the first run that raises this one
//   --shrink            shrinks each failing scenario
//   --control NAME      breaks a line of the product first, see controls.ts
//   --fingerprints      prints a hash of each run
//
// The scenario of each failing seed is written to build/simulation/SEED.json.
import { readFileSync, writeFileSync } from 'node:fs'
import { parseArgs } from 'node:util'
import { countUses, tallies, uses } from './exceptions.js'
import type { Scenario } from './run.js'
import { clock, installVirtualTime, MINUTE, real } from './time.js'

const { values, positionals: files } = parseArgs({
  allowPositionals: true,
  options: {
    minutes: { type: 'string' },
    seed: { type: 'string' },
    count: { type: 'string' },
    sweep: { type: 'string' },
    only: { type: 'string' },
    application: { type: 'string' },
    trace: { type: 'boolean' },
    alarm: { type: 'string' },
    shrink: { type: 'boolean' },
    control: { type: 'string' },
    fingerprints: { type: 'boolean' },
  },
})
const hasSize = values.seed !== undefined || values.count !== undefined
const firstSeed = Number(values.seed ?? Date.now() % 1_000_000_000)
const minutes = Number(values.minutes ?? (hasSize ? Infinity : 1))
const count = Number(values.count ?? (hasSize && values.minutes === undefined ? 1 : Number.MAX_SAFE_INTEGER))
if (!Number.isSafeInteger(firstSeed)) throw new TypeError('--seed must be an integer')
if (!Number.isSafeInteger(count) || count < 1) throw new TypeError('--count must be a positive integer')
if (!(minutes > 0)) throw new TypeError('--minutes must be a positive number')
const stride = Number(values.sweep ?? 1)
if (!Number.isSafeInteger(stride) || stride < 1) throw new TypeError('--sweep must be a positive integer')

// Most of the cost of an error is its stack, and a run creates thousands of errors.
if (!values.trace) Error.stackTraceLimit = 0
installVirtualTime()
const { generate, simulate } = await import('./applications.js')
const { shrink } = await import('./shrink.js')
const { faultPoints } = await import('./sweep/application.js')

async function* scenarios(): AsyncGenerator<[label: string, scenario: Scenario]> {
  for (const file of files) yield [file, JSON.parse(readFileSync(file, 'utf8'))]
  if (files.length > 0) return

  if (values.sweep !== undefined) {
    const wanted = new RegExp(values.only ?? '')
    for await (const point of faultPoints(stride, firstSeed)) if (wanted.test(point[0])) yield point
    return
  }

  const deadline = real.now() + minutes * MINUTE
  for (let seed = firstSeed; seed - firstSeed < count && real.now() < deadline; seed++)
    yield [`seed ${seed}`, generate(seed, values.application)]
}

/** JSON with one line for each property, and for each item of an array. */
function format(scenario: Scenario): string {
  const list = (items: unknown[]) => `[\n${items.map(item => `    ${JSON.stringify(item)}`).join(',\n')}\n  ]`
  const lines = Object.entries(scenario).map(
    ([name, value]) => `  "${name}": ${Array.isArray(value) ? list(value) : JSON.stringify(value)}`,
  )
  return `{\n${lines.join(',\n')}\n}\n`
}

let [runs, failures, simulatedMs] = [0, 0, 0]
for await (const [label, scenario] of scenarios()) {
  if (values.trace) console.log(format(scenario))
  const run = await simulate(scenario, { trace: values.trace, stopAt: values.alarm })
  runs++
  countUses()
  simulatedMs += clock.now
  if (values.fingerprints) console.log(`${label}: fingerprint ${run.fingerprint}`)

  const alarms = [...run.alarms].filter(([name]) => name.startsWith(values.alarm ?? ''))
  if (alarms.length === 0) continue
  failures++
  for (const [name, detail] of alarms) console.log(`${label}: ${name} ${detail}`)

  const text = format(values.shrink ? await shrink(scenario, alarms[0]![0]) : scenario)
  const file = `build/simulation/${scenario.seed}.json`
  if (values.shrink || files.length === 0) writeFileSync(file, text)
  if (values.shrink) console.log(`${file}:\n${text}`)
  if (values.alarm !== undefined) break
}

const { user, system } = process.cpuUsage()
const [hours, cpuSeconds] = [simulatedMs / (60 * MINUTE), (user + system) / 1e6].map(value => value.toFixed(1))
const source = files.length > 0 ? '' : ` from seed ${firstSeed}`
console.log(`${runs} runs${source}, ${failures} with alarms: ${hours} simulated hours in ${cpuSeconds} s of CPU`)
if (runs > 1) {
  const list = (counts: Map<string, number>) =>
    [...counts]
      .sort(([, a], [, b]) => b - a)
      .map(([name, count]) => `${name} ${count}`)
      .join(', ')
  console.log(`Runs in which each exception excused something: ${list(uses)}`)
  console.log(`Samples with deliverable entries, for the stall oracle: ${list(tallies)}`)
}
process.exitCode = failures === 0 ? 0 : 1
