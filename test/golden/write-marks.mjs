// Wrote format-0.2-marks with the build of commit 118697fe4, which is release 0.2. Never regenerate that folder.
// Usage, in an empty directory: node write-marks.mjs DIST, where DIST is the build of a release.
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { firstValueFrom } from 'rxjs'
import { z } from 'zod'

os.hostname = () => 'example'
syncBuiltinESMExports()

const dist = resolve(process.argv[2])
const load = name => import(pathToFileURL(resolve(dist, `${name}.js`)))
const { aggregates, followWal, json, openWal } = await load('index')
const { scanLog } = await load('rxjs')
const { directoryStore, shipWal } = await load('ship')

/** Three entries, each in its own segment. */
async function openFilled(name, options) {
  const wal = await openWal(name, { encoding: json(), reserveBytes: 0, ...options })
  for (const n of [1, 2, 3]) {
    await wal.append(n, { key: 'ann' })
    await wal.rotate()
  }
  return wal
}

function archive(name) {
  mkdirSync(name)
  return directoryStore(name)
}

/** Runs a consumer whose handler always fails. Resolves when the run ends. */
function startMailer(wal, options) {
  return Promise.allSettled([wal.consumer('mailer').run(() => Promise.reject(new Error('refused')), options)])
}

async function writeListed() {
  const wal = await openFilled('listed', { retention: { maxBytes: 2 ** 30, holdForConsumers: ['mailer'] } })
  await wal.close()
}

async function writeShipping() {
  const retention = { deleteConsumed: true, holdForConsumers: ['mailer'] }
  const wal = await openWal('shipping', { encoding: json(), reserveBytes: 0, retention })
  await wal.append(1)
  await wal.rotate()
  const follower = await followWal('shipping', { encoding: json() })
  await (await shipWal(follower, archive('shipping-archive'))).close()
  await follower.close()
  for (const n of [2, 3]) {
    await wal.append(n)
    await wal.rotate()
  }
  await wal.consumer('mailer').checkpoint(3)
  await wal.close()
}

async function writeRetrying() {
  const wal = await openFilled('retrying')
  const ended = startMailer(wal, { retry: { attempts: Infinity } })
  while (wal.consumers()[0]?.state !== 'retrying') await sleep(10)
  await wal.close()
  await ended
}

async function writeIsolating() {
  const wal = await openWal('isolating', { encoding: json(), reserveBytes: 0 })
  await wal.appendBatch([1, 2, 3])
  await startMailer(wal)
  await wal.close()
  execFileSync(process.execPath, [resolve(dist, 'cli/walrus.cjs'), 'consumers', 'isolate', 'isolating', 'mailer'])
  // The command has reserved space, which holds no data.
  for (const n of [1, 2, 3, 4]) rmSync(`isolating/reserve-${n}`)
}

async function writeFacts() {
  const wal = await openFilled('facts', { encoding: json({ schema: z.number() }) })
  await aggregates(wal, { initial: () => 0, evolve: (sum, n) => sum + n }).load('ann')
  await wal.backup('facts-backup')
  await (await shipWal(wal, archive('facts-archive'))).close()
  await wal.close()
}

/** Only the snapshot has the entries. */
async function writePrototypes() {
  const wal = await openFilled('prototypes')
  const initial = () => Object.assign(Object.create({ currency: 'EUR' }), { sum: 0 })
  await firstValueFrom(
    scanLog(wal, 'total', { initial, evolve: (total, n) => Object.assign(total, { sum: total.sum + n }) }),
  )
  await wal.truncateBefore(4)
  await wal.close()
}

/** A consumer has only a mark if it has run on an empty log. */
async function writeRunning() {
  const empty = await openWal('running', { encoding: json(), reserveBytes: 0 })
  const ended = startMailer(empty)
  while (!existsSync('running/consumers/@running.mailer')) await sleep(10)
  await empty.close()
  await ended
  await (await openFilled('running')).close()
}

// A shipper's mark expires.
writeFileSync('written-at.json', `${Date.now()}\n`)
for (const write of [
  writeListed,
  writeShipping,
  writeRetrying,
  writeIsolating,
  writeFacts,
  writePrototypes,
  writeRunning,
])
  await write()
