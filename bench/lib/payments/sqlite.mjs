// The twin of walrus.mjs. One transaction stores payments and their sum.
//
// In bulk, it commits every 10,000 payments. With a live source, it commits as often as the log does.
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { Readable, Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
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
const insert = db.prepare(
  config.hasIds ? 'INSERT OR IGNORE INTO payments VALUES (?, ?)' : 'INSERT INTO payments (json) VALUES (?)',
)
const putTotal = db.prepare('REPLACE INTO total VALUES (1, ?)')

let sum = 0
let uncommitted = 0

function commit() {
  if (uncommitted === 0) return
  uncommitted = 0
  putTotal.run(sum)
  db.exec('COMMIT; BEGIN')
}

/** Returns what the payment adds to the sum. */
function store(payment) {
  if (config.hasIds) return insert.run(payment.id, JSON.stringify(payment)).changes * payment.cents
  insert.run(JSON.stringify(payment))
  return payment
}

function write(payment, _, done) {
  sum += store(payment)
  uncommitted++
  if (config.everyMs && uncommitted === 1) setTimeout(commit, LIVE_COMMIT_MS)
  if (uncommitted === BULK_PAYMENTS) commit()
  done()
}

await pipeline(Readable.from(sourceOf(config)), new Writable({ objectMode: true, write }))
commit()
console.log(db.prepare('SELECT sum FROM total').get().sum)
db.close()
