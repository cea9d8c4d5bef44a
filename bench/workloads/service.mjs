// An event-sourced service without HTTP: three processes with 16 callers each. See lib/service-worker.mjs.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { cannotSlowDisk, slowDisk } from '../lib/slow-disk.mjs'
import { importBuild } from '../lib/stores.mjs'

const WORKERS = 3
const ACCOUNTS = 3000
/** By count, so that every contender has had the same chance to optimize its code. */
const WARM_UP_OPERATIONS = 60_000
const ROUND_MS = 500

const sum = values => values.reduce((a, b) => a + b, 0)

/** Resolves with a function that sends the worker a request. Its `child` is the process. */
async function startWorker(context, config, env) {
  const child = fork(new URL('../lib/service-worker.mjs', import.meta.url), [JSON.stringify(config)], { env })
  const exited = once(child, 'exit').then(() => [])
  const reply = async () => {
    const messages = await Promise.race([once(child, 'message'), exited])
    return messages.length > 0 ? messages[0] : assert.fail('A worker exited')
  }
  context.after(() => {
    if (child.connected) child.disconnect()
    return exited
  })
  await reply()
  function ask(request, input) {
    child.send([request, input])
    return reply()
  }
  return Object.assign(ask, { child })
}

/** Starts the workers in turn, so that the first becomes the owner. */
export async function startWorkers(context, config, env) {
  const directory = join(context.directory, 'store')
  mkdirSync(directory)
  const common = { ...config, root: context.root, directory, accounts: context.scaled(ACCOUNTS) }
  const workers = []
  for (let i = 0; i < WORKERS; i++) workers.push(await startWorker(context, { ...common, number: i }, env))
  return workers
}

/** A contender whose step runs the service for one round and returns the `measured` field of its result. */
export const contender = (store, { measured, isSlowDisk, warmUpOperations = WARM_UP_OPERATIONS, startServers }) =>
  async function setUp(context) {
    const { scaled } = context
    const env = { ...process.env, ...(isSlowDisk && slowDisk(context.directory)) }
    const workers = await startWorkers(context, { store, ...(await startServers?.(context)) }, env)
    const askAll = (request, input) => Promise.all(workers.map(ask => ask(request, input)))
    context.after(async () => {
      const booked = await askAll('booked')
      const total = field => sum(booked.map(one => one[field]))
      assert.deepEqual(await workers[1]('audit'), { cents: total('cents'), events: total('events') })
    })
    let written = []
    async function round() {
      const results = await askAll('run', { until: Date.now() + ROUND_MS, written })
      written = results.flatMap(result => result.written)
      step.childCpuMs = sum(await askAll('cpuMs'))
      const slowestMs = Math.max(...results.map(result => result.slowestMs))
      return { operations: sum(results.map(result => result.operations)), slowestMs }
    }
    const step = async () => (await round())[measured]
    await workers[0]('open')
    for (let done = 0; done < scaled(warmUpOperations); ) done += (await round()).operations
    return step
  }

/** call() is a method, so a build shows it only on an open log. serveJetStreamWal() came with it. */
const hasCall = async root => 'serveJetStreamWal' in (await importBuild(root, 'jetstream'))

function workload(unit, { measured = 'operations', isSlowDisk = false } = {}) {
  const options = { measured, isSlowDisk }
  return {
    unit,
    warmUpMs: 1,
    contenders: { 'walrus-wal': contender('call', options), SQLite: contender('sqlite', options) },
    async skip({ root }) {
      if (!(await hasCall(root))) return 'a build has no call()'
      return isSlowDisk && cannotSlowDisk()
    },
  }
}

/** The row of the README. */
export const serviceJob = {
  name: 'call',
  title: 'A service: `call()` from three workers',
  target: 0.8,
  ...workload('operations/s'),
}

export const service = [
  {
    name: 'call-slow',
    title: 'call(), 2 ms per sync',
    target: 0.6,
    ...workload('operations/s', { isSlowDisk: true }),
  },
  { name: 'call-cpu', title: 'call(), all processes', target: 1.3, ...workload('µs CPU') },
  { name: 'call-slowest', title: 'call(), slowest operation of a round', ...workload('ms', { measured: 'slowestMs' }) },
]
