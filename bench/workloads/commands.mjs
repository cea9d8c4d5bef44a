// An event-sourced service: commands (load a key, decide, append), restarts, category reads and a log per tenant.
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { cpSync, mkdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { payloads, random, rawJsonEncoding, serializedJson, times } from '../lib/data.mjs'
import {
  accountKey,
  copyFixture,
  createCrashedLog,
  createLog,
  createTable,
  fillLog,
  INSERT_EVENT,
} from '../lib/event-stores.mjs'
import { openSqlite } from '../lib/stores.mjs'

const CALLERS = 64
const RESTART = fileURLToPath(new URL('../lib/restart.mjs', import.meta.url))

/** What a store holds before the first command. Without keys, each caller takes new ones from version 0 to 20. */
export const histories = {
  short: { events: 64_000, keys: 3200 },
  long: { events: 64_000, keys: 320 },
  hot: { events: 200, keys: 1 },
  empty: { events: 0, keys: 0 },
}

const initial = () => 0
const evolve = (count, event) => count + event.lines.length
const fixtureId = ({ events, keys }) => `accounts-${events}-${keys}`

async function openLog(context, history) {
  const { walrus } = context
  const directory = await copyFixture(context, fixtureId(history), path => createLog(walrus, path, history))
  const wal = await walrus.openWal(directory, { encoding: walrus.json() })
  context.after(() => wal.close())
  return wal
}

/**
 * Concurrent commands share one transaction per event loop iteration. With `cache`, a command reads only the events
 * that are newer than its cached state, as aggregates() does.
 */
async function openTable(context, history, cache) {
  const db = await openSqlite(await copyFixture(context, fixtureId(history), path => createTable(path, history)))
  context.after(() => db.close())
  const select = db.prepare('SELECT data FROM events WHERE key = ? AND version > ? ORDER BY version').pluck()
  const [insert, begin, commit] = [INSERT_EVENT, 'BEGIN', 'COMMIT'].map(sql => db.prepare(sql))
  let committed
  const startTransaction = () => {
    begin.run()
    return new Promise(resolve => setImmediate(resolve)).then(() => {
      committed = undefined
      commit.run()
    })
  }
  return (key, decide) => {
    committed ??= startTransaction()
    let { state, version } = cache?.get(key) ?? { state: initial(), version: 0 }
    for (const text of select.all(key, version)) {
      state = evolve(state, JSON.parse(text))
      version++
    }
    for (const event of decide(state)) {
      const text = JSON.stringify(event)
      insert.run(key, ++version, text)
      if (cache) state = evolve(state, JSON.parse(text))
    }
    cache?.set(key, { state, version })
    return committed
  }
}

/** Each returns `update(key, decide)`, which resolves when the events of `decide(state)` are durable. */
const services = {
  async aggregates(context, history) {
    return context.walrus.aggregates(await openLog(context, history), { initial, evolve }).update
  },
  async byHand(context, history) {
    const wal = await openLog(context, history)
    return async (key, decide) => {
      const entries = await wal.replay({ key }).toArray()
      const [event] = decide(entries.reduce((state, { data }) => evolve(state, data), initial()))
      await wal.append(event, { key, expectedVersion: entries.length })
    }
  },
  sqlite: (context, history) => openTable(context, history),
  cachedSqlite: (context, history) => openTable(context, history, new Map()),
}

/**
 * A contender whose step runs `perCaller` commands in each of 64 callers. Every command checks the state that it sees.
 * `service` is a property name of `services`.
 */
export const commandContender =
  (service, history, perCaller = 4) =>
  async context => {
    const update = await services[service](context, history)
    const { events, keys } = history
    const states = new Map()
    for (let i = 0; i < events; i++) {
      const key = accountKey(i, keys)
      states.set(key, evolve(states.get(key) ?? initial(), payloads.json(i)))
    }
    const isCached = service === 'aggregates' || service === 'cachedSqlite'
    // A running service has a full cache.
    if (isCached) await Promise.all(times(keys, i => update(accountKey(i, keys), () => [])))
    // Callers use different keys unless there are fewer keys than callers.
    const keyOf = (caller, i) =>
      keys === 0 ? `order-${caller}-${Math.floor(i / 20)}` : accountKey(i * 7919 * CALLERS + caller, keys)
    let done = 0
    const runCaller = async caller => {
      for (let i = done; i < done + perCaller; i++) {
        const key = keyOf(caller, i)
        await update(key, state => {
          assert.equal(state, states.get(key) ?? initial())
          states.set(key, evolve(state, payloads.json(i)))
          return [payloads.json(i)]
        })
      }
    }
    const step = async () => {
      await Promise.all(times(CALLERS, runCaller))
      done += perCaller
      return CALLERS * perCaller
    }
    // Without a cache, commands get slower as keys grow, which would penalize the contender that runs more of them.
    if (!isCached && events > 0) step.maxOperations = events / 20
    return step
  }

export const hasNoAggregates = ({ walrus }) => walrus.aggregates === undefined && 'a build has no aggregates()'

const commandWorkload = (service, history, { peer = 'sqlite', perCaller } = {}) => ({
  unit: 'µs CPU',
  // V8 needs about 40,000 commands to optimize this path.
  warmUpMs: 2000,
  skip: service === 'aggregates' ? hasNoAggregates : undefined,
  contenders: {
    'walrus-wal': commandContender(service, history, perCaller),
    SQLite: commandContender(peer, history, perCaller),
  },
})

/** Nearly a full segment. */
const RESTART_HISTORY = { events: 220_000, keys: 11_000 }

function restartWorkload({ crash, keyCount = RESTART_HISTORY.keys }) {
  const contender = (name, create) => async context => {
    const { root, directory, scaled } = context
    const keys = scaled(keyCount)
    const history = { events: 20 * keys, keys }
    const [original, copy] = ['original', 'copy'].map(folder => join(directory, folder))
    mkdirSync(original)
    await create(context, original, history)
    let runs = 0
    const run = path => {
      const options = { name, root, directory: path, key: accountKey(runs++, keys), crash }
      const { stdout, stderr } = spawnSync(process.execPath, [RESTART, JSON.stringify(options)], { encoding: 'utf8' })
      assert.ok(Number(stdout) > 0, stderr)
      return Number(stdout)
    }
    // An SQLite database shows signs of a crash only after a process was killed while it was open.
    if (name === 'SQLite') run(original)
    if (!crash) return () => run(original)
    // Recovery seals the segment, so each round needs its own copy.
    return () => {
      rmSync(copy, { recursive: true, force: true })
      cpSync(original, copy, { recursive: true })
      return run(copy)
    }
  }
  return {
    unit: 'ms CPU',
    contenders: {
      'walrus-wal': contender('walrus-wal', ({ walrus }, path, history) =>
        (crash ? createCrashedLog : createLog)(walrus, path, history),
      ),
      SQLite: contender('SQLite', (_, path, history) => createTable(path, history)),
    },
  }
}

/** The log is about twice as large as the read cache of walrus-wal. */
function keyReadContender(open) {
  return async context => {
    const keys = context.scaled(RESTART_HISTORY.keys)
    const read = await open(context, { events: 20 * keys, keys })
    return async () => {
      assert.equal((await read(accountKey(random(keys), keys))).length, 20)
      return 1
    }
  }
}

const keyRead = {
  'walrus-wal': keyReadContender(async (context, history) => {
    const wal = await openLog(context, history)
    return key => wal.replay({ key }).toArray()
  }),
  SQLite: keyReadContender(async (context, history) => {
    const db = await openSqlite(await context.fixture(fixtureId(history), path => createTable(path, history)))
    context.after(() => db.close())
    const select = db.prepare('SELECT data FROM events WHERE key = ? ORDER BY version').pluck()
    return key => select.all(key).map(text => JSON.parse(text))
  }),
}

const CATEGORY_EVENTS = 50_000
/** One key in 100 is an order. */
const categoryMetadata = i => ({
  key: `${i % 100 === 0 ? 'order' : 'account'}-${i % 5000}`,
  headers: { type: payloads.json(i).type, correlation: `request-${i}` },
})

function countScanned(matches) {
  assert.equal(matches, CATEGORY_EVENTS / 100)
  return CATEGORY_EVENTS
}

const keyPrefixScan = ({ isIndexed }) => ({
  async 'walrus-wal'({ walrus, directory, after }) {
    const writer = await walrus.openWal(directory, { encoding: rawJsonEncoding, sync: 'never' })
    await fillLog(writer, CATEGORY_EVENTS, categoryMetadata)
    await writer.close()
    const wal = await walrus.openWal(directory, { encoding: walrus.json() })
    after(() => wal.close())
    return async () => {
      let matches = 0
      for await (const chunk of wal.replay({ keyPrefix: 'order-' }).chunks()) matches += chunk.length
      return countScanned(matches)
    }
  },
  async SQLite({ directory, after }) {
    const db = await openSqlite(directory)
    after(() => db.close())
    db.exec('CREATE TABLE events (id INTEGER PRIMARY KEY, key TEXT, version INTEGER, headers TEXT, data TEXT); BEGIN')
    const insert = db.prepare('INSERT INTO events VALUES (NULL, ?, ?, ?, ?)')
    for (let i = 0; i < CATEGORY_EVENTS; i++) {
      const { key, headers } = categoryMetadata(i)
      insert.run(key, Math.floor(i / 5000) + 1, JSON.stringify(headers), String(serializedJson(i)))
    }
    db.exec('COMMIT')
    if (isIndexed) db.exec('CREATE UNIQUE INDEX by_key ON events (key, version)')
    const select = db.prepare("SELECT key, version, headers, data FROM events WHERE key GLOB 'order-*' ORDER BY id")
    return () => countScanned(select.all().map(row => [JSON.parse(row.headers), JSON.parse(row.data)]).length)
  },
})

const TENANTS = 100

async function openTenantTable(directory) {
  mkdirSync(directory, { recursive: true })
  const db = await openSqlite(directory)
  db.exec('CREATE TABLE IF NOT EXISTS events (data TEXT)')
  return { db, insert: db.prepare('INSERT INTO events VALUES (?)') }
}

const manyLogs = {
  async 'walrus-wal'({ walrus, directory, after }) {
    const open = i => walrus.openWal(join(directory, `${i}`), { encoding: walrus.json(), reserveBytes: 0 })
    const logs = await Promise.all(times(TENANTS, open))
    after(() => Promise.all(logs.map(wal => wal.close())))
    return async () => (await Promise.all(logs.map((wal, i) => wal.append(payloads.json(i))))).length
  },
  async SQLite({ directory, after }) {
    const tables = await Promise.all(times(TENANTS, i => openTenantTable(join(directory, `${i}`))))
    after(() => tables.map(({ db }) => db.close()))
    return () => tables.map(({ insert }, i) => insert.run(JSON.stringify(payloads.json(i)))).length
  },
}

const openAppendClose = {
  async 'walrus-wal'({ walrus, directory }) {
    return async () => {
      const wal = await walrus.openWal(directory, { encoding: walrus.json() })
      await wal.append(payloads.json(1))
      await wal.close()
      return 1
    }
  },
  async SQLite({ directory }) {
    const { default: Database } = await import('better-sqlite3')
    const { db: created } = await openTenantTable(directory)
    created.close()
    // WAL mode is persistent, and the cache and mmap settings of openSqlite() would only add work here.
    return () => {
      const db = new Database(created.name)
      db.pragma('locking_mode = EXCLUSIVE')
      db.pragma('synchronous = FULL')
      db.prepare('INSERT INTO events VALUES (?)').run(JSON.stringify(payloads.json(1)))
      db.close()
      return 1
    }
  },
}

const TAILS = 500

/** Each tenant has a tail, and they take turns to get an entry. */
const tenantTails = optionsOf => async context => {
  const wal = await context.walrus.openWal(context.directory, { encoding: context.walrus.json(), sync: 'never' })
  let onEntry
  const tails = times(TAILS, async tenant => {
    for await (const { data } of wal.tail(optionsOf(tenant))) onEntry([tenant, data])
  })
  context.after(() => Promise.all([wal.close(), ...tails]))

  let turn = 0
  return async () => {
    const tenant = ++turn % TAILS
    const delivered = new Promise(resolve => {
      onEntry = resolve
    })
    await wal.append(turn, { key: `${tenant}/orders` })
    assert.deepEqual(await delivered, [tenant, turn])
    return 1
  }
}

export const commands = [
  {
    name: 'aggregates-20',
    title: 'aggregates(), 64 callers, 20-event keys',
    target: 0.5,
    ...commandWorkload('aggregates', histories.short),
  },
  {
    name: 'aggregates-200',
    title: 'aggregates(), 64 callers, 200-event keys',
    target: 0.1,
    ...commandWorkload('aggregates', histories.long),
  },
  {
    name: 'aggregates-hot',
    title: 'aggregates(), 64 callers, one key',
    target: 0.05,
    ...commandWorkload('aggregates', histories.hot, { perCaller: 1 }),
  },
  {
    name: 'aggregates-cached',
    title: 'A command of `aggregates()` from 64 callers, against SQLite behind a cache',
    target: 1.6,
    ...commandWorkload('aggregates', histories.short, { peer: 'cachedSqlite' }),
  },
  {
    name: 'command-20',
    title: 'Command by hand, 64 callers, 20-event keys',
    target: 3,
    ...commandWorkload('byHand', histories.short),
  },
  {
    name: 'command-200',
    title: 'Command by hand, 64 callers, 200-event keys',
    target: 3.2,
    ...commandWorkload('byHand', histories.long, { perCaller: 1 }),
  },
  {
    name: 'command-new',
    title: 'Command by hand, 64 callers, new keys',
    target: 2.5,
    ...commandWorkload('byHand', histories.empty, { perCaller: 20 }),
  },
  {
    name: 'key-read-uncached',
    title: 'Read a key with 20 events, log larger than the cache',
    unit: 'µs CPU',
    warmUpMs: 1000,
    contenders: keyRead,
  },
  {
    name: 'restart-keyed',
    title: 'Restart with a 62 MB keyed segment, to the first command',
    ...restartWorkload({ crash: false }),
  },
  {
    name: 'restart-keyed-crash',
    title: 'The same after kill -9',
    ...restartWorkload({ crash: true }),
  },
  {
    name: 'restart-keyed-15mb',
    title: 'Restart with a 15 MB keyed segment, to the first command',
    target: 10,
    ...restartWorkload({ crash: false, keyCount: 2500 }),
  },
  {
    name: 'prefix-tails',
    title: 'A commit beside 500 tails with `keyPrefix`, of which one gets the entry',
    unit: 'µs CPU',
    target: 3,
    warmUpMs: 1500,
    contenders: {
      'walrus-wal': tenantTails(tenant => ({ keyPrefix: `${tenant}/` })),
      'with `key`': tenantTails(tenant => ({ key: `${tenant}/orders` })),
    },
  },
  {
    name: 'key-prefix-scan',
    title: 'Read the 1% of entries that have a key prefix, against a table scan. Time divided by all entries',
    unit: 'µs CPU',
    target: 0.6,
    contenders: keyPrefixScan({ isIndexed: false }),
  },
  {
    name: 'key-prefix-indexed',
    title: 'The same, against SQLite with an index',
    unit: 'µs CPU',
    contenders: {
      ...keyPrefixScan({ isIndexed: false }),
      'SQLite with an index': keyPrefixScan({ isIndexed: true }).SQLite,
    },
  },
  { name: 'many-logs', title: '100 logs appending at once', unit: 'µs CPU', target: 1.5, contenders: manyLogs },
  {
    name: 'open-append-close',
    title: 'Open, append and close',
    unit: 'µs CPU',
    target: 10,
    contenders: openAppendClose,
  },
]
