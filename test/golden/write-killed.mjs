// Wrote format-0.1-killed with the build of commit 508722de, which is release 0.1. Never regenerate that folder.
// Usage, in an empty directory, on Node.js 24: node write-killed.mjs DIST, where DIST is the build of a release.
//
// It runs a service, holds some of its writes halfway, and ends with SIGKILL.
import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { resolve } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'

const UNACKNOWLEDGED = 'unacknowledged'
let holdsRenames = false

/** Writes the first half of a commit with the marked entry, and leaves temporary files without their final name. */
function interceptFileSystem() {
  const { write, writev, writeSync, rename, link } = fs
  const tear = (fd, bytes, position) =>
    bytes.includes(UNACKNOWLEDGED) && writeSync(fd, bytes, 0, bytes.indexOf(UNACKNOWLEDGED) + 4, position)
  fs.write = (fd, buffer, offset, length, position, done) =>
    tear(fd, Buffer.from(buffer.subarray(offset, offset + length)), position) ||
    write(fd, buffer, offset, length, position, done)
  fs.writev = (fd, buffers, position, done) =>
    tear(fd, Buffer.concat(buffers), position) || writev(fd, buffers, position, done)
  fs.rename = (...args) => holdsRenames || rename(...args)
  fs.link = (...args) => holdsRenames || link(...args)
}

interceptFileSystem()
os.hostname = () => 'example'
syncBuiltinESMExports()

const load = name => import(pathToFileURL(resolve(process.argv[2], `${name}.js`)))
const { aggregates, json, openWal, readModel, snapshotStore } = await load('index')
const { scanLog } = await load('rxjs')
const { directoryStore, shipWal } = await load('ship')
const options = { encoding: json(), reserveBytes: 0 }

// ---- orders: eight entries, a reader of each kind, and an archive
const retention = { maxAgeMs: 1000 * 365 * 86_400_000, holdForConsumers: ['sum', 'totals'] }
const orders = await openWal('orders', { ...options, retention, reserveBytes: 16_384 })
const letters = await openWal('letters', options)
fs.mkdirSync('archive')
const shipper = await shipWal(orders, directoryStore('archive'), { compression: 'zstd', intervalMs: 3_600_000 })

/** The log preallocates once a segment has 64 KiB. */
function order(n) {
  const data = { n, note: '.'.repeat(n > 4 ? 24_000 : 0) }
  return orders.append(data, {
    key: n % 2 ? 'odd' : 'even',
    headers: { n: `${n}` },
    producer: { id: 'shop', sequence: n },
  })
}

for (const n of [1, 2, 3, 4]) await order(n)
await orders.rotate()

const sum = scanLog(orders, 'sum', {
  initial: () => ({ total: 0 }),
  evolve: ({ total }, { n }) => ({ total: total + n }),
})
const subscription = sum.subscribe()
await sleep(200)
subscription.unsubscribe()
await sleep(500)
sum.subscribe()
const store = snapshotStore('orders/snapshots/own')
await store.save(orders, 4, { count: 4 })

const refuse = refused => entries => {
  if (entries.some(({ index }) => index === refused)) throw new Error(`order ${refused} is refused`)
}
const mail = orders.consumer('mail')
void mail.run(refuse(2), { onError: 'dead-letter', deadLetter: letters })
await mail.waitForProcessed(4)
await mail.stop()
await orders
  .consumer('failed')
  .run(refuse(3), { chunkMaxEntries: 1 })
  .catch(() => {})
void orders.consumer('hooks').run(refuse(3), { concurrency: 2, retry: { minDelayMs: 3_600_000 } })

const database = new DatabaseSync('totals.db')
database.exec(
  'PRAGMA page_size = 512; PRAGMA journal_mode = WAL; CREATE TABLE totals (key TEXT PRIMARY KEY, total INTEGER)',
)
const add = database.prepare(
  'INSERT INTO totals VALUES (?, ?) ON CONFLICT DO UPDATE SET total = total + excluded.total',
)
const totals = readModel(orders, 'totals', {
  database,
  tables: ['totals'],
  apply: ({ key, data }) => add.run(key, data.n),
})
void totals.run()

for (const n of [5, 6]) await order(n)
await totals.catchUp()
await shipper.flush()
await orders.backup('backup')
for (const n of [7, 8]) await order(n)

// ---- accounts: a compressed and compacted segment, a stored state, and a deletion that is not erased yet
const accounts = await openWal('accounts', options)
await accounts.append('private', { key: 'erased' })
await accounts.appendEntries(Array.from({ length: 120 }, () => ({ data: 1, key: 'ada' })))
await accounts.deleteKey('erased', 0)
await accounts.compact({ compress: true })
const balances = aggregates(accounts, { initial: () => 0, evolve: (balance, n) => balance + n, snapshots: 'balances' })
await balances.load('ada')
await accounts.append('private', { key: 'deleted' })
await accounts.deleteKey('deleted', 0)
await accounts.rotate()

// ---- import: an NDJSON log with the first three lines of a file
const imported = await openWal('import', { ...options, format: 'ndjson' })
const importLines = text =>
  pipeline(Readable.from([Buffer.from(text)]), imported.writable({ input: 'lines', producer: { id: 'file' } }))
await importLines('"a"\n"b"\n"c"\n')

// ---- The kill, after the checkpoints and the health report have been stored
await sleep(2500)
holdsRenames = true
void store.save(orders, 8, { count: 8 })
void letters.rotate()
void accounts.compact()
await sleep(500)
void orders.append({ n: 9, note: UNACKNOWLEDGED })
void importLines(`"a"\n"b"\n"c"\n"${UNACKNOWLEDGED}"\n`)
await sleep(500)
process.kill(process.pid, 'SIGKILL')
