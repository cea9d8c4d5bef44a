// Wrote format-0.5-holds with the build of commit 745db124b, which is release 0.5. Never regenerate that folder.
// Usage, in an empty directory: node write-holds.mjs DIST, where DIST is the build of a release.
import { writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { firstValueFrom } from 'rxjs'

os.hostname = () => 'example'
syncBuiltinESMExports()

const load = name => import(pathToFileURL(resolve(process.argv[2], `${name}.js`)))
const { followWal, json, openWal, snapshotStore } = await load('index')
const { scanLog } = await load('rxjs')

const BOUNDED = { maxBytes: 2 ** 30 }
const open = (name, options) => openWal(name, { encoding: json(), reserveBytes: 0, ...options })

async function appendSegments(wal, ...numbers) {
  for (const n of numbers) {
    await wal.append(n)
    await wal.rotate()
  }
}

/** The store has saved the first of three entries. */
async function writeStore() {
  const wal = await open('store', { retention: BOUNDED })
  await appendSegments(wal, 1, 2, 3)
  await snapshotStore('store/snapshots/engine').save(wal, 1, { sum: 1 })
  await wal.close()
}

/** The store was loaded, and has never saved. */
async function writeUnsavedStore() {
  const wal = await open('unsaved', { retention: BOUNDED })
  await snapshotStore('unsaved/snapshots/engine').load(wal)
  await appendSegments(wal, 1, 2, 3)
  await wal.close()
}

/** A follower's view has saved the first of three entries, in the directory `<name>-views`. */
async function writeFollowerView(name, retention) {
  const wal = await open(name, { retention })
  await appendSegments(wal, 1)
  const follower = await followWal(name, { encoding: json() })
  await firstValueFrom(
    scanLog(follower, 'total', { directory: `${name}-views`, initial: () => 0, evolve: (sum, n) => sum + n }),
  )
  await follower.close()
  await appendSegments(wal, 2, 3)
  await wal.close()
}

/** The first segment has the keys ann and bob. The backup is from before ann was deleted and erased. */
async function writeErasure() {
  const wal = await open('erased')
  await wal.append('a letter from Ann', { key: 'ann' })
  await wal.append('a letter from Bob', { key: 'bob' })
  await wal.rotate()
  await wal.backup('before-erasure')
  await wal.deleteKey('ann', null)
  await wal.compact()
  await wal.close()
}

// The hold of a follower's view expires.
writeFileSync('written-at.json', `${Date.now()}\n`)
await writeStore()
await writeUnsavedStore()
await writeFollowerView('unlisted', BOUNDED)
await writeFollowerView('listed', { ...BOUNDED, holdForConsumers: ['total'] })
await writeErasure()
