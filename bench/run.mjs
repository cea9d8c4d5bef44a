import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, statfsSync } from 'node:fs'
import { cpus } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { measure } from './lib/measure.mjs'
import { PUBLISHED, README_ROWS, readmeRunNames } from './lib/published.mjs'
import { costRatio, formatResult, publish, readFullRun, writeTables } from './lib/report.mjs'
import { workloads } from './workloads/index.mjs'

const USAGE = `Usage: npm run bench -- [workload or group ...] [options]

  --base COMMIT|DIR  compare with another commit or a built checkout; exit 1 on a regression
  --processes N      fresh processes per side of a --base comparison (default 5)
  --threshold N      slowdown in percent that counts as a regression (default 10)
  --publish          run all published workloads, and replace bench/results and the tables
  --readme           with --publish, run only the README's rows and those without a stored result
  --tables           only generate the tables again from bench/results
  --rounds N         measured rounds per contender (default 5)
  --scale N          multiply data sizes by N (default 1)
  --cpu              use CPU time for every timed workload, which is steadier on a busy machine
  --list             list the workloads`
const ROOT = fileURLToPath(new URL('..', import.meta.url))
const SCRATCH = join(ROOT, 'bench/scratch')
const TMPFS_MAGIC = 0x01021994
/** V8's decisions last for the life of a process, so the rounds of a single one can all be off by the same factor. */
const PUBLISHED_PROCESSES = 3

const { values: options, positionals: names } = parseArgs({
  allowPositionals: true,
  options: {
    base: { type: 'string' },
    processes: { type: 'string', default: '5' },
    threshold: { type: 'string', default: '10' },
    publish: { type: 'boolean' },
    readme: { type: 'boolean' },
    tables: { type: 'boolean' },
    rounds: { type: 'string', default: '5' },
    scale: { type: 'string', default: '1' },
    cpu: { type: 'boolean' },
    list: { type: 'boolean' },
    help: { type: 'boolean' },
  },
})

if (options.help) console.log(USAGE)
else if (options.tables) writeTables(ROOT)
else if (options.list)
  for (const { name, group, title } of workloads) console.log(group.padEnd(10), name.padEnd(22), title)
else await main()

async function main() {
  const selected = selectWorkloads()
  const [rounds, scale, threshold, processes] = ['rounds', 'scale', 'threshold', 'processes'].map(positiveNumber)
  if (options.publish && (options.base || options.cpu || names.length > 0))
    fail('--publish runs every published workload, so it takes no names, --base or --cpu.')
  if (options.readme && !options.publish) fail('--readme needs --publish.')
  mkdirSync(SCRATCH, { recursive: true })
  if (statfsSync(SCRATCH).type === TMPFS_MAGIC) fail(`${SCRATCH} is on tmpfs, where fsync does nothing. Use a disk.`)
  const base = options.base && buildBase(options.base)
  installPeers()

  const directory = mkdtempSync(join(SCRATCH, 'run-'))
  process.on('exit', () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }))
  for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1))
  const settings = { directory, rounds, scale, cpu: options.cpu }
  const wasBusy = options.publish && (await isMachineBusy())
  if (wasBusy) console.error('Other programs are using the CPU. The published tables will say so.')
  const results = []
  for (const workload of selected) {
    const start = performance.now()
    try {
      const result = base
        ? await compareWithBase(workload, base, { threshold, processes }, settings)
        : await compareContenders(workload, settings)
      console.log(`${formatResult(result)} (${Math.round((performance.now() - start) / 1000)} s)`)
      results.push(result)
      if (result.isRegression) process.exitCode = 1
    } catch (error) {
      console.error(`${workload.name} FAILED: ${error.message}`)
      process.exitCode = 1
    }
  }
  if (!options.publish) return
  const missing = publishedNames().filter(name => !results.some(result => result.name === name && !result.skipped))
  if (missing.length > 0) fail(`Nothing was published, because these failed or were skipped: ${missing.join(', ')}.`)
  publish(ROOT, results, {
    directory,
    processes: PUBLISHED_PROCESSES,
    rounds,
    scale,
    wasBusy,
    isReadmeOnly: options.readme,
  })
}

function publishedNames() {
  return options.readme ? readmeRunNames(readFullRun(ROOT)) : [...new Set([...Object.keys(README_ROWS), ...PUBLISHED])]
}

function selectWorkloads() {
  if (options.publish) return workloads.filter(({ name }) => publishedNames().includes(name))
  if (names.length === 0) return workloads.filter(({ isOptIn }) => !isOptIn)

  const matches = (workload, name) => workload.name === name || workload.group === name
  const unknown = names.find(name => !workloads.some(workload => matches(workload, name)))
  if (unknown !== undefined) fail(`Unknown workload "${unknown}". Use --list to see them.`)
  return workloads.filter(workload => names.some(name => matches(workload, name)))
}

function compareContenders(workload, settings) {
  const entrants = []
  for (const contender of Object.keys(workload.contenders)) {
    const reason = workload.skipContender?.(contender)
    if (reason) console.log(`${workload.name.padEnd(22)} skipped ${contender}: ${reason}`)
    else entrants.push({ label: contender, contender, root: ROOT })
  }
  const leastProcesses = options.publish && !workload.singleRound ? PUBLISHED_PROCESSES : 1
  const processes = Math.max(leastProcesses, Math.min(workload.processes ?? 1, settings.rounds))
  return measure(workload, entrants, { ...settings, processes, rounds: Math.ceil(settings.rounds / processes) })
}

async function compareWithBase(workload, base, { threshold, processes }, settings) {
  const entrants = [
    { label: 'walrus-wal', contender: 'walrus-wal', root: ROOT },
    { label: 'base', contender: 'walrus-wal', root: base },
  ]
  const result = await measure(workload, entrants, { ...settings, processes })
  if (result.skipped) return result
  return { ...result, target: undefined, isRegression: costRatio(result) > 1 + threshold / 100 }
}

/** Whether other programs use more than half a core. The load average lags too much to tell. */
async function isMachineBusy() {
  const busyMs = () => cpus().reduce((sum, { times }) => sum + times.user + times.nice + times.sys, 0)
  const before = busyMs()
  await sleep(1000)
  return busyMs() - before > 500
}

/** Returns a built checkout. A commit is built once, with its own dependencies. */
function buildBase(base) {
  if (existsSync(join(base, 'dist/index.js'))) return resolve(base)
  const commit = execFileSync('git', ['rev-parse', '--short', `${base}^{commit}`], {
    cwd: ROOT,
    encoding: 'utf8',
  }).trim()
  const directory = join(SCRATCH, `base-${commit}`)
  if (existsSync(join(directory, 'dist/index.js'))) return directory
  mkdirSync(directory, { recursive: true })
  const input = execFileSync('git', ['archive', commit], { cwd: ROOT, maxBuffer: Infinity })
  execFileSync('tar', ['-x', '-C', directory], { input })
  npm(directory, 'ci', '--ignore-scripts', '--no-audit', '--no-fund')
  npm(directory, 'run', 'build')
  return directory
}

function installPeers() {
  const bench = join(ROOT, 'bench')
  const peers = Object.keys(JSON.parse(readFileSync(join(bench, 'package.json'), 'utf8')).dependencies)
  if (!peers.every(name => existsSync(join(bench, 'node_modules', name)))) npm(bench, 'install', '--ignore-scripts')
}

function npm(cwd, ...args) {
  execFileSync('npm', args, { cwd, stdio: 'inherit' })
}

function positiveNumber(name) {
  const value = Number(options[name])
  return value > 0 ? value : fail(`--${name} must be a positive number, got "${options[name]}".`)
}

function fail(message) {
  console.error(message)
  process.exit(2)
}
