// The guide's promise for a failover, with a real standby. jobs.integration.test.ts kills the guide's buffer.
import { chmodSync, renameSync, symlinkSync } from 'node:fs'
import { dirname, join } from 'node:path'
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { projectToPostgres } from '../../src/extensions/postgres/index.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { json } from '../../src/index.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { insert, WAIT } from '../helpers/postgres/harness.js'
import { connectTest, type PostgresServer, startPgBouncer, startPostgres } from '../helpers/postgres/server.js'
import { tempDirectory } from '../helpers/temp-directory.js'

async function startServer(primary?: PostgresServer) {
  const server = await startPostgres(primary)
  const pool = connectTest(server)
  onTestFinished(() => pool.end().then(() => server.stop()))
  const column = async (text: string) => (await pool.query({ text, rowMode: 'array' })).rows.flat()
  return { ...server, column, numbers: () => column('SELECT n FROM numbers ORDER BY n') }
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

it.each(['directly', 'through PgBouncer'])('is exact on a standby that lacks the last commits, %s', async route => {
  const primary = await startServer()
  await primary.column('CREATE TABLE numbers (n int)')
  const standby = await startServer(primary)
  const address = movableAddress(primary)
  const pooler = route === 'directly' ? undefined : await startPgBouncer(address)
  onTestFinished(() => pooler?.stop())

  const wal = await openMemoryWal({ encoding: json<number>(), logger: fakeLogger().logger })
  const client = () => new pg.Client((pooler ?? address).url)
  const running = projectToPostgres(wal, 'view', {
    client,
    tables: ['numbers'],
    apply: insert,
    retry: { maxDelayMs: 100 },
  })
  onTestFinished(() => wal.close().then(() => running))
  await wal.append(1)
  await expect.poll(standby.numbers, WAIT).toEqual([1])

  await standby.column("ALTER SYSTEM SET primary_conninfo = ''")
  await standby.column('SELECT pg_reload_conf()')
  await expect.poll(() => standby.column('SELECT count(*)::int FROM pg_stat_wal_receiver'), WAIT).toEqual([0])
  await wal.waitForProcessed('view', await wal.append(2))
  expect([await primary.numbers(), await standby.numbers()]).toEqual([[1, 2], [1]])

  address.moveTo(standby)
  await primary.stop()
  await wal.append(3)
  const READ_ONLY_SQL_TRANSACTION = '25006'
  await expect.poll(() => wal.consumers()[0]!.error, WAIT).toMatchObject({ code: READ_ONLY_SQL_TRANSACTION })
  await standby.column('SELECT pg_promote()')
  await wal.waitForProcessed('view', 3)
  expect(await standby.numbers()).toEqual([1, 2, 3])
})
