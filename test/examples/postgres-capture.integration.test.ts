import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import pg from 'pg'
import { afterAll, afterEach, beforeAll, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { json, openWal } from 'walrus-wal'
import type { Change } from '../../examples/exactly-once-ingestion/postgres-capture.js'
import { type PostgresServer, startPostgres } from '../helpers/postgres/server.js'
import { withoutChanceWarnings } from '../helpers/printed.js'
import { fromRoot } from '../helpers/project.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { execFileSync } from '../helpers/sync-process.js'
import { tempDirectory } from '../helpers/temp-directory.js'

let server: PostgresServer
let pool: pg.Pool
let program: string
let directory: string

// Stopping a server closes idle connections.
const connect = ({ url }: PostgresServer) => new pg.Pool({ connectionString: url, max: 12 }).on('error', () => {})

beforeAll(async () => {
  program = join(await compileExamples('postgres'), 'exactly-once-ingestion/postgres-capture.js')
  server = await startPostgres()
  pool = connect(server)
})
afterAll(async () => {
  await pool?.end()
  await server?.stop()
})
beforeEach(async () => {
  directory = tempDirectory('capture')
  await waitForIdleSlot()
  await pool.query('SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots')
  await pool.query(`
    DROP PUBLICATION IF EXISTS walrus;
    DROP TABLE IF EXISTS orders;
    CREATE TABLE orders (id serial PRIMARY KEY, note text, xid bigint DEFAULT txid_current(), at timestamp);
    CREATE PUBLICATION walrus FOR TABLE orders`)
  await pool.query("SELECT pg_create_logical_replication_slot('walrus', 'pgoutput', failover => true)")
})
afterEach(() => rmSync(directory, { recursive: true }))

const insert = (note: string, client: pg.Pool | pg.PoolClient = pool) =>
  client.query('INSERT INTO orders (note) VALUES ($1)', [note])

function waitUntil(condition: string, values: string[] = []) {
  return vi.waitUntil(async () => (await pool.query(`SELECT WHERE ${condition}`, values)).rowCount, {
    timeout: 60_000,
    interval: 10,
  })
}

const waitForIdleSlot = () =>
  waitUntil("NOT EXISTS (SELECT FROM pg_replication_slots WHERE active AND slot_type = 'logical')")

async function startCapture(path = program) {
  await waitForIdleSlot()
  const child = spawn(process.execPath, [path, server.url, directory])
  onTestFinished(() => void child.kill('SIGKILL'))
  let stderr = ''
  child.stderr.on('data', chunk => {
    stderr += chunk
  })
  const exited = once(child, 'close').then(([code, signal]) => ({
    status: code ?? signal,
    stderr: withoutChanceWarnings(stderr),
  }))
  return { child, exited, lines: createInterface(child.stdout) }
}

/** Commits a marker row, and runs the capture until it has acknowledged that row. Returns its output. */
async function catchUp(path = program): Promise<string[]> {
  const { rows } = await pool.query(
    "INSERT INTO orders (note) VALUES ('marker') RETURNING pg_current_wal_insert_lsn() AS lsn",
  )
  const { child, exited, lines } = await startCapture(path)
  const output: string[] = []
  lines.on('line', line => output.push(line))
  const acknowledged = "(SELECT confirmed_flush_lsn > $1 FROM pg_replication_slots WHERE slot_name = 'walrus')"
  await Promise.race([waitUntil(acknowledged, [rows[0].lsn]), exited])
  child.kill('SIGTERM')
  expect(await exited).toEqual({ status: 0, stderr: '' })
  return output
}

async function readChanges(): Promise<Change[]> {
  await using wal = await openWal(directory, { encoding: json<Change>() })
  return (await wal.replay().toArray()).map(entry => entry.data)
}

async function expectLogToMatchTable(): Promise<number> {
  const captured = (await readChanges()).map(change => change.after!)
  const { rows } = await pool.query('SELECT id::text, note, xid, at FROM orders ORDER BY orders.id')
  expect(captured.toSorted((a, b) => Number(a['id']) - Number(b['id']))).toEqual(rows)
  const transactions = captured.map(row => row['xid']).filter((xid, n, all) => xid !== all[n - 1])
  expect(transactions, 'each transaction is contiguous').toEqual([...new Set(transactions)])
  return rows.length
}

/** Commits three transactions of three rows each, and rolls one back. */
async function writeTransactions(): Promise<void> {
  const client = await pool.connect()
  for (const outcome of ['COMMIT', 'ROLLBACK', 'COMMIT', 'COMMIT']) {
    await client.query('BEGIN')
    for (let row = 0; row < 3; row++) await insert(outcome, client)
    await client.query(outcome)
  }
  client.release()
}

it('stores each row of concurrent transactions and a COPY once across 8 kills', async () => {
  // This row has the lowest LSN but commits after many others.
  const longTransaction = await pool.connect()
  onTestFinished(() => longTransaction.release(true))
  await longTransaction.query('BEGIN')
  await insert('long transaction', longTransaction)

  for (let kill = 1; kill <= 8; kill++) {
    const { child, exited, lines } = await startCapture()
    // Each round commits at least 24 transactions, so the kill is triggered with some still to capture.
    let remaining = 4 + ((kill * 7) % 20)
    lines.on('line', line => {
      if (line.includes('stored') && --remaining === 0) child.kill('SIGKILL')
    })
    await Promise.race([once(lines, 'line'), exited])
    await Promise.all([
      ...Array.from({ length: 8 }, writeTransactions),
      kill === 3 && pool.query("COPY orders (note) FROM PROGRAM 'seq 3000'"),
      kill === 5 && longTransaction.query('COMMIT'),
    ])
    expect(await exited).toEqual({ status: 'SIGKILL', stderr: '' })
  }

  await catchUp()
  expect(await expectLogToMatchTable()).toBe(8 * 8 * 9 + 3000 + 2)
})

it('skips acknowledged transactions that the server sends again', async () => {
  await pool.query("SELECT pg_copy_logical_replication_slot('walrus', 'earlier')")
  await writeTransactions()
  await catchUp()

  // A server crash can move a slot back in the same way.
  await waitForIdleSlot()
  await pool.query("SELECT pg_drop_replication_slot('walrus')")
  await pool.query("SELECT pg_copy_logical_replication_slot('earlier', 'walrus')")

  expect((await catchUp()).filter(line => line.includes('skipped'))).toHaveLength(4)
  await expectLogToMatchTable()
})

it('stores updates, deletes and truncations with exact values', async () => {
  const at = '2001-02-03 04:05:06.123456'
  await pool.query(`
    INSERT INTO orders VALUES (1, repeat('a', 500000), NULL, NULL);
    UPDATE orders SET id = 2, at = '${at}';
    DELETE FROM orders;
    TRUNCATE orders`)
  await catchUp()
  const table = 'public.orders'
  expect((await readChanges()).slice(1, 4)).toEqual([
    { operation: 'update', table, before: { id: '1' }, after: { id: '2', xid: null, at } },
    { operation: 'delete', table, before: { id: '2' } },
    { operation: 'truncate', table },
  ])
})

/** Replaces the publication with that of postgres-capture.md, for a table `visits` with one partition. */
async function publishVisits(): Promise<void> {
  const page = readFileSync(fromRoot('examples/exactly-once-ingestion/postgres-capture.md'), 'utf8')
  await pool.query(`
    DROP PUBLICATION walrus;
    DROP TABLE IF EXISTS visits;
    CREATE TABLE visits (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (2 * id) STORED) PARTITION BY RANGE (id);
    CREATE TABLE visits_1 PARTITION OF visits FOR VALUES FROM (0) TO (10);
    ${/CREATE PUBLICATION.*?\);/s.exec(page)![0].replace('orders', 'orders, visits')}`)
}

it('names the table of a partition, and includes stored generated columns', async () => {
  await publishVisits()
  await pool.query('INSERT INTO visits VALUES (2); TRUNCATE visits')
  await catchUp()
  expect((await readChanges()).slice(0, -1)).toEqual([
    { operation: 'insert', table: 'public.visits', after: { id: '2', twice: '4' } },
    { operation: 'truncate', table: 'public.visits' },
  ])
})

it('does not start on a publication that names partitions', async () => {
  await publishVisits()
  await pool.query('ALTER PUBLICATION walrus SET (publish_via_partition_root = false)')
  const { status, stderr } = await (await startCapture()).exited
  expect(status).toBe(1)

  await pool.query(/run: (ALTER PUBLICATION "walrus".*)/.exec(stderr)![1]!)
  await catchUp()
})

it('misses the changes that its page lists, and stores what the page advises instead', async () => {
  await publishVisits()
  await pool.query(`
    INSERT INTO visits VALUES (1);
    ALTER TABLE visits ADD cents int DEFAULT 5;
    ALTER TABLE visits ALTER cents TYPE bigint USING cents * 100;
    ALTER TABLE visits ADD seen int;
    UPDATE visits SET seen = 1;
    CREATE TABLE visits_2 (LIKE visits INCLUDING ALL);
    INSERT INTO visits_2 VALUES (11);
    ALTER TABLE visits ATTACH PARTITION visits_2 FOR VALUES FROM (10) TO (20);
    TRUNCATE visits_2;
    DELETE FROM visits_1;
    DROP TABLE visits_1`)
  await catchUp()
  const table = 'public.visits'
  expect((await readChanges()).slice(0, -1)).toEqual([
    { operation: 'insert', table, after: { id: '1', twice: '2' } },
    { operation: 'update', table, after: { id: '1', twice: '2', cents: '500', seen: '1' } },
    { operation: 'delete', table, before: { id: '1' } },
  ])
})

it('stops at a rejected transaction, also after a restart', async () => {
  await insert('before')
  await pool.query("INSERT INTO orders (note) VALUES (repeat('a', 17 * 1024 * 1024))")
  await insert('after')
  for (let run = 1; run <= 2; run++) {
    const { exited } = await startCapture()
    expect(await exited).toEqual({ status: 1, stderr: expect.stringContaining('TOO_LARGE') })
  }
  expect((await readChanges()).map(change => change.after?.['note'])).toEqual(['before'])
})

it('does not start if the log has lost acknowledged transactions', async () => {
  await insert('first')
  await catchUp()
  const wal = await openWal(directory, { encoding: json<Change>() })
  await wal.truncateAfter(1)
  await wal.close()

  const { exited } = await startCapture()
  expect(await exited).toEqual({ status: 1, stderr: expect.stringContaining('LSN') })
})

async function expectRefusal(problem: string): Promise<void> {
  const before = await readChanges()
  for (let run = 1; run <= 2; run++) {
    const { exited } = await startCapture()
    expect(await exited).toEqual({ status: 1, stderr: expect.stringContaining(problem) })
  }
  expect(await readChanges()).toEqual(before)
}

/** Moves the server's WAL far ahead without a published change. */
const writeUnpublished = (bytes: number) =>
  pool.query("SELECT pg_logical_emit_message(true, 'other', repeat('a', $1)) AS lsn", [bytes])

it('advances the slot while no published table changes, and resumes from there', async () => {
  await catchUp()
  const { child, exited } = await startCapture()
  const { rows } = await writeUnpublished(1_000)
  await Promise.race([waitUntil('(SELECT confirmed_flush_lsn > $1 FROM pg_replication_slots)', [rows[0].lsn]), exited])
  child.kill('SIGKILL')
  expect(await exited).toEqual({ status: 'SIGKILL', stderr: '' })
  await catchUp()
  expect(await expectLogToMatchTable()).toBe(2)
})

it('stores a commit whose LSN is the end of the WAL that it has acknowledged', async () => {
  const client = await pool.connect()
  onTestFinished(() => client.release(true))
  await client.query('BEGIN')
  await insert('open transaction', client)
  // Another commit flushes the row, and the open transaction's commit record is the next one.
  const { rows } = await writeUnpublished(1)
  const { child, exited } = await startCapture()
  await Promise.race([waitUntil('(SELECT confirmed_flush_lsn > $1 FROM pg_replication_slots)', [rows[0].lsn]), exited])
  child.kill('SIGKILL')
  await exited
  await client.query('COMMIT')
  await catchUp()
  expect(await expectLogToMatchTable()).toBe(2)
})

it('does not start on a re-created slot', async () => {
  await catchUp()
  await waitForIdleSlot()
  await pool.query("SELECT pg_drop_replication_slot('walrus')")
  await insert('not in any slot')
  await pool.query("SELECT pg_create_logical_replication_slot('walrus', 'pgoutput')")
  await expectRefusal('the slot is at')
})

it('stops without acknowledging a row that changed while the publication was missing', async () => {
  // This setting would hide the server's warning.
  await pool.query('ALTER ROLE postgres SET client_min_messages = error')
  onTestFinished(async () => void (await pool.query('ALTER ROLE postgres RESET client_min_messages')))
  const { exited, lines } = await startCapture()
  await once(lines, 'line')
  await pool.query('DROP PUBLICATION walrus')
  const { rows } = await pool.query('INSERT INTO orders DEFAULT VALUES RETURNING pg_current_wal_insert_lsn() AS lsn')
  const isPassed = '(SELECT confirmed_flush_lsn > $1 FROM pg_replication_slots)'
  expect(await exited).toEqual({ status: 1, stderr: expect.stringContaining('the server omits changes') })
  await expectRefusal('Publication "walrus" does not exist')

  await pool.query('CREATE PUBLICATION walrus FOR TABLE orders')
  await insert('published again')
  await expectRefusal('the server omits changes')
  expect((await pool.query(`SELECT WHERE ${isPassed}`, [rows[0].lsn])).rowCount).toBe(0)
})

it('captures a publication whose name has capital letters', async () => {
  await pool.query('CREATE PUBLICATION "Orders" FOR TABLE orders; DROP PUBLICATION walrus')
  const edited = program.replace('.js', '-edited.js')
  writeFileSync(edited, readFileSync(program, 'utf8').replace("PUBLICATION = 'walrus'", "PUBLICATION = 'Orders'"))
  await catchUp(edited)
  expect(await expectLogToMatchTable()).toBe(1)
})

/** Starts a standby that has a copy of the slot. */
async function startStandby(): Promise<PostgresServer> {
  const standby = await startPostgres(server)
  const standbyPool = connect(standby)
  const isSynced = async () => {
    // The copy becomes permanent only once the primary's slot has passed the standby's oldest usable position.
    await pool.query('SELECT pg_log_standby_snapshot()')
    await standbyPool.query('SELECT pg_sync_replication_slots()')
    return (await standbyPool.query('SELECT FROM pg_replication_slots WHERE synced AND NOT temporary')).rowCount
  }
  const { child, exited } = await startCapture()
  await vi.waitUntil(isSynced, { timeout: 60_000 })
  child.kill('SIGKILL')
  await Promise.all([exited, standbyPool.end()])
  return standby
}

/** Replaces the primary for the rest of this file. */
async function promote(standby: PostgresServer): Promise<void> {
  await pool.end()
  server = standby
  pool = connect(server)
  await pool.query('SELECT pg_promote()')
}

it('continues after a switchover, and after another one that it did not see', async () => {
  const standby = await startStandby()
  // The standby's slot stays behind this row, so the new primary sends it again.
  await insert('captured from the old primary')
  const { exited, lines } = await startCapture()
  await once(lines, 'line')
  // A clean shutdown waits until the capture has acknowledged everything.
  await server.stop('SIGINT')
  await exited
  await promote(standby)
  await insert('second timeline')
  await server.restart(data => writeFileSync(join(data, 'standby.signal'), ''))
  await pool.query('SELECT pg_promote()')

  expect((await catchUp()).filter(line => line.includes('skipped'))).toHaveLength(1)
  expect(await expectLogToMatchTable()).toBe(3)
  await using wal = await openWal(directory, { encoding: json<Change>() })
  expect((await wal.producers()).map(({ id }) => id)).toEqual([expect.stringMatching(/\/3$/)])
})

it('refuses a failover that lost a stored transaction, also after the new WAL has passed it', async () => {
  const standby = await startStandby()
  const standbyPool = connect(standby)
  await standbyPool.query("ALTER SYSTEM SET primary_conninfo = ''")
  await standbyPool.query('SELECT pg_reload_conf()')
  await standbyPool.end()
  await waitUntil("(SELECT NOT active FROM pg_replication_slots WHERE slot_name = 'standby')")
  await catchUp()
  await server.stop()
  await promote(standby)
  await writeUnpublished(1_000_000)
  await insert('new primary')
  await expectRefusal('forked from')
})

it('does not start on another cluster', async () => {
  {
    await using wal = await openWal(directory, { encoding: json<Change>() })
    await wal.appendBatch([], { producer: { id: 'postgres/1/1', sequence: 1n } })
  }
  await expectRefusal('it was captured from postgres/1/1')
})

it('refuses a restored snapshot, also after its WAL has passed the position of the log', async () => {
  const snapshot = tempDirectory('snapshot')
  onTestFinished(() => rmSync(snapshot, { recursive: true }))
  await server.restart(data => execFileSync('cp', ['-a', `${data}/.`, snapshot]))
  await writeUnpublished(200_000)
  await catchUp()
  await server.restart(data => {
    for (const name of readdirSync(data)) rmSync(join(data, name), { recursive: true })
    execFileSync('cp', ['-a', `${snapshot}/.`, data])
  })

  await insert('after the restore')
  await expectRefusal("the server's WAL ends at")
  await writeUnpublished(1_000_000)
  await expectRefusal('the server lacks the transaction')
  await insert('above the position of the log')
  await expectRefusal('the server lacks the transaction')
})
