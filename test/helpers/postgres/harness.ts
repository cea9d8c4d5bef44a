import type { Socket } from 'node:net'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach, expect, onTestFinished } from 'vitest'
import { type ProjectToPostgresOptions, projectToPostgres } from '../../../src/extensions/postgres/index.js'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { json, type Wal } from '../../../src/index.js'
import { connectTest, type PostgresServer, resetSchema, startPostgres } from './server.js'

export type Options = Partial<ProjectToPostgresOptions<number, pg.Client>>

export const WAIT = { timeout: 60_000, interval: 10 }

export const insert = (entries: { data: number }[], db: pg.Client) =>
  db.query('INSERT INTO numbers SELECT unnest($1::int[])', [entries.map(({ data }) => data)])

/** Starts a server for the file. Each test gets a new log, and an empty table `numbers` that refuses negative ones. */
export function usePostgres() {
  const site = {} as { server: PostgresServer; pool: pg.Pool; wal: Wal<number>; errors: string[]; warnings: string[] }

  beforeAll(async () => {
    site.server = await startPostgres()
    site.pool = connectTest(site.server)
  })
  afterAll(async () => {
    await site.pool?.end()
    await site.server?.stop()
  })
  beforeEach(async () => {
    await resetSchema(site.pool, 'CREATE TABLE numbers (n int UNIQUE CHECK (n > 0))')
    const [errors, warnings] = [[], []]
    Object.assign(site, { errors, warnings })
    site.wal = await openMemoryWal(logOptions())
    onTestFinished(() => {
      expect([...errors, ...warnings].join('\n')).not.toMatch(/readPosition|project\(\)|previousPosition/)
      return site.wal.close()
    })
  })

  function logOptions() {
    const into = (lines: string[]) => (fields: object, message: string) =>
      void lines.push(`${message}: ${Object(fields).err?.message ?? Object(fields).error ?? Object(fields).index}`)
    const logger = { debug() {}, info() {}, warn: into(site.warnings), error: into(site.errors) }
    return { encoding: json<number>(), logger }
  }

  function start(name = 'view', options: Options = {}, log = site.wal) {
    const stopping = new AbortController()
    const clients: pg.Client[] = []
    const { client = () => new pg.Client(site.server.url), ...others } = options
    const running = projectToPostgres(log, name, {
      client: () => clients[clients.push(client()) - 1]!,
      tables: ['numbers'],
      apply: insert,
      signal: stopping.signal,
      retry: { minDelayMs: 1, maxDelayMs: 10 },
      ...others,
    })
    function stop(): Promise<void> {
      stopping.abort()
      return running
    }
    onTestFinished(stop)
    return { stop, clients, socket: () => clients.at(-1)!.connection.stream as Socket }
  }

  const sql = (text: string, values?: unknown[]) => site.pool.query(text, values)
  const column = async (text = 'SELECT n FROM numbers ORDER BY n') =>
    (await site.pool.query({ text, rowMode: 'array' })).rows.flat()
  const deliver = async (n: number, name = 'view', log = site.wal) => log.waitForProcessed(name, await log.append(n))
  const logged = (text: string) => expect.poll(() => site.errors.join('\n'), WAIT).toContain(text)

  /** Runs the statement that the last error quotes. */
  const followAdvice = () => sql(/"(INSERT .*?)"/.exec(site.errors.at(-1)!)![1]!)

  return { site, logOptions, start, sql, column, deliver, logged, followAdvice }
}
