// The twin of walrus.mjs. One transaction stores payments and their sum.
//
// In bulk, it commits every 10,000 payments. With a live source, it commits as often as the log does.
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { Readable, Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { INSERT_ROWS, prepareInsert } from '../insert-rows.mjs'
import { sourceOf } from './source.mjs'

const BULK_PAYMENTS = 10_000
/** `lingerMs` in src/common/tuning.ts. */
const LIVE_COMMIT_MS = 50

const config = JSON.parse(process.argv[2])
const db = new DatabaseSync(join(config.directory, 'payments.db'))
db.exec(`
  PRAGMA locking_mode = EXCLUSIVE;
  PRAGMA journal_mode = WAL;
  PRAGMA synchronous = FULL;
  BEGIN;
  CREATE TABLE payments (${config.hasIds ? 'id TEXT NOT NULL UNIQUE' : 'id INTEGER PRIMARY KEY'}, json);
  CREATE TABLE total (id INTEGER PRIMARY KEY, sum)`)
const columns = config.hasIds ? 2 : 1
const into = config.hasIds ? 'OR IGNORE INTO payments' : 'INTO payments (json)'
const insert = prepareInsert(db, columns, rows => `INSERT ${into} VALUES ${rows}`)
const sumOfNewest = db.prepare(
  "SELECT total(json ->> 'cents') AS cents FROM (SELECT json FROM payments ORDER BY rowid DESC LIMIT ?)",
)
const putTotal = db.prepare('REPLACE INTO total VALUES (1, ?)')

let sum = 0
let uncommitted = 0
let pending = { count: 0, cents: 0, values: [] }

function insertPending() {
  const stored = insert(pending.values)
  // Only the table knows which payments were repeats.
  sum += stored === pending.count ? pending.cents : sumOfNewest.get(stored).cents
  pending = { count: 0, cents: 0, values: [] }
}

function commit() {
  if (uncommitted === 0) return
  uncommitted = 0
  insertPending()
  putTotal.run(sum)
  db.exec('COMMIT; BEGIN')
}

function store(payment) {
  if (config.hasIds) pending.values.push(payment.id)
  pending.values.push(JSON.stringify(payment))
  pending.cents += config.hasIds ? payment.cents : payment
  if (++pending.count === INSERT_ROWS) insertPending()
}

function write(payment, _, done) {
  store(payment)
  uncommitted++
  if (config.everyMs && uncommitted === 1) setTimeout(commit, LIVE_COMMIT_MS)
  if (uncommitted === BULK_PAYMENTS) commit()
  done()
}

await pipeline(Readable.from(sourceOf(config)), new Writable({ objectMode: true, write }))
commit()
console.log(db.prepare('SELECT sum FROM total').get().sum)
db.close()
