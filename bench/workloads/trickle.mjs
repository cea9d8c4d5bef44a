// What a service pays for appends that trickle in, and what it gets for that.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { openBareLog } from '../lib/bare-log.mjs'
import { readingAt } from '../lib/buffer/drive.mjs'
import { cannotMountDisk, mountJournaledDisk } from '../lib/journaled-disk.mjs'
import { atRandomTimes } from '../lib/poisson.mjs'
import { cannotSlowDisk, slowDisk } from '../lib/slow-disk.mjs'
import { sqliteInWorker } from '../lib/sqlite-worker.mjs'
import { stores } from '../lib/stores.mjs'

/** Enough for V8 to optimize the code, and for SQLite to reuse its WAL file instead of extending it. */
const WARM_UP_COMMITS = 3000
const COUNTED_COMMITS = 200

const STORES = {
  'walrus-wal': stores['walrus-wal'],
  SQLite: stores.SQLite,
  'SQLite in a worker': sqliteInWorker,
  'a bare script': openBareLog,
}

/** Returns a function that appends the next reading. At the end, the store must have as many as were appended. */
async function openWarm(name, context, parent = context.directory) {
  const store = await STORES[name]({ ...context, directory: mkdtempSync(join(parent, 'store-')), payload: 'json' })
  let count = 0
  const append = () => store.append(readingAt(count++))
  context.after(async () => {
    assert.equal(store.lastIndex(), count)
    await store.close()
  })
  while (count < WARM_UP_COMMITS) await append()
  return append
}

async function cpuOfAnAppend(name, context) {
  const append = await openWarm(name, context)
  return async () => {
    const before = process.cpuUsage()
    const appended = []
    await atRandomTimes({ perSecond: 1000, durationMs: 1000 }, () => appended.push(append()))
    await Promise.all(appended)
    const { user, system } = process.cpuUsage(before)
    return (user + system) / appended.length
  }
}

async function unrelatedRequest(name, context) {
  const append = await openWarm(name, context)
  const server = createServer(async (request, response) => {
    if (request.method === 'POST') await append()
    response.end()
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const client = fork(new URL('../lib/unrelated-load.mjs', import.meta.url), [server.address().port])
  context.after(() => client.disconnect())
  return async () => {
    client.send('run')
    const [medianMs] = await once(client, 'message')
    return medianMs
  }
}

const diskRequests = counter => async (name, context) => {
  const disk = mountJournaledDisk(context.directory)
  const append = await openWarm(name, context, disk.directory)
  return async () => {
    const before = disk.counters()[counter]
    for (let i = 0; i < COUNTED_COMMITS; i++) {
      await append()
      // Commits within one tick of the kernel's clock would share an update of the file's modification time.
      await sleep(10)
    }
    return (disk.counters()[counter] - before) / COUNTED_COMMITS
  }
}

const against = (peers, setUp) =>
  Object.fromEntries(['walrus-wal', ...peers].map(name => [name, context => setUp(name, context)]))

const onSlowDisk = { unit: 'ms', env: (_, directory) => slowDisk(directory), skip: cannotSlowDisk }
const onJournaledDisk = { warmUpMs: 0, maxRounds: 3, skip: cannotMountDisk }

export const trickle = [
  {
    name: 'trickle-cpu',
    title: 'An append, at 1,000 a second',
    unit: 'CPU µs',
    contenders: against(['SQLite', 'SQLite in a worker', 'a bare script'], cpuOfAnAppend),
  },
  {
    name: 'trickle-unrelated',
    title: 'An unrelated request beside them, with syncs of 2 ms, median',
    contenders: against(['SQLite'], unrelatedRequest),
    ...onSlowDisk,
  },
  {
    name: 'trickle-unrelated-worker',
    title: 'The same, if SQLite writes in a worker thread',
    contenders: against(['SQLite in a worker'], unrelatedRequest),
    ...onSlowDisk,
  },
  {
    name: 'trickle-flushes',
    title: 'A commit on ext4 with a journal',
    unit: 'flushes',
    contenders: against(['SQLite'], diskRequests('flushes')),
    ...onJournaledDisk,
  },
  {
    name: 'trickle-bytes',
    title: 'What that commit writes to the device',
    unit: 'KiB',
    contenders: against(['SQLite'], diskRequests('KiB')),
    ...onJournaledDisk,
  },
]
