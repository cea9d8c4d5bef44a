// Compression and erasure, on 200,000 events of 224 bytes. Each of 10,000 keys has 20, spread over the whole log.
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { cpSync, readdirSync, readFileSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { random, START_TIME, times } from '../lib/data.mjs'
import { accountKey, copyFixture } from '../lib/event-stores.mjs'
import { openSqlite } from '../lib/stores.mjs'
import { longestStall } from './stalls.mjs'

const EVENTS = 200_000
const EVENTS_PER_KEY = 20
/** Fills a segment of the default size. */
const EVENTS_IN_64_MIB = 298_000
const TYPES = ['FlightDeparted', 'FlightDelayed', 'FlightArrived']

const keyCount = ({ scaled }) => scaled(EVENTS / EVENTS_PER_KEY)
const open = ({ walrus }, directory, options) =>
  walrus.openWal(directory, { encoding: walrus.json(), sync: 'never', ...options })
const sizeOf = (directory, pattern = /\.(wal|idx|keys|db)$/) =>
  readdirSync(directory).reduce((sum, name) => sum + (pattern.test(name) ? statSync(join(directory, name)).size : 0), 0)

/** Real flight records with a random id, in commits of ten. A repeated pool of payloads would compress too well. */
function* history(context, events) {
  const flights = JSON.parse(readFileSync(join(context.root, 'node_modules/vega-datasets/data/flights-20k.json')))
  for (let first = 0, timestamp = START_TIME; first < context.scaled(events); first += 10)
    yield times(10, i => ({
      key: accountKey(first + i, keyCount(context)),
      timestamp: (timestamp += random(20)),
      data: { id: randomUUID(), type: TYPES[random(3) - 1], data: flights[random(flights.length) - 1] },
    }))
}

/** Copies a log whose events are all in one sealed segment. */
function copyLog(context, events = EVENTS) {
  return copyFixture(context, `flights-${events}`, async directory => {
    const wal = await open(context, directory, { segmentMaxBytes: 128 << 20 })
    for (const batch of history(context, events)) await wal.appendEntries(batch)
    await wal.rotate()
    await wal.close()
  })
}

async function deleteKeys(context, wal, percent) {
  const keys = times(keyCount(context), i => accountKey(i, Infinity)).filter((_, i) => (i * 37) % 100 < percent)
  await Promise.all(keys.map(key => wal.deleteKey(key, {})))
}

const logSize = prepare => async context => {
  const wal = await open(context, await copyLog(context))
  await prepare(wal, context)
  await wal.close()
  // Writes any key table that is still missing.
  await (await open(context, context.directory)).close()
  return () => sizeOf(context.directory) / context.scaled(EVENTS)
}

async function sqliteSize(context) {
  const db = await openSqlite(context.directory, 'OFF')
  db.exec('CREATE TABLE e (id INTEGER PRIMARY KEY, key TEXT, version INT, time INT, data TEXT, UNIQUE (key, version))')
  const insert = db.prepare('INSERT INTO e VALUES (NULL, ?, ?, ?, ?)')
  let count = 0
  db.exec('BEGIN')
  for (const batch of history(context, EVENTS))
    for (const { key, timestamp, data } of batch)
      insert.run(key, Math.ceil(++count / keyCount(context)), timestamp, JSON.stringify(data))
  db.exec('COMMIT; VACUUM').close()
  return () => sizeOf(context.directory) / count
}

function readWorkload(read) {
  const contender = compress => async context => {
    const wal = await open(context, await copyLog(context))
    context.after(() => wal.close())
    if (compress) await wal.compact({ compress })
    return () => read(wal, context)
  }
  return { unit: 'µs CPU', contenders: { 'walrus-wal': contender(true), uncompressed: contender(false) } }
}

/** Prints how many MB the resident memory of a new process grows by during `compact()`. */
const MEASURE_MEMORY = `
  const { json, openWal } = await import(process.argv[1])
  const wal = await openWal(process.argv[2], { encoding: json() })
  const before = process.memoryUsage.rss()
  let peak = before
  const timer = setInterval(() => (peak = Math.max(peak, process.memoryUsage.rss())), 2)
  const { rewrittenSegments } = await wal.compact({ compress: process.argv[3] === 'true' })
  clearInterval(timer)
  await wal.close()
  console.log(rewrittenSegments > 0 ? (peak - before) / 1e6 : NaN)`

function memoryWorkload(compress, deletedPercent) {
  async function contender(context) {
    const wal = await open(context, await copyLog(context, EVENTS_IN_64_MIB))
    await deleteKeys(context, wal, deletedPercent)
    await wal.close()
    const library = pathToFileURL(join(context.root, 'dist/index.js')).href
    const args = ['--input-type=module', '-e', MEASURE_MEMORY, library, context.directory, `${compress}`]
    return () => Number(execFileSync(process.execPath, args))
  }
  return { unit: 'MB', target: 64, singleRound: true, contenders: { 'walrus-wal': contender } }
}

/** Calls `measure` with a new copy of the log, in which a tenth of the keys are deleted. */
const withDeletions = measure => async context => {
  const source = await copyLog(context)
  return async () => {
    const directory = `${source}-round`
    cpSync(source, directory, { recursive: true })
    const wal = await open(context, directory, { sync: 'always' })
    await deleteKeys(context, wal, 10)
    const result = await measure(wal)
    await wal.close()
    rmSync(directory, { recursive: true })
    return result
  }
}

/** The 99th percentile of durable appends by one caller, while `operation` runs. */
async function appendLatency(wal, operation) {
  const latencies = []
  let isRunning = true
  const finished = operation.finally(() => {
    isRunning = false
  })
  while (isRunning) {
    const start = performance.now()
    await wal.append({ type: TYPES[0] })
    latencies.push(performance.now() - start)
    await nextTurn()
  }
  await finished
  return latencies.sort((a, b) => a - b)[Math.floor(latencies.length * 0.99)]
}

export const lifecycle = [
  {
    name: 'compressed-size',
    title: 'Size of a compressed log with its indexes',
    unit: 'bytes/event',
    target: 0.45,
    singleRound: true,
    contenders: { 'walrus-wal': logSize(wal => wal.compact({ compress: true })), SQLite: sqliteSize },
  },
  {
    name: 'erased-size',
    title: 'Size after deleting 90% of the keys and `compact()`',
    unit: 'bytes/event',
    target: 0.3,
    singleRound: true,
    contenders: {
      'walrus-wal': logSize((wal, context) => deleteKeys(context, wal, 90).then(() => wal.compact())),
      before: logSize(() => undefined),
    },
  },
  {
    name: 'compressed-replay',
    title: 'Replay of a compressed log',
    target: 2,
    ...readWorkload(async wal => {
      let count = 0
      for await (const chunk of wal.replay().chunks()) count += chunk.length
      assert.equal(count, wal.lastIndex)
      return count
    }),
  },
  {
    name: 'compressed-get',
    title: 'Random `getSync()` in a compressed log',
    ...readWorkload(wal => {
      for (let i = 0; i < 100; i++) assert.ok(wal.getSync(random(wal.lastIndex)).data.id)
      return 100
    }),
  },
  {
    name: 'compressed-key',
    title: 'Read the 20 events of a key in a compressed log',
    ...readWorkload(async (wal, context) => {
      const events = await wal.replay({ key: accountKey(random(EVENTS), keyCount(context)) }).toArray()
      assert.equal(events.length, EVENTS_PER_KEY)
      return 1
    }),
  },
  { name: 'erase-memory', title: 'Memory to erase 10% of a 64 MiB segment', ...memoryWorkload(false, 10) },
  {
    name: 'compress-memory',
    title: 'Memory to erase 50% of a 64 MiB segment and compress it',
    ...memoryWorkload(true, 50),
  },
  {
    name: 'compact-latency',
    title: '99th percentile of `append()` during erasure and compression',
    unit: 'ms',
    singleRound: true,
    contenders: {
      'walrus-wal': withDeletions(wal => appendLatency(wal, wal.compact({ compress: true }))),
      idle: withDeletions(wal => appendLatency(wal, new Promise(resolve => setTimeout(resolve, 2000)))),
    },
  },
  {
    name: 'compact-stall',
    title: 'Longest stall during erasure and compression',
    unit: 'ms CPU',
    singleRound: true,
    contenders: { 'walrus-wal': withDeletions(wal => longestStall(() => wal.compact({ compress: true }))) },
  },
]
