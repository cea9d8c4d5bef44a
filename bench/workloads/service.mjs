// An event-sourced service without HTTP: three processes with 16 callers each. See lib/service-worker.mjs.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { cannotSlowDisk, slowDisk } from '../lib/slow-disk.mjs'

const WORKERS = 3
const ACCOUNTS = 3000
/** By count, so that every contender has had the same chance to optimize its code. */
const WARM_UP_OPERATIONS = 60_000
const ROUND_MS = 500

const sum = values => values.reduce((a, b) => a + b, 0)

/** Resolves with a function that sends the worker a request. */
async function startWorker(context, config, env) {
  const child = fork(new URL('../lib/service-worker.mjs', import.meta.url), [JSON.stringify(config)], { env })
  const exited = once(child, 'exit').then(() => [])
  const reply = async () => {
    const messages = await Promise.race([once(child, 'message'), exited])
    return messages.length > 0 ? messages[0] : assert.fail('A worker exited')
  }
  context.after(() => {
    child.disconnect()
    return exited
  })
  await reply()
  return (request, input) => {
    child.send([request, input])
    return reply()
  }
}

/** A contender whose step runs the service for one round and returns the `measured` field of its result. */
const contender = (store, { measured, isSlowDisk }) =>
  async function setUp(context) {
    const { root, scaled } = context
    const directory = join(context.directory, 'store')
    mkdirSync(directory)
    const env = { ...process.env, ...(isSlowDisk && slowDisk(context.directory)) }
    const workers = []
    for (let i = 1; i <= WORKERS; i++)
      workers.push(
        await startWorker(context, { store, root, directory, accounts: scaled(ACCOUNTS), seed: 7919 * i }, env),
      )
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
    for (let done = 0; done < scaled(WARM_UP_OPERATIONS); ) done += (await round()).operations
    return step
  }

function workload(store, unit, { measured = 'operations', isSlowDisk = false } = {}) {
  const options = { measured, isSlowDisk }
  return {
    unit,
    warmUpMs: 1,
    contenders: { 'walrus-wal': contender(store, options), SQLite: contender('sqlite', options) },
    skip({ walrus }) {
      if (store === 'command' && walrus.command === undefined) return 'a build has no command()'
      return isSlowDisk && cannotSlowDisk()
    },
  }
}

/** The row of the README. */
export const serviceJob = {
  name: 'service',
  title: 'Event-sourced service: `command()` from three workers',
  target: 1.24,
  ...workload('command', 'operations/s'),
}

export const service = [
  {
    name: 'service-slow',
    title: 'command(), 2 ms per sync',
    target: 0.72,
    ...workload('command', 'operations/s', { isSlowDisk: true }),
  },
  { name: 'service-cpu', title: 'command(), all processes', target: 2.6, ...workload('command', 'µs CPU') },
  {
    name: 'service-slowest',
    title: 'command(), slowest operation of a round',
    ...workload('command', 'ms', { measured: 'slowestMs' }),
  },
  {
    name: 'service-update',
    title: 'update() and appendEntries()',
    target: 0.95,
    ...workload('update', 'operations/s'),
  },
  {
    name: 'service-update-slow',
    title: 'update() and appendEntries(), 2 ms per sync',
    target: 0.55,
    ...workload('update', 'operations/s', { isSlowDisk: true }),
  },
  {
    name: 'service-update-cpu',
    title: 'update() and appendEntries(), all processes',
    target: 2,
    ...workload('update', 'µs CPU'),
  },
]
