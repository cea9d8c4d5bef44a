// Common workloads on walrus-wal and three embedded databases, at the same durability.
import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { mkdtempSync, readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { Readable, Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { payloads, random, times } from '../lib/data.mjs'
import { loadFlights } from '../lib/records.mjs'
import { sqliteInWorker } from '../lib/sqlite-worker.mjs'
import { stores } from '../lib/stores.mjs'
import { commandContender, histories } from './commands.mjs'
import { drainMemory } from './drain-memory.mjs'
import { lineJobs } from './lines.mjs'
import { newestEntry } from './newest-entry.mjs'
import { oldGeneration } from './old-generation.mjs'
import { programJobs } from './programs.mjs'
import { reversePage } from './reverse-page.mjs'
import { serviceJob } from './service.mjs'
import { longServiceMemory, serviceMemory } from './service-memory.mjs'
import { sharedPipeline } from './shared-pipeline.mjs'
import { pipedRequestsJob, steadyStateJob } from './small-writes.mjs'

const COLD_START = fileURLToPath(new URL('../lib/cold-start.mjs', import.meta.url))
/** Entries in the stores that are read or sized. */
const FILLED = 100_000
const STEADY_APPENDS_PER_MS = 10
const STEADY_MS = 400

const forEachStore = setUp =>
  Object.fromEntries(Object.keys(stores).map(name => [name, context => setUp(name, context)]))

/** Opens an empty store, and reopens it after the last round to check that it contains every value from `next()`. */
async function openCheckedStore(open, context, payload) {
  const store = await open({ ...context, payload })
  let count = 0
  context.after(async () => {
    await store.close()
    const reopened = await open({ ...context, payload })
    assert.equal(reopened.lastIndex(), count)
    for (const index of times(100, () => random(count))) assert.deepEqual(reopened.get(index), payloads[payload](index))
    await reopened.close()
  })
  return { store, next: () => payloads[payload](++count), count: () => count }
}

function writeWorkload(payload, write, openers = stores) {
  const contender = open => async context => {
    const { store, next, count } = await openCheckedStore(open, context, payload)
    return async () => {
      const before = count()
      await write(store, next)
      return count() - before
    }
  }
  const contenders = Object.fromEntries(Object.entries(openers).map(([name, open]) => [name, contender(open)]))
  return { unit: 'entries/s', contenders }
}

const appendAlone = (store, next) => store.appendAlone(next())

/** One caller is slow, so V8 needs longer to see enough calls. */
const loneWorkload = openers => ({ ...writeWorkload('json', appendAlone, openers), warmUpMs: 1500 })

const lacksBlocking = ({ walrus, directory }) =>
  walrus.openWal(join(directory, 'probe'), { blocking: true }).then(
    wal => wal.close(),
    () => 'needs the option blocking',
  )

const appendFrom = callers => (store, next) => {
  const writer = async () => {
    for (let i = 0; i < 5; i++) await store.append(next())
  }
  return Promise.all(times(callers, writer))
}

/** Commits 4,000 entries at a time, about a full walrus-wal commit, and fills the next batch during the commit. */
function batchingWritable(store) {
  const pending = []
  let commit
  const flush = async () => {
    const previous = commit
    commit = store.appendBatch(pending.splice(0))
    await previous
  }
  return new Writable({
    objectMode: true,
    write(value, _, callback) {
      if (pending.push(value) < 4000) callback()
      else flush().then(() => callback(), callback)
    },
    final: callback => Promise.all([flush(), commit]).then(() => callback(), callback),
  })
}

const pipe = (store, next) =>
  pipeline(Readable.from(times(20_000, next)), store.writable?.() ?? batchingWritable(store))

/** Appends at least `entries` values in commits of 100, and closes the store. */
async function fill(store, entries, valueAt) {
  let count = 0
  while (count < entries) await store.appendBatch(times(100, () => valueAt(++count)))
  await store.settle?.()
  await store.close()
  return count
}

/** Opens a store that was filled and closed earlier, so that no read is served from a write buffer. */
export async function openFilledStore(name, context, payload, { id = payload, valueAt = payloads[payload] } = {}) {
  const open = directory => stores[name]({ ...context, directory, payload })
  const create = async directory => fill(await open(directory), context.scaled(FILLED), valueAt)
  const store = await open(await context.fixture(`filled-${id}`, create))
  context.after(() => store.close())
  const count = store.lastIndex()
  // Every store must return the same values, and later reads must not overwrite them.
  const scanned = []
  await store.scan(data => scanned.push(data))
  assert.equal(scanned.length, count)
  for (const [index, data] of times(100, () => random(count)).map(index => [index, store.get(index)])) {
    assert.deepEqual(data, valueAt(index))
    assert.deepEqual(scanned[index - 1], data)
  }
  return { store, count }
}

function readWorkload(payload, read) {
  const contenders = forEachStore(async (name, context) => {
    const { store, count } = await openFilledStore(name, context, payload)
    return () => read(store, count)
  })
  return { unit: 'entries/s', contenders }
}

async function replay(store, count) {
  let bytes = 0
  await store.scan(data => {
    bytes += data.length
  })
  assert.equal(bytes, count * 256)
  return count
}

/** The log delivers one entry at a time, as in a plain loop over replay(). The peers read pages. */
async function replayEntries(store, count) {
  let lines = 0
  await (store.scanEntries ?? store.scan)(data => {
    lines += data.lines.length
  })
  assert.equal(lines, count)
  return count
}

/** Sums up the delays of real flights by distance. */
async function projecting(name, context) {
  const { store, count } = await openFilledStore(name, context, 'json', { id: 'flights', valueAt: loadFlights() })
  return async () => {
    const totals = new Map()
    let flights = 0
    await store.scan(({ distance, delay }) => {
      totals.set(distance, (totals.get(distance) ?? 0) + delay)
      flights++
    })
    assert.equal(flights, count)
    return count
  }
}

function getRandom(store, count) {
  for (let i = 0; i < 1000; i++) assert.ok(store.get(random(count)))
  return 1000
}

function coldStartWorkload(storedEntries, { crash = true, unit = 'ms' } = {}) {
  const contenders = forEachStore((name, { root, directory, scaled }) => () => {
    const entries = scaled(storedEntries)
    const options = { name, root, directory: mkdtempSync(join(directory, 'store-')), event: payloads.json(0) }
    if (entries > 0) spawnSync(process.execPath, [COLD_START, JSON.stringify({ ...options, fill: entries, crash })])
    const printed = execFileSync(process.execPath, [
      COLD_START,
      JSON.stringify({ ...options, expectedEntries: entries }),
    ])
    return JSON.parse(printed)[unit]
  })
  return { unit, contenders }
}

function startMemoryWorkload() {
  const { unit, contenders } = coldStartWorkload(50_000, { crash: false, unit: 'MiB' })
  return { unit, contenders: { 'walrus-wal': contenders['walrus-wal'], SQLite: contenders.SQLite } }
}

/** Appends at a fixed rate from a 1 ms timer. `summarize` gets the time that the event loop was busy between ticks. */
function eventLoopWorkload(unit, summarize) {
  const contenders = forEachStore(async (name, context) => {
    const { store, next } = await openCheckedStore(stores[name], context, 'json')
    return async () => {
      const start = performance.now()
      const appends = []
      const busyMs = []
      while (appends.length < STEADY_MS * STEADY_APPENDS_PER_MS) {
        const before = performance.eventLoopUtilization()
        const due = Math.min(performance.now() - start, STEADY_MS) * STEADY_APPENDS_PER_MS
        while (appends.length < due) appends.push(store.append(next()))
        await sleep(1)
        busyMs.push(performance.eventLoopUtilization(before).active)
      }
      const elapsedMs = performance.now() - start
      await Promise.all(appends)
      return summarize(busyMs, elapsedMs)
    }
  })
  return { unit, contenders }
}

/** Counts allocated blocks, because LMDB's file can be sparse. */
function allocatedBytes(directory) {
  const files = readdirSync(directory, { recursive: true })
  return files.reduce((sum, file) => sum + 512 * statSync(join(directory, file)).blocks, 0)
}

/** Each event gets a random UUID. Without one, the events would compress far better than real ones. */
function diskWorkload(compression) {
  const contenders = forEachStore((name, context) => async () => {
    const store = await stores[name]({ ...context, payload: 'json', compression })
    const count = await fill(store, context.scaled(FILLED), index => ({ ...payloads.json(index), id: randomUUID() }))
    return allocatedBytes(context.directory) / count
  })
  return { unit: 'bytes/event', singleRound: true, contenders }
}

/** Only SQLite takes part, as the usual choice for an embedded event store. */
const commandWorkload = (ours, theirs) => ({
  unit: 'commands/s',
  warmUpMs: 1000,
  contenders: {
    'walrus-wal': commandContender(ours, histories.short),
    SQLite: commandContender(theirs, histories.short),
  },
})

const boundedBuffer = name => async context => {
  const store = await stores[name]({ ...context, payload: 'json', isBounded: true })
  let count = 0
  context.after(async () => {
    assert.deepEqual(store.get(count), payloads.json(count))
    await store.close()
  })
  return async () => {
    const before = count
    await pipe(store, () => payloads.json(++count))
    return count - before
  }
}

const inTwoProcesses = workload => ({ ...workload, processes: workload.singleRound ? 1 : 2 })

/** Chosen by job. The table must keep the workloads that walrus-wal loses. */
export const jobs = [
  {
    name: 'retention',
    title: 'Ingest into a full 64 MiB buffer',
    unit: 'µs CPU',
    warmUpMs: 2000,
    contenders: { 'walrus-wal': boundedBuffer('walrus-wal'), SQLite: boundedBuffer('SQLite') },
  },
  {
    name: 'pipeline-objects',
    title: 'Pipeline of objects',
    ...writeWorkload('json', pipe),
    unit: 'µs CPU',
    warmUpMs: 1500,
  },
  ...lineJobs,
  {
    name: 'replay-entries',
    title: 'A loop over `replay()`, objects',
    ...readWorkload('json', replayEntries),
    unit: 'µs CPU',
  },
  {
    name: 'projection',
    title: 'Rebuild state from it with `replay()`',
    unit: 'µs CPU',
    contenders: forEachStore(projecting),
  },
  pipedRequestsJob,
  ...programJobs,
  serviceJob,
  {
    name: 'append-1-writer',
    title: 'A lone `append()`',
    ...loneWorkload(stores),
  },
  {
    name: 'append-free-loop',
    title: 'A lone `append()`, with a free event loop on both sides',
    ...loneWorkload({ 'walrus-wal': stores['walrus-wal'], 'SQLite in a worker': sqliteInWorker }),
  },
  {
    name: 'append-blocking',
    title: 'A lone `append()`, with `blocking: true`',
    skip: lacksBlocking,
    ...loneWorkload({
      'walrus-wal': context => stores['walrus-wal']({ ...context, blocking: true }),
      SQLite: stores.SQLite,
    }),
  },
  steadyStateJob,
].map(inTwoProcesses)

export const footprint = [
  serviceMemory,
  longServiceMemory,
  drainMemory,
  oldGeneration,
  {
    name: 'recovery',
    title: 'Start after `kill -9`, of which about half is the loading of code',
    ...coldStartWorkload(50_000),
  },
  { name: 'disk', title: 'Size by default, where only LevelDB compresses', ...diskWorkload() },
  { name: 'disk-gzip', title: "Size with `compression: 'gzip'`", ...diskWorkload('gzip') },
]

export const peers = [
  { name: 'pipeline-json', title: 'Pipeline into `writable()`, objects', ...writeWorkload('json', pipe) },
  {
    name: 'commands-cached',
    title: '`update()`, against SQLite behind a cache',
    ...commandWorkload('aggregates', 'cachedSqlite'),
  },
  {
    name: 'commands-uncached',
    title: '`replay({ key })` and `append()`, no caches',
    ...commandWorkload('byHand', 'sqlite'),
  },
  { name: 'append-100-writers', title: '`append()`, 100 callers', ...writeWorkload('json', appendFrom(100)) },
  {
    name: 'append-64-writers',
    title: '`append()`, 64 callers',
    ...writeWorkload('json', appendFrom(64), { 'walrus-wal': stores['walrus-wal'], SQLite: stores.SQLite }),
  },
  { name: 'get-json', title: 'Random `getSync()`', ...readWorkload('json', getRandom) },
  {
    name: 'event-loop-stall',
    title: 'Longest event loop stall at 10K appends/s',
    ...eventLoopWorkload('ms', busyMs => Math.max(...busyMs)),
  },
  {
    name: 'event-loop-busy',
    title: 'Event loop blocked at 10K appends/s',
    ...eventLoopWorkload('% of time', (busyMs, elapsedMs) => (100 * busyMs.reduce((a, b) => a + b)) / elapsedMs),
  },
  { name: 'pipeline-bytes', title: 'Pipeline into `writable()`, bytes', ...writeWorkload('bytes', pipe) },
  { name: 'replay', title: '`replay({ copy: true }).chunks()`, bytes', ...readWorkload('bytes', replay) },
  { name: 'get-bytes', title: 'Random `getSync()`, bytes', ...readWorkload('bytes', getRandom) },
  newestEntry,
  reversePage,
  sharedPipeline,
  { name: 'first-append', title: 'Import, create and first append', ...coldStartWorkload(0) },
  { name: 'start-memory', title: 'Memory added by import, open and one append', target: 3.1, ...startMemoryWorkload() },
]
