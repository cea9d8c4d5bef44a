// Wrote format-0.3-ids with the build of commit 16c17e1af, which is release 0.3. Never regenerate that folder.
// Usage, in an empty directory: node write-ids.mjs DIST, where DIST is the build of a release. It ends with SIGKILL.
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { resolve } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { firstValueFrom } from 'rxjs'
import { z } from 'zod'

os.hostname = () => 'example'
syncBuiltinESMExports()

const load = name => import(pathToFileURL(resolve(process.argv[2], `${name}.js`)))
const { aggregates, json, openWal, structured } = await load('index')
const { scanLog } = await load('rxjs')

const open = (name, options) => openWal(name, { encoding: json(), reserveBytes: 0, ...options })
const uniqueBy = ({ id }) => id

/** Three segments with ten ids each, and two more ids in the active segment. */
async function openWithIds(name, idOf, options) {
  const wal = await open(name, options)
  const records = Array.from({ length: 32 }, (_, n) => ({ id: idOf(n), cents: n, revision: 1 }))
  await pipeline(records, wal.writable({ uniqueBy, rotateBy: ({ cents }) => Math.floor(cents / 10) }))
  return wal
}

async function writeIds() {
  await (await openWithIds('rising', n => n)).close()
  await (await openWithIds('unordered', n => `id-${(n * 13) % 32}`)).close()
  await (await openWithIds('ndjson', n => n, { format: 'ndjson' })).close()
}

/** The key is the id as it was written, and the data has it as the schema has converted it. */
async function writeConverted() {
  const wal = await open('converted', { encoding: json({ schema: z.object({ id: z.string().toLowerCase() }) }) })
  await pipeline([{ id: 'C-1' }], wal.writable({ uniqueBy }))
  await wal.close()
}

/** The record of the year 2000 is deleted, and only the producer `walrus:time` remembers that. */
async function writeTimes() {
  const wal = await open('times', { retention: { maxBytes: 2 ** 30 } })
  const records = [2000, 2020].map(year => ({ id: year, time: Date.UTC(year) }))
  await pipeline(records, wal.writable({ uniqueBy, timeOf: ({ time }) => time, rotateBy: uniqueBy }))
  await wal.truncateBefore(2)
  await wal.close()
}

/** Only the snapshot has the first entry. */
async function writePrototypes() {
  const wal = await open('prototypes', { encoding: structured() })
  const bare = fields => Object.assign(Object.create(null), fields)
  await wal.append(bare({ n: 1 }))
  await firstValueFrom(
    scanLog(wal, 'first', { initial: () => bare({}), evolve: (state, row) => (state.n ? state : row) }),
  )
  await wal.truncateBefore(2)
  await wal.append(bare({ n: 2 }))
  await wal.close()
}

async function writeStates() {
  const wal = await open('states')
  await wal.appendEntries(Array.from({ length: 120 }, () => ({ key: 'ann', data: 1 })))
  const evolve = (sum, n) => sum + n
  await aggregates(wal, { initial: () => 0, evolve, snapshots: 'sums', encoding: json() }).load('ann')
  await wal.close()
}

/** close() leaves a health report. */
async function writePaused() {
  const wal = await open('paused', { retention: { maxBytes: 2 ** 18, holdForConsumers: ['mailer'] } })
  const appending = (async () => {
    for (;;) await wal.append('x'.repeat(1000))
  })()
  const ended = Promise.allSettled([appending])
  while (wal.status !== 'paused') await sleep(10)
  await Promise.allSettled([wal.close(), ended])
}

for (const write of [writeIds, writeConverted, writeTimes, writePrototypes, writeStates, writePaused]) await write()
await openWithIds('killed', n => n)
process.kill(process.pid, 'SIGKILL')
