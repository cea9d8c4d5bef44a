// Applies each entry of a log to PostgreSQL exactly once. Copy this file as it is. postgres-view.ts shows its use.
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import type { ConsumerChunk, Entry, WalConsumer, WalReader } from 'walrus-wal'

export interface Projection<T> {
  url: string
  /** SQL that creates the view's tables. It runs once for each consumer name. */
  schema: string
  /** Runs in a transaction, and again if that is lost. It must change nothing outside `db`. */
  apply(db: pg.Client, entry: Entry<T>): Promise<unknown>
  signal: AbortSignal
}

/** Runs until `signal` aborts, through any outage. Rejects at a bad entry, or if the view does not match the log. */
export async function project<T>(consumer: WalConsumer<T>, projection: Projection<T>): Promise<void> {
  let isReported = false
  while (!projection.signal.aborted) {
    const db = new pg.Client({
      connectionString: projection.url,
      keepAlive: true,
      keepAliveInitialDelayMillis: 10_000,
      connectionTimeoutMillis: 10_000,
      statement_timeout: 50_000, // Otherwise each attempt that waits for a lock leaves a session on the server.
      query_timeout: 60_000,
      idle_in_transaction_session_timeout: 30_000, // Frees the locks of an instance that hangs.
    })
    // Reconnect even while the log is quiet, because the server may have lost commits.
    const lost = new AbortController()
    db.on('error', error => lost.abort(error))

    let failure: unknown
    try {
      await db.connect().catch(error => lost.abort(error))
      lost.signal.throwIfAborted()
      isReported = false
      await follow(db, consumer, { ...projection, signal: AbortSignal.any([projection.signal, lost.signal]) })
      lost.signal.throwIfAborted()
      return
    } catch (error) {
      if (projection.signal.aborted) return
      if (!lost.signal.aborted && !(await isTemporary(db, error))) throw error
      console.error(`projection ${consumer.name} will reconnect:`, error)
      failure = error
    } finally {
      await db.end()
    }
    const backoff = sleep(1000)
    if (!isReported) isReported = await reportOutage(consumer, failure)
    await backoff
  }
}

/** health() ignores a consumer that is not running. If an entry waits, this stops it with `error` and returns true. */
async function reportOutage<T>(consumer: WalConsumer<T>, error: unknown): Promise<boolean> {
  try {
    await consumer.run(() => Promise.reject(error), { signal: AbortSignal.timeout(1000) })
    return false
  } catch {
    return true
  }
}

async function follow<T>(db: pg.Client, consumer: WalConsumer<T>, { schema, apply, signal }: Projection<T>) {
  const { name } = consumer
  let expected: string | null

  async function lockPosition(): Promise<string | null> {
    const { rows } = await db.query('SELECT position FROM projections WHERE name = $1 FOR UPDATE', [name])
    return rows[0].position
  }

  function seek(position: string | null) {
    expected = position
    // Unlike 'start', index 1 fails with WAL_TRUNCATED if the log has lost its first entries.
    consumer.seek(position === null ? 1 : { position })
  }

  async function applyChunk(entries: ConsumerChunk<T>) {
    await db.query('BEGIN')
    const stored = await lockPosition()
    if (stored !== expected) {
      await db.query('ROLLBACK')
      return seek(stored) // Another instance was faster.
    }

    for (const entry of entries) {
      try {
        await apply(db, entry)
      } catch (error) {
        throw Object.assign(Object(error), { index: entry.index })
      }
    }
    const progress = [name, entries.position, entries.lastIndex]
    await db.query('UPDATE projections SET position = $2, last_index = $3 WHERE name = $1', progress)
    await db.query('COMMIT')
    expected = entries.position
  }

  // Without the advisory lock, instances that start together can both try to create the table.
  await db.query(`BEGIN; SELECT pg_advisory_xact_lock(hashtext('projections'));
    CREATE TABLE IF NOT EXISTS projections (name text PRIMARY KEY, position text, last_index bigint)`)
  const created = await db.query('INSERT INTO projections VALUES ($1, NULL, 0) ON CONFLICT DO NOTHING', [name])
  if (created.rowCount === 1) await db.query(schema)
  await db.query('COMMIT')

  seek(await lockPosition())
  await consumer.run(applyChunk, { signal, wholeBatches: true, chunkMaxEntries: 1000 })
}

async function isTemporary(db: pg.Client, error: unknown): Promise<boolean> {
  if (Object(error).message === 'Query read timeout') return true // pg gives the error of query_timeout no code.
  try {
    await db.query('ROLLBACK')
  } catch {
    return true // The connection is broken.
  }
  // SQLSTATE: a deadlock, a lack of resources, a cancellation, a lock timeout, or a standby after a failover.
  return /^(40|53|57|55P03|25006)/.test(Object(error).code)
}

/** Resolves once the view includes the entry at `index`. Rejects after `timeoutMs`, or if the view does not match the log. */
export async function waitForView(
  wal: Pick<WalReader<unknown>, 'replay'>,
  { pool, name, index, timeoutMs = 30_000 }: { pool: pg.Pool; name: string; index: number; timeoutMs?: number },
): Promise<void> {
  const sql = 'SELECT position FROM projections WHERE name = $1 AND last_index >= $2'
  const deadline = performance.now() + timeoutMs
  let row: { position: string | null } | undefined
  let cause: unknown

  while (row === undefined) {
    if (performance.now() > deadline) throw new Error(`View ${name} has not reached entry ${index}.`, { cause })
    try {
      row = (await pool.query(sql, [name, index])).rows[0]
    } catch (error) {
      cause = error // The server is down, or project() has not created the table yet.
    }
    if (row === undefined) await sleep(20)
  }

  // After a restore of the log, the view can have another entry with this index. A read checks the position's history.
  try {
    if (row.position !== null) await wal.replay({ from: { position: row.position }, limit: 1 }).toArray()
  } catch (error) {
    if (Object(error).lost !== 'before') throw error // Retention may have followed the view since the query.
  }
}
