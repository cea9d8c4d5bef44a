// The buffer of docs/guides/postgres.md with an outbox table, which is polled every 50 ms.
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { z } from 'zod'
import { drive } from './drive.mjs'
import { openOutbox, PAGE_ROWS } from './outbox.mjs'

const POLL_MS = 50

const schema = z.strictObject({ sensor: z.string().regex(/^[\w-]{1,64}$/), celsius: z.number() })
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
const outbox = openOutbox(process.env.BUFFER_DIRECTORY)
let deliveredId = 0
let onCaughtUp

async function deliver(readings) {
  const db = await pool.connect()
  // One round trip, as in projectToPostgres().
  await db.query(`BEGIN; SET LOCAL statement_timeout = '50s'; SET LOCAL idle_in_transaction_session_timeout = '30s';
    UPDATE outbox_progress SET id = ${deliveredId + readings.length} WHERE id = ${deliveredId}`)
  await db.query('INSERT INTO readings (sensor, celsius) SELECT * FROM unnest($1::text[], $2::float8[])', [
    readings.map(({ sensor }) => sensor),
    readings.map(({ celsius }) => celsius),
  ])
  await db.query('COMMIT')
  db.release()

  deliveredId += readings.length
  outbox.removeUpTo(deliveredId)
}

void drive({
  append: reading => outbox.append(schema.parse(reading)),
  delivered: () => new Promise(resolve => (onCaughtUp = resolve)),
})

for (;;) {
  const dueAt = performance.now() + POLL_MS
  const readings = outbox.pageAfter(deliveredId)
  if (readings.length > 0) await deliver(readings)
  if (deliveredId === outbox.lastId()) onCaughtUp?.()
  if (readings.length < PAGE_ROWS) await sleep(Math.max(1, dueAt - performance.now()))
}
