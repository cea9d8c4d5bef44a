// Keyed streams against an SQLite event table with a unique index, on 1 million JSON events over 200,000 keys.
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { random, rawJsonEncoding, serializedJson, times } from '../lib/data.mjs'
import { INSERT_EVENT } from '../lib/event-stores.mjs'
import { openSqlite } from '../lib/stores.mjs'

const EVENTS = 1_000_000
/** These keys have 20 events each, spread evenly over the log. The others share the remaining events. */
const LONG_KEYS = 2000
const SHORT_KEYS = 198_000

/** Each key once. The stride is a prime, so that consecutive reads are not neighbors in the log. */
const longKeys = ({ scaled }) => times(scaled(LONG_KEYS), i => `account-${(i * 7919) % scaled(LONG_KEYS)}`)
const randomShortKey = ({ scaled }) => `order-${random(scaled(SHORT_KEYS)) - 1}`

/** Yields the key and version of every event, in batches. */
function* history({ scaled }) {
  const roundRobin = (prefix, keyCount) => {
    let n = 0
    return () => ({ key: `${prefix}-${n % keyCount}`, version: Math.ceil(++n / keyCount) })
  }
  const nextLong = roundRobin('account', scaled(LONG_KEYS))
  const nextShort = roundRobin('order', scaled(SHORT_KEYS))
  for (let remaining = scaled(EVENTS); remaining > 0; remaining -= 2500) {
    yield times(Math.min(2500, remaining), i => (i % 25 === 0 ? nextLong() : nextShort()))
  }
}

function keyedLog(context) {
  return context.fixture('keyed', async directory => {
    const wal = await context.walrus.openWal(directory, { encoding: rawJsonEncoding, sync: 'never' })
    for (const batch of history(context))
      await wal.appendEntries(batch.map(({ key }, i) => ({ key, data: serializedJson(i) })))
    await wal.close()
  })
}

async function openLog(context) {
  const wal = await context.walrus.openWal(await keyedLog(context), { encoding: context.walrus.json() })
  context.after(() => wal.close())
  // Loads the index before the first round.
  for (let i = 0; i < 2000; i++) assert.ok(await wal.version(randomShortKey(context)))
  return wal
}

function keyedDatabase(context) {
  return context.fixture('keyed', async path => {
    const db = await openSqlite(path, 'OFF')
    db.pragma('journal_mode = MEMORY')
    db.exec('CREATE TABLE events (id INTEGER PRIMARY KEY, key TEXT, version INTEGER, data TEXT); BEGIN')
    const insert = db.prepare(INSERT_EVENT)
    const texts = times(2500, i => String(serializedJson(i)))
    for (const batch of history(context))
      for (const [i, { key, version }] of batch.entries()) insert.run(key, version, texts[i])
    db.exec('CREATE UNIQUE INDEX by_key ON events (key, version); COMMIT').close()
  })
}

/** `read` returns the events of a key. */
const keyReaders = {
  async 'walrus-wal'(context) {
    const wal = await context.walrus.openWal(await keyedLog(context), { encoding: context.walrus.json() })
    return { read: key => wal.replay({ key }).toArray(), close: () => wal.close() }
  },
  async SQLite(context) {
    const db = await openSqlite(await keyedDatabase(context))
    const select = db.prepare('SELECT data FROM events WHERE key = ? ORDER BY version').pluck()
    return { read: key => select.all(key).map(text => JSON.parse(text)), close: () => db.close() }
  },
}

async function readAll(reader, keys) {
  for (const key of keys) assert.equal((await reader.read(key)).length, 20)
  return keys.length
}

/** Each step opens the store, so its own caches are empty. The page cache is not. */
const readingCold = open => async context => {
  const keys = longKeys(context)
  // Creates the fixture.
  await (await open(context)).close()
  return async () => {
    const reader = await open(context)
    return readAll(reader, keys).finally(reader.close)
  }
}

const readingWarm = open => async context => {
  const keys = longKeys(context)
  const reader = await open(context)
  context.after(reader.close)
  // A read that goes through the thread pool is not cached, so one pass can leave gaps.
  for (let pass = 0; pass < 3; pass++) await readAll(reader, keys)
  return () => readAll(reader, keys)
}

const forEachReader = setUp => Object.fromEntries(Object.entries(keyReaders).map(([name, open]) => [name, setUp(open)]))

async function usedMemory() {
  // Array buffers are freed in the background after a collection.
  for (let i = 0; i < 3; i++) {
    globalThis.gc()
    await sleep(50)
  }
  const { heapUsed, arrayBuffers } = process.memoryUsage()
  return heapUsed + arrayBuffers
}

async function skip({ walrus, directory }) {
  const wal = await walrus.openWal(join(directory, 'probe'))
  await wal.close()
  return wal.version === undefined && 'a build has no keyed streams'
}

export const keys = [
  {
    name: 'key-version',
    title: 'Version lookup',
    unit: 'µs CPU',
    target: 0.5,
    contenders: {
      async 'walrus-wal'(context) {
        const wal = await openLog(context)
        return async () => {
          for (let i = 0; i < 100; i++) assert.ok(await wal.version(randomShortKey(context)))
          return 100
        }
      },
      async SQLite(context) {
        const db = await openSqlite(await keyedDatabase(context))
        context.after(() => db.close())
        const version = db.prepare('SELECT max(version) FROM events WHERE key = ?').pluck()
        return () => {
          for (let i = 0; i < 100; i++) assert.ok(version.get(randomShortKey(context)))
          return 100
        }
      },
    },
  },
  {
    name: 'key-read-cold',
    title: 'The first read of a key with 20 events, in a log of 1 million events',
    unit: 'µs CPU',
    target: 3.5,
    contenders: forEachReader(readingCold),
  },
  {
    name: 'key-read-warm',
    title: 'The same once the cache holds them',
    unit: 'µs CPU',
    target: 2,
    contenders: forEachReader(readingWarm),
  },
  {
    name: 'key-memory',
    title: 'Memory per key after opening and version lookups',
    unit: 'B',
    target: 32,
    singleRound: true,
    contenders: {
      async 'walrus-wal'(context) {
        await keyedLog(context)
        return async () => {
          const before = await usedMemory()
          await openLog(context)
          return ((await usedMemory()) - before) / context.scaled(LONG_KEYS + SHORT_KEYS)
        }
      },
    },
  },
].map(workload => ({ ...workload, skip, warmUpMs: 1000 }))
