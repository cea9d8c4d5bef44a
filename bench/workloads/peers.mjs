// Common workloads on walrus-wal and three embedded databases, at the same durability.
import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { fileURLToPath } from 'node:url'
import { payloads, random, times } from '../lib/data.mjs'
import { stores } from '../lib/stores.mjs'

const COLD_START = fileURLToPath(new URL('../lib/cold-start.mjs', import.meta.url))

const forEachStore = setUp =>
  Object.fromEntries(Object.keys(stores).map(name => [name, context => setUp(name, context)]))

/** `write(store, next)` appends values from `next()`. The store is reopened afterward to check what it contains. */
function writeWorkload(payload, write) {
  const contenders = forEachStore(async (name, context) => {
    const store = await stores[name]({ ...context, payload })
    let count = 0
    const next = () => payloads[payload](++count)
    context.after(async () => {
      await store.close()
      const reopened = await stores[name]({ ...context, payload })
      assert.equal(reopened.lastIndex(), count)
      for (const index of times(100, () => random(count)))
        assert.deepEqual(reopened.get(index), payloads[payload](index))
      await reopened.close()
    })
    return async () => {
      const before = count
      await write(store, next)
      return count - before
    }
  })
  return { unit: 'entries/s', contenders }
}

/** Opens a store and fills it with at least `entries` entries, in batches of 1,000. */
export async function openFilledStore(name, context, payload, entries) {
  const store = await stores[name]({ ...context, payload })
  context.after(() => store.close())
  let count = 0
  while (count < context.scaled(entries)) await store.appendBatch(times(1000, () => payloads[payload](++count)))
  assert.deepEqual(store.get(count), payloads[payload](count))
  return { store, count }
}

function readWorkload(payload, entries, read) {
  const contenders = forEachStore(async (name, context) => {
    const { store, count } = await openFilledStore(name, context, payload, entries)
    return () => read(store, count)
  })
  return { unit: 'entries/s', contenders }
}

function coldStartWorkload(entriesBeforeCrash) {
  const contenders = forEachStore((name, { root, directory, scaled }) => () => {
    const entries = scaled(entriesBeforeCrash)
    const options = { name, root, directory: mkdtempSync(join(directory, 'store-')), expectedEntries: entries }
    if (entries > 0) spawnSync(process.execPath, [COLD_START, JSON.stringify({ ...options, crashAfter: entries })])
    return Number(execFileSync(process.execPath, [COLD_START, JSON.stringify(options)]))
  })
  return { unit: 'ms', contenders }
}

function appendConcurrently(store, next) {
  const writer = async () => {
    for (let i = 0; i < 5; i++) await store.append(next())
  }
  return Promise.all(times(100, writer))
}

const pipe = (store, next) => pipeline(Readable.from(times(40_000, next)), store.writable())

async function replay(store, count) {
  let bytes = 0
  await store.scan(data => {
    bytes += data.length
  })
  assert.equal(bytes, count * 256)
  return count
}

async function project(store, count) {
  const totals = new Map()
  let events = 0
  await store.scan(({ account, lines }) => {
    totals.set(account, (totals.get(account) ?? 0) + lines[0].cents)
    events++
  })
  assert.equal(events, count)
  return count
}

function getRandom(store, count) {
  for (let i = 0; i < 1000; i++) assert.ok(store.get(random(count)))
  return 1000
}

export const peers = [
  {
    name: 'append-1-writer',
    title: 'Durable append, 1 writer, JSON',
    ...writeWorkload('json', (store, next) => store.append(next())),
  },
  {
    name: 'append-100-writers',
    title: 'Durable append, 100 writers, JSON',
    ...writeWorkload('json', appendConcurrently),
  },
  {
    name: 'append-batch',
    title: 'Durable batches of 100, bytes',
    ...writeWorkload('bytes', (store, next) => store.appendBatch(times(100, next))),
  },
  { name: 'pipeline-json', title: 'Durable pipeline, JSON', ...writeWorkload('json', pipe) },
  { name: 'pipeline-bytes', title: 'Durable pipeline, bytes', ...writeWorkload('bytes', pipe) },
  { name: 'replay', title: 'Replay, bytes', ...readWorkload('bytes', 100_000, replay) },
  { name: 'projection', title: 'Replay into a projection, JSON', ...readWorkload('json', 50_000, project) },
  { name: 'get-bytes', title: 'Random get among 500,000 entries, bytes', ...readWorkload('bytes', 500_000, getRandom) },
  { name: 'get-json', title: 'Random get among 100,000 entries, JSON', ...readWorkload('json', 100_000, getRandom) },
  { name: 'first-append', title: 'Import, create and first append', ...coldStartWorkload(0) },
  { name: 'recovery', title: 'First append after kill -9, 50,000 entries', ...coldStartWorkload(50_000) },
]
