// The measurements behind the claims at the top of the README.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdtempSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { payloads, random, times } from '../lib/data.mjs'
import { cannotSlowDisk, slowDisk } from '../lib/slow-disk.mjs'
import { sqliteInWorker } from '../lib/sqlite-worker.mjs'
import { stores } from '../lib/stores.mjs'

const mapValues = (object, map) => Object.fromEntries(Object.entries(object).map(([key, value]) => [key, map(value)]))

async function openJson(open, context) {
  const store = await open({ ...context, payload: 'json' })
  context.after(() => store.close())
  return store
}

function httpWorkload(percentile) {
  const peers = { 'walrus-wal': stores['walrus-wal'], SQLite: stores.SQLite, 'SQLite in a worker': sqliteInWorker }
  const contenders = mapValues(peers, open => async context => {
    const store = await openJson(open, context)
    await store.appendBatch(times(1000, payloads.json))
    const server = createServer(async (request, response) => {
      if (request.method === 'POST') await store.append(payloads.json(1))
      response.end(request.method === 'POST' ? 'ok' : JSON.stringify(store.get(random(1000))))
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    const client = fork(new URL('../lib/http-load.mjs', import.meta.url), [server.address().port])
    context.after(() => client.disconnect())
    return async () => {
      client.send('run')
      return (await once(client, 'message'))[0][percentile]
    }
  })
  return { unit: 'ms', contenders, env: (_, directory) => slowDisk(directory), skip: cannotSlowDisk }
}

/** Counts fsyncs and O_DSYNC writes. */
const syncCounter = (name, method) => async context => {
  const store = await openJson(stores[name], context)
  const count = () => statSync(process.env.SYNC_COUNT_FILE).size
  const caller = async () => {
    for (let i = 0; i < 40; i++) await store[method](payloads.json(i))
  }
  return async () => {
    const before = count()
    await Promise.all(times(50, caller))
    return count() - before
  }
}

/** Stores 100 values, changes one byte of one of them in the closed files, and reads it. */
async function returnsChangedByte(open, context) {
  const directory = mkdtempSync(join(context.directory, 'store-'))
  const values = times(100, () => randomBytes(256))
  const writer = await open({ ...context, directory, payload: 'bytes' })
  await writer.appendBatch(values)
  await writer.close()
  const index = random(values.length)
  const value = values[index - 1]
  const [file] = readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter(entry => entry.isFile())
    .map(entry => join(entry.parentPath, entry.name))
    .map(path => ({ path, bytes: readFileSync(path) }))
    .filter(({ bytes }) => bytes.includes(value))
  // A page split can leave a stale copy, so change every one.
  for (let at = file.bytes.indexOf(value); at >= 0; at = file.bytes.indexOf(value)) file.bytes[at + 100] ^= 1
  writeFileSync(file.path, file.bytes)
  let reader
  try {
    reader = await open({ ...context, directory, payload: 'bytes' })
    assert.equal(reader.get(index).length, value.length)
    return !value.equals(reader.get(index))
  } catch (error) {
    if (error.code !== 'WAL_CORRUPT') throw error
    return false
  } finally {
    await reader?.close()
  }
}

const changedBytes = name => context => async () => {
  let returned = 0
  for (let i = 0; i < 20; i++) if (await returnsChangedByte(stores[name], context)) returned++
  return returned
}

export const reasons = [
  { name: 'http-read-p50', title: 'HTTP reads beside writes, 2 ms sync, median', ...httpWorkload('p50') },
  { name: 'http-read-p99', title: 'HTTP reads beside writes, 2 ms sync, p99', ...httpWorkload('p99') },
  {
    name: 'syncs',
    title: '2,000 writes from 50 callers',
    unit: 'syncs',
    singleRound: true,
    contenders: {
      'walrus-wal': syncCounter('walrus-wal', 'append'),
      SQLite: syncCounter('SQLite', 'appendAlone'),
      'SQLite batched by hand': syncCounter('SQLite', 'append'),
    },
    env: (contender, directory) => ({ ...slowDisk(directory), SYNC_COUNT_FILE: join(directory, contender) }),
    skip: cannotSlowDisk,
  },
  {
    name: 'changed-byte',
    title: 'Bytes changed on disk that a read returns as data',
    unit: 'of 20',
    singleRound: true,
    contenders: {
      'walrus-wal': changedBytes('walrus-wal'),
      SQLite: changedBytes('SQLite'),
      LMDB: changedBytes('LMDB'),
    },
  },
]
