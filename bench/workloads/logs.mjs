// walrus-wal beside other logs, on real records as bytes. Each runs in a program of lib/logs, and syncs every write.
import assert from 'node:assert/strict'
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { logStores } from '../lib/logs/stores.mjs'
import { loadMovies } from '../lib/records.mjs'

const PROGRAMS = fileURLToPath(new URL('../lib/logs', import.meta.url))
const GO_LOGS = ['raft-wal', 'tidwall/wal']
const LOGS = [...Object.keys(logStores), ...GO_LOGS]
/** Hypercore would take longer than all the others together. */
const FIRST_PASS_LOGS = LOGS.filter(name => name !== 'Hypercore')
const STEP_MS = 250
const UNLIMITED = 1e9
const TRACED_APPENDS = 50

const isInstalled = (command, ...args) => spawnSync(command, args).status === 0

async function commandOf(name, context) {
  if (!GO_LOGS.includes(name)) return [process.execPath, '--no-warnings', join(PROGRAMS, 'main.mjs')]
  const build = to => execFileSync('go', ['build', '-buildvcs=false', '-o', join(to, 'main')], { cwd: PROGRAMS })
  return [join(await context.fixture('go', build), 'main')]
}

async function start(name, context, options = {}) {
  const { directory = mkdtempSync(join(context.directory, 'log-')), wrapper = [], env } = options
  const records = join(context.directory, 'records')
  writeFileSync(records, Array.from(loadMovies(), movie => JSON.stringify(movie)).join('\n'))
  const [command, ...args] = [...wrapper, ...(await commandOf(name, context)), name, directory, records, context.root]
  const child = spawn(command, args, { stdio: ['pipe', 'pipe', 'inherit'], env: { ...process.env, ...env } })
  child.on('exit', code => assert.equal(code, 0, `${name} has failed`))
  const answers = createInterface(child.stdout)
  return {
    async run(job, { ms = UNLIMITED, limit = UNLIMITED } = {}) {
      child.stdin.write(`${job} ${ms} ${limit}\n`)
      const [answer] = await once(answers, 'line')
      const [count, cpuMs] = answer.split(' ').map(Number)
      return { count, cpuMs }
    },
    peakMiB: () => /VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${child.pid}/status`, 'utf8'))[1] / 1024,
    stop() {
      child.stdin.end()
      return once(child, 'exit')
    },
  }
}

/** Returns the directory of a closed log with `limit` records. */
function filled(name, context, limit) {
  return context.fixture(`movies-${limit}`, async directory => {
    const writer = await start(name, context, { directory })
    await writer.run('batches', { limit })
    await writer.stop()
  })
}

/** Opens a log that an earlier process has filled, and compares all of its bytes. */
async function startFilled(name, context, limit = 1000 * context.scaled(50)) {
  const log = await start(name, context, { directory: await filled(name, context, limit) })
  assert.equal((await log.run('verify')).count, limit)
  return log
}

/** Counts the O_DSYNC writes, and the syncs of written files, between two answers of the program. */
async function countSyncs(name, context) {
  const trace = join(context.directory, 'trace')
  const traced = 'trace=openat,fsync,fdatasync,write,writev,pwrite64,pwritev'
  const log = await start(name, context, { wrapper: ['strace', '-fqy', '--seccomp-bpf', '-o', trace, '-e', traced] })
  for (let i = 0; i < 2; i++) await log.run('lone', { limit: TRACED_APPENDS })
  await log.stop()

  const [before, during] = readFileSync(trace, 'utf8').split(/ writev?\(1</)
  const synchronous = new Set(Array.from(before.matchAll(/openat\(.*"(.*)".*O_D?SYNC/g), ([, path]) => path))
  const pathsOf = call => Array.from(during.matchAll(` ${call}\\(\\d+<(/[^>]*)>`), ([, path]) => path)
  const written = pathsOf('p?write\\w*')
  const synced = pathsOf('f\\w*sync').filter(path => written.includes(path))
  const syncs = synced.length + written.filter(path => synchronous.has(path)).length
  assert.ok(syncs >= TRACED_APPENDS, `${name} has synced only ${syncs} of ${TRACED_APPENDS} appends`)
  return syncs
}

const forEachLog = (setUp, names = LOGS) => ({
  contenders: Object.fromEntries(names.map(name => [name, context => setUp(name, context)])),
  skipContender: name => GO_LOGS.includes(name) && !isInstalled('go', 'version') && 'needs Go',
})

/** `limit` bounds the records of a round, and so the disk space. */
function timed(job, title, { open = start, limit, names, warmUpMs } = {}) {
  async function setUp(name, context) {
    const log = await open(name, context)
    context.after(log.stop)
    async function step() {
      const { count, cpuMs } = await log.run(job, { ms: STEP_MS, limit })
      step.childCpuMs = cpuMs
      return count
    }
    await step() // The warm-up must not be spent on the start of the program.
    return Object.assign(step, { maxOperations: limit })
  }
  return { name: `logs-${job}`, title, unit: 'entries/s', warmUpMs, ...forEachLog(setUp, names) }
}

/** A recovery: in each round, a new process opens a log of 100 MB and reads it once. Returns rows for CPU time and memory. */
function firstPass(ourJob, title) {
  const measuring = figure =>
    async function setUp(name, context) {
      const limit = 1000 * context.scaled(250)
      const verified = await startFilled(name, context, limit)
      await verified.stop()
      const directory = await filled(name, context, limit)

      return async () => {
        const log = await start(name, context, { directory, env: { TIDWALL_DEFAULTS: '1' } })
        const { count, cpuMs } = await log.run(name === 'walrus-wal' ? ourJob : 'pass', { limit })
        assert.equal(count, limit)
        const value = figure === 'cpu' ? cpuMs : log.peakMiB()
        await log.stop()
        return value
      }
    }

  const name = `logs-first-${ourJob}`
  return [
    { name, title, unit: 'ms CPU', warmUpMs: 0, ...forEachLog(measuring('cpu'), FIRST_PASS_LOGS) },
    {
      name: `${name}-memory`,
      title: 'Its peak memory, including the runtime',
      unit: 'MiB',
      warmUpMs: 0,
      maxRounds: 3,
      skip: () => process.platform !== 'linux' && 'needs Linux',
      ...forEachLog(measuring('memory'), FIRST_PASS_LOGS),
    },
  ]
}

/** The same recovery with parsed records, as most programs need them. */
async function setUpJsonPass(name, context) {
  const limit = 1000 * context.scaled(250)
  async function runOnce(job, directory) {
    const log = await start(name, context, { directory, env: { AS_JSON: '1' } })
    const { count, cpuMs } = await log.run(job, { limit })
    await log.stop()
    assert.equal(count, limit)
    return cpuMs
  }
  const directory = await context.fixture(`json-${limit}`, directory => runOnce('batches', directory))
  await runOnce('verify', directory)
  return () => runOnce('json', directory)
}

export const logs = [
  {
    name: 'logs-syncs',
    title: `${TRACED_APPENDS} lone appends`,
    unit: 'syncs',
    singleRound: true,
    skip: () => !isInstalled('strace', '-V') && 'needs strace',
    ...forEachLog((name, context) => () => countSyncs(name, context)),
  },
  timed('callers', '64 callers'),
  timed('grouped', '64 callers, peers batched by hand'),
  timed('lone', 'One caller, which raft-wal and tidwall/wal block', { warmUpMs: 2000 }),
  timed('batches', 'Awaited batches of 1,000', { limit: 100_000 }),
  timed('bulk', 'Bulk import', { limit: 100_000 }),
  ...firstPass('pass', 'First pass of a new process over 100 MB, with `replay().chunks()`'),
  ...firstPass('loop', "First pass of a new process over 100 MB, with the README's `replay()`, entry by entry"),
  {
    name: 'logs-first-json',
    title: 'A first pass in chunks that parses each record as JSON',
    unit: 'ms CPU',
    warmUpMs: 0,
    ...forEachLog(setUpJsonPass, ['walrus-wal', 'rocksdb-js']),
  },
  timed('replay', 'Warm replay of 20 MB, which tidwall/wal serves from its heap with `NoCopy`', { open: startFilled }),
  timed('get', 'Warm random reads, which tidwall/wal serves from its heap', {
    open: startFilled,
    names: LOGS.filter(name => name !== 'rocksdb-js'),
  }),
]
