// Usage: npm run soak -- all [--minutes 60] [--seed N] [step ...]
// Runs the long tests within a time budget. Requires root and `scripts/install-test-tools.sh --soak`.
//
// Each step is a sequence of short jobs. The next job always comes from the step that has used the least time, so every
// budget is spread over all steps.
import { execSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, mkdirSync, openSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { delimiter, resolve } from 'node:path'
import { parseArgs } from 'node:util'

const OUTPUT = 'build/soak'
const PROGRAMS = ['crash', 'fuzz', 'kills', 'mutants', 'repair', 'rig']
const CRASH = 'node --single-threaded-gc build/crash/test/system/crash/main.js'
const MATRICES = ['loaders', 'streams', 'bundlers', 'runtimes', 'types', 'package-managers']
/** Together they fail each I/O call of the simulator's service. */
const SWEEP_JOBS = 100
/** A job that runs this long has hung, and fails. */
const JOB_TIMEOUT_MS = 20 * 60_000

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    minutes: { type: 'string', default: '60' },
    seed: { type: 'string', default: String(Date.now() % 1_000_000) },
  },
})
const [minutes, firstSeed] = [Number(values.minutes), Number(values.seed)]
if (!(minutes > 0)) exitWithUsage(`--minutes must be a positive number, got "${values.minutes}".`)
if (!Number.isSafeInteger(firstSeed) || firstSeed < 0)
  exitWithUsage(`--seed must be a non-negative integer, got "${values.seed}".`)
const deadline = Date.now() + minutes * 60_000
/** The approximate duration of a job whose size can be chosen. */
const seconds = Math.ceil(Math.min(60, minutes * 2))

/** Each step returns its shell commands: a list, or a function of a seed if the step can be repeated without end. */
const STEPS = {
  crash: () => seed => `${CRASH} --minutes ${seconds / 60} --seed ${seed}`,
  async faults() {
    const { WORKLOADS } = await import(resolve('build/crash/test/system/crash/workloads.js'))
    const { POLICIES } = await import(resolve('build/crash/test/system/crash/workload.js'))
    const policies = rotate(Object.keys(POLICIES))
    // Every workload has its turn before the first one runs again, with another policy.
    return policies.flatMap((_, round) =>
      rotate(WORKLOADS).map(({ name }, position) => {
        const policy = policies[(round + position) % policies.length]
        return `${CRASH} --only fault --stride 24 --workload ${name} --policy ${policy} --seed ${firstSeed + round}`
      }),
    )
  },
  sweep: () =>
    Array.from(
      { length: SWEEP_JOBS },
      (_, job) => `node scripts/soak.mjs simulate --sweep ${SWEEP_JOBS} --seed ${firstSeed + job}`,
    ),
  claims: () => seed => `${CRASH} --only claims --minutes ${seconds / 60} --seed ${seed}`,
  corruption: () => seed =>
    `node build/crash/test/system/crash/structure/main.js --count ${seconds * 100} --seed ${seed}`,
  fuzz: () => seed => `node build/fuzz/test/system/fuzz/main.js --minutes ${seconds / 60} --seed ${seed}`,
  repair: () => seed => `node build/repair/test/system/repair/main.js --minutes ${seconds / 60} --seed ${seed}`,
  simulation: () => seed => `node scripts/soak.mjs simulate --minutes ${seconds / 60} --seed ${seed}`,
  kill9: () => seed => `node build/kills/main.js log --rounds ${seconds * 2} --seed ${seed}`,
  drill: () => seed => `node build/kills/main.js archive --rounds ${seconds} --seed ${seed}`,
  consumers: () => seed => `node build/kills/main.js consumers --rounds ${Math.max(10, seconds)} --seed ${seed}`,
  archive: () => seed =>
    `SEED=${seed} SEEDS=${seconds} npx vitest run test/extensions/ship/simulation.integration.test.ts -t 'restores '`,
  'archive-claims': () => seed =>
    `SEED=${seed} SEEDS=${seconds} npx vitest run test/extensions/ship/claims.integration.test.ts -t 'can restore'`,
  async mutants() {
    const { MUTANTS } = await import(resolve('build/mutants/test/system/mutants/table.js'))
    return rotate(MUTANTS).map(({ name }) => `node build/mutants/test/system/mutants/main.js ${quote(name)}`)
  },
  async controls() {
    const { CONTROLS } = await import(resolve('build/crash/test/system/crash/controls.js'))
    return rotate(CONTROLS).map(({ name }) => `node build/crash/test/system/crash/control.js ${quote(name)}`)
  },
  async rig() {
    const { SCENARIOS } = await import(resolve('build/rig/system/rig/scenarios.js'))
    return rotate(Object.keys(SCENARIOS)).map(name => `node build/rig/system/rig/main.js ${name}`)
  },
  matrix: () => rotate(MATRICES).map(name => `node test/system/matrix/${name}.mjs`),
  tests: () => rotate(soakTestFiles()).map(path => `WALRUS_SOAK=1 npx vitest run ${path}`),
  // .ci/run runs the whole unit tier only on the newest version.
  versions: () => ['node20', 'node22', 'node24'].map(name => `node test/system/matrix/runtimes.mjs --suites ${name}`),
  macos: () => ['bash test/system/platforms/node.sh macos node_modules/vitest/vitest.mjs run test/extensions/shared'],
  platforms: () => [
    runAs('windows', 'tour.mjs'),
    runAs('arm64', 'tour.mjs'),
    runAs('armv7', 'tour.mjs'),
    runAs('s390x', 'big-endian.mjs'),
  ],
}

const names = positionals.length > 0 ? positionals : Object.keys(STEPS)
for (const name of names) {
  if (!Object.hasOwn(STEPS, name)) exitWithUsage(`Unknown step "${name}". Steps: ${Object.keys(STEPS).join(', ')}.`)
}

process.env.PATH = `${resolve('build/tools')}${delimiter}${process.env.PATH}`
rmSync(OUTPUT, { recursive: true, force: true })
mkdirSync(OUTPUT, { recursive: true })
execSync('npm run --silent build', { stdio: 'inherit' })
for (const program of PROGRAMS) execSync(`npx tsc -p test/system/${program}`, { stdio: 'inherit' })

const interrupt = new AbortController()
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => interrupt.abort())

const steps = []
for (const name of names) steps.push({ name, commands: await STEPS[name](), jobs: [], usedMs: 0 })
while (Date.now() < deadline && !interrupt.signal.aborted) {
  const [step] = steps.filter(nextCommand).sort((a, b) => a.usedMs - b.usedMs)
  if (step === undefined) break
  const [command, log, started] = [nextCommand(step), `${OUTPUT}/${step.name}-${step.jobs.length + 1}.log`, Date.now()]
  const outcome = await run(command, log)
  step.usedMs += Date.now() - started
  step.jobs.push({ command, log, outcome })
  console.log(`${outcome} after ${Math.round((Date.now() - started) / 1000)} s: ${command}`)
}
printSummary()

function nextCommand({ commands, jobs }) {
  // Some programs count up from their seed, so the seeds of consecutive jobs are far apart.
  return Array.isArray(commands) ? commands[jobs.length] : commands(firstSeed + jobs.length * 100_000)
}

/** Runs a job in its own process group, so that killing it also stops the servers that it started. */
async function run(command, log) {
  const fd = openSync(log, 'w')
  const child = spawn(command, { shell: true, detached: true, stdio: ['ignore', fd, fd] })
  closeSync(fd)
  const remainingMs = Math.max(0, deadline - Date.now())
  let outcome
  const kill = () => {
    outcome = remainingMs > JOB_TIMEOUT_MS && !interrupt.signal.aborted ? 'failed' : 'unfinished'
    process.kill(-child.pid, 'SIGKILL')
  }
  const timer = setTimeout(kill, Math.min(remainingMs, JOB_TIMEOUT_MS))
  interrupt.signal.addEventListener('abort', kill)
  const [code] = await once(child, 'exit')
  clearTimeout(timer)
  interrupt.signal.removeEventListener('abort', kill)
  return outcome ?? (code === 0 ? 'passed' : 'failed')
}

function printSummary() {
  const count = (jobs, outcome) => jobs.filter(job => job.outcome === outcome).length
  const rows = steps.map(({ name, commands, jobs, usedMs }) => [
    name,
    {
      seconds: Math.round(usedMs / 1000),
      passed: count(jobs, 'passed'),
      failed: count(jobs, 'failed'),
      unfinished: count(jobs, 'unfinished'),
      'not started': Math.max(0, (Array.isArray(commands) ? commands.length : 1) - jobs.length),
    },
  ])
  console.table(Object.fromEntries(rows))
  const jobs = steps.flatMap(step => step.jobs)
  for (const { command, log, outcome } of jobs) if (outcome !== 'passed') console.log(`${outcome}: ${command} (${log})`)
  const [passed, failed] = [count(jobs, 'passed'), count(jobs, 'failed')]
  console.log(`soak with seed ${firstSeed}: ${passed} jobs passed, ${failed} failed`)
  process.exitCode = failed === 0 && passed > 0 && !interrupt.signal.aborted ? 0 : 1
}

/** Installs the platform if necessary, and runs a program of test/system/platforms on it. */
function runAs(name, program) {
  return `bash scripts/install-platforms.sh ${name} && bash test/system/platforms/node.sh ${name} test/system/platforms/${program}`
}

/** Returns the test files that do more with WALRUS_SOAK=1. */
function soakTestFiles() {
  const paths = readdirSync('test', { recursive: true }).map(path => `test/${path}`)
  return paths
    .filter(path => path.endsWith('.test.ts') && /\b(IS|WALRUS)_SOAK\b/.test(readFileSync(path, 'utf8')))
    .sort()
}

/** Starts the list at a position given by the seed, so that short runs cover different parts of it. */
function rotate(list) {
  const start = firstSeed % list.length
  return [...list.slice(start), ...list.slice(0, start)]
}

function quote(word) {
  return `'${word.replaceAll("'", `'\\''`)}'`
}

function exitWithUsage(message) {
  console.error(`${message}\nUsage: npm run soak -- all [--minutes 60] [--seed N] [step ...]`)
  process.exit(2)
}
