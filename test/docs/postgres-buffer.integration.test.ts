// Runs the guide's buffer for PostgreSQL while readings keep arriving, through kills and a failover.
import { chmodSync, renameSync, symlinkSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { connectTest, type PostgresServer, startPgBouncer, startPostgres } from '../helpers/postgres/server.js'
import { startProgram } from '../helpers/program.js'
import { readProjectFile } from '../helpers/project-files.js'
import { writeProgram } from '../helpers/samples/programs.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { bufferServerCode } from './request-server.js'

const WAIT = { timeout: 60_000, interval: 10 }

async function startServer(primary?: PostgresServer) {
  const server = await startPostgres(primary)
  const pool = connectTest(server)
  onTestFinished(async () => {
    await pool.end()
    await server.stop()
  })
  if (!primary) await pool.query(/```sql\n(.*?)```/s.exec(readProjectFile('docs/guides/postgres.md'))![1]!)

  /** Empty while the server is down. */
  const column = (text: string) =>
    pool.query({ text, rowMode: 'array' }).then(
      ({ rows }) => rows.flat(),
      () => [],
    )
  return { ...server, pool, column, delivered: () => column('SELECT celsius FROM readings ORDER BY celsius') }
}

/** The program, and a client that repeats each request until it is acknowledged, as the guide tells it to. */
function startBuffer(databaseUrl: string) {
  const code = bufferServerCode()
  const cwd = writeProgram(`process.env.DATABASE_URL = process.argv[2]\n${code}`)
  let program = startProgram(cwd, 'main.mjs', databaseUrl)
  let acknowledged = 0
  let isSending = true
  onTestFinished(() => void (isSending = false))

  async function sendSteadily(): Promise<void> {
    for (; isSending; await sleep(5)) {
      const url = `http://127.0.0.1:${Number.parseInt(program.stdout, 10)}`
      const body = JSON.stringify({ sensor: 'roof', celsius: acknowledged })
      const request = { method: 'POST', headers: { 'idempotency-key': `key-${acknowledged}` }, body }
      const response = await fetch(url, request).catch(() => undefined)
      if (response?.status === 200) acknowledged++
    }
  }
  const sending = sendSteadily()

  return {
    async restart(): Promise<void> {
      expect(await program.kill(), program.stderr).toBe('SIGKILL')
      program = startProgram(cwd, 'main.mjs', databaseUrl)
    },
    logged: (text: string) => expect.poll(() => program.stderr, WAIT).toContain(text),
    /** Waits until a reading that is not yet sent has become a row. */
    async waitForProgress(delivered: () => Promise<number[]>): Promise<void> {
      const later = acknowledged + 2
      await vi.waitUntil(async () => (await delivered()).includes(later), WAIT)
    },
    async expectExact(delivered: () => Promise<number[]>): Promise<void> {
      isSending = false
      await sending
      await expect.poll(delivered, WAIT).toEqual(Array.from({ length: acknowledged }, (_, n) => n))
    },
  }
}

/** A URL that can be pointed at another server, as a host name can. It is a link to the folder of the server's socket. */
function movableAddress(first: PostgresServer) {
  const link = join(tempDirectory('address'), 'database')
  function moveTo({ url }: PostgresServer): void {
    symlinkSync(decodeURIComponent(new URL(url).hostname), `${link}.new`)
    renameSync(`${link}.new`, link)
  }
  moveTo(first)
  chmodSync(dirname(link), 0o755) // PgBouncer runs as another user.
  return { url: `postgres://postgres@${encodeURIComponent(link)}:5432/postgres`, moveTo }
}

describe.each(['directly', 'through PgBouncer'])('connected %s, each reading becomes one row', route => {
  async function urlFor(server: { url: string }): Promise<string> {
    if (route === 'directly') return server.url
    const pooler = await startPgBouncer(server)
    onTestFinished(() => pooler.stop())
    return pooler.url
  }

  it('although the buffer and PostgreSQL are killed during commits', async () => {
    const server = await startServer()
    const buffer = startBuffer(await urlFor(server))
    await buffer.waitForProgress(server.delivered)
    // A commit takes long enough for kills to land in it. After a kill of the buffer, it still succeeds.
    await server.pool.query(`
      CREATE FUNCTION slowly() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.1); RETURN NULL; END';
      CREATE CONSTRAINT TRIGGER slow_commit AFTER UPDATE ON walrus_position INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slowly()`)
    const isCommitting = async () =>
      (await server.column("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")).length > 0

    const killBoth = () => Promise.all([server.crash(), buffer.restart()])
    for (const kill of [buffer.restart, server.crash, killBoth, server.crash, buffer.restart, buffer.restart]) {
      await vi.waitUntil(isCommitting, WAIT)
      await kill()
      await buffer.waitForProgress(server.delivered)
    }
    await buffer.expectExact(server.delivered)
  })

  it('through a failover to a standby that lacks the last commits', async () => {
    const primary = await startServer()
    const standby = await startServer(primary)
    const address = movableAddress(primary)
    const buffer = startBuffer(await urlFor(address))
    await buffer.waitForProgress(standby.delivered)

    await standby.pool.query("ALTER SYSTEM SET primary_conninfo = ''")
    await standby.pool.query('SELECT pg_reload_conf()')
    await expect.poll(() => standby.column('SELECT count(*)::int FROM pg_stat_wal_receiver'), WAIT).toEqual([0])
    await buffer.waitForProgress(primary.delivered)
    expect((await primary.delivered()).length).toBeGreaterThan((await standby.delivered()).length)

    address.moveTo(standby)
    await primary.stop()
    await buffer.logged('read-only transaction')
    await standby.pool.query('SELECT pg_promote()')
    await buffer.logged('view is behind its checkpoint')
    await buffer.waitForProgress(standby.delivered)
    await buffer.expectExact(standby.delivered)
  })
})
