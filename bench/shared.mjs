// shareWal(), in two parts. Usage: shared.mjs [append|commands]. The log's directory is in TMPDIR.
// - append: CPU time of a checked append from another process, both sides counted, against one in process.
// - commands: load plus append from 4 workers, against 4 processes on one SQLite database.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { aggregates, json, openWal } from '../dist/index.js'
import { shareWal } from '../dist/shared.js'

const CALLERS = 64
const WORKERS = 4
const EVENTS_PER_KEY = 20
const SAMPLES = 5

const cpuMicros = () => process.cpuUsage().user + process.cpuUsage().system
const times = (count, make) => Array.from({ length: count }, (_, i) => make(i))
const event = amount => ({ type: 'deposited', amount })
const evolve = (sum, { amount }) => sum + amount
const share = directory => shareWal(directory, { encoding: json(), timeoutMs: 60_000 })

const checkedAppend = wal => (key, version) => wal.append(event(1), { key, expectedVersion: version })

/** Each returns `command(key, version)`, which resolves when the key's next event is durable. */
const stores = {
  plain: async directory => checkedAppend(await openWal(directory, { encoding: json() })),
  shared: async directory => checkedAppend(await share(directory)),
  async 'shareWal(), replay() and append()'(directory) {
    const wal = await share(directory)
    return async (key, version) => {
      const entries = await wal.replay({ key }).toArray()
      assert.equal(entries.map(({ data }) => data).reduce(evolve, 0), version)
      await wal.append(event(1), { key, expectedVersion: entries.length })
    }
  },
  async 'shareWal(), aggregates()'(directory) {
    const { update } = aggregates(await share(directory), { initial: () => 0, evolve })
    return (key, version) => update(key, sum => assert.equal(sum, version) ?? [event(1)])
  },
  SQLite: directory => openSqlite(directory),
  'SQLite with a cache': directory => openSqlite(directory, new Map()),
}

/** The commands of one event loop iteration share a transaction. With `cache`, they read only newer events. */
async function openSqlite(directory, cache) {
  const { default: Database } = await import('better-sqlite3')
  const db = new Database(`${directory}/events.db`, { timeout: 60_000 })
  db.exec(`PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA mmap_size = 1073741824;
    CREATE TABLE IF NOT EXISTS events (id INTEGER PRIMARY KEY, key TEXT, version INTEGER, data TEXT, UNIQUE (key, version))`)
  const select = db.prepare('SELECT data FROM events WHERE key = ? AND version > ? ORDER BY version').pluck()
  const insert = db.prepare('INSERT INTO events (key, version, data) VALUES (?, ?, ?)')
  const [begin, commit] = ['BEGIN IMMEDIATE', 'COMMIT'].map(sql => db.prepare(sql))
  let committed
  async function transaction() {
    begin.run()
    await new Promise(setImmediate)
    committed = undefined
    commit.run()
  }
  return (key, expected) => {
    committed ??= transaction()
    const known = cache?.get(key) ?? { sum: 0, version: 0 }
    const events = select.all(key, known.version).map(text => JSON.parse(text))
    const [sum, version] = [events.reduce(evolve, known.sum), known.version + events.length + 1]
    assert.equal(sum, expected)
    insert.run(key, version, JSON.stringify(event(1)))
    cache?.set(key, { sum: sum + 1, version })
    return committed
  }
}

/** Answers each request with the CPU time since the last one. Every caller fills its own keys, one after another. */
async function work(store, directory) {
  const command = await stores[store](directory)
  let [keys, cpuBefore] = [0, 0]
  process.on('message', async ({ callers, keysEach }) => {
    async function runCaller() {
      for (const key of times(keysEach, () => `account-${process.pid}-${keys++}`))
        for (let version = 0; version < EVENTS_PER_KEY; version++) await command(key, version)
    }
    await Promise.all(times(callers, runCaller))
    process.send(-cpuBefore + (cpuBefore = cpuMicros()))
  })
  process.on('disconnect', () => process.exit())
  process.send('ready')
}

/** Starts one process for each number of callers. The first is the owner. Returns a function that takes a sample. */
async function start(store, callers, keysEach) {
  const directory = mkdtempSync(`${root}/store-`)
  const workers = []
  for (const _ of callers) {
    workers.push(fork(process.argv[1], [store, directory]))
    workers.at(-1).once('exit', code => assert.equal(code, 0))
    await once(workers.at(-1), 'message')
  }
  started.push(...workers)
  const ask = async (worker, count) => {
    worker.send({ callers: count, keysEach })
    return (await once(worker, 'message'))[0]
  }
  const sum = numbers => numbers.reduce((a, b) => a + b)
  const askAll = async counts => sum(await Promise.all(workers.map((worker, i) => ask(worker, counts[i]))))
  const idle = callers.map(() => 0)
  return async () => {
    await askAll(idle)
    const startedAt = performance.now()
    const busyMicros = await askAll(callers)
    const seconds = (performance.now() - startedAt) / 1000
    const count = sum(callers) * keysEach * EVENTS_PER_KEY
    // A process that finishes early still serves or follows the others.
    return { micros: (busyMicros + (await askAll(idle))) / count, perSecond: count / seconds }
  }
}

/** Alternates between the contenders, after one sample to warm up. */
async function measure(contenders) {
  const samples = contenders.map(() => [])
  for (let round = 0; round <= SAMPLES; round++)
    for (const [i, sample] of contenders.entries()) samples[i].push(await sample())
  for (const worker of started.splice(0)) {
    worker.disconnect()
    await once(worker, 'exit')
  }
  return samples.map(all => all.slice(1))
}

/** The median and the range. */
function summary(values, digits) {
  const sorted = values.toSorted((a, b) => a - b).map(value => value.toFixed(digits))
  return `${sorted[SAMPLES >> 1]} (${sorted[0]} to ${sorted.at(-1)})`
}

const column = (samples, field, digits) =>
  summary(
    samples.map(sample => sample[field]),
    digits,
  )
const ratio = (a, b, field) =>
  summary(
    a.map((sample, i) => sample[field] / b[i][field]),
    2,
  )

const started = []
const root = process.send ? undefined : mkdtempSync(`${tmpdir()}/walrus-bench-`)
if (process.send) await work(process.argv[2], process.argv[3])
else {
  const part = process.argv[2]
  if (part !== 'commands') {
    const [local, remote] = await measure([
      await start('plain', [CALLERS], 20),
      await start('shared', [0, CALLERS], 20),
    ])
    console.log(
      `Checked append, CPU µs: in process ${column(local, 'micros', 1)}, shared ${column(remote, 'micros', 1)}`,
    )
    console.log(`  ratio ${ratio(remote, local, 'micros')}, target at most 3`)
  }
  if (part !== 'append') {
    const names = Object.keys(stores).slice(2)
    const contenders = []
    for (const name of names)
      contenders.push(
        await start(
          name,
          times(WORKERS, () => CALLERS / WORKERS),
          8,
        ),
      )
    const results = await measure(contenders)
    for (const [i, samples] of results.entries())
      console.log(`${names[i]}: ${column(samples, 'perSecond', 0)} commands/s, ${column(samples, 'micros', 1)} CPU µs`)
    for (const i of [0, 1]) {
      const ratios = ['perSecond', 'micros'].map(field => ratio(results[i], results[i + 2], field))
      console.log(`  ${names[i]} / ${names[i + 2]}: throughput ${ratios[0]}, CPU ${ratios[1]}`)
    }
  }
  rmSync(root, { recursive: true })
}
