import { type SpawnOptionsWithoutStdio, spawn } from 'node:child_process'
import { once } from 'node:events'
import { chownSync, copyFileSync, realpathSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import pg from 'pg'
import { findTool, requireTools } from '../machine.js'
import { execFileSync } from '../sync-process.js'
import { tempDirectory } from '../temp-directory.js'

export interface PostgresServer {
  url: string
  /** Shuts down cleanly, calls `whileStopped` with the data directory, and starts again. */
  restart(whileStopped: (directory: string) => void): Promise<void>
  /** Exits without writing its WAL buffers, and recovers. */
  crash(): Promise<void>
  /** SIGINT is a clean shutdown, which sends all WAL to the standbys. The default, SIGQUIT, is like a crash. */
  stop(signal?: 'SIGINT' | 'SIGQUIT'): Promise<void>
}

/** Neither PostgreSQL nor PgBouncer runs as root. Their user may be unable to reach the checkout, so they run outside it. */
const user = process.getuid?.() === 0 ? { uid: 65534, gid: 65534 } : undefined

function serverDirectory(name: string): string {
  const directory = tempDirectory(name)
  if (user) chownSync(directory, user.uid, user.gid)
  return directory
}

/** Resolves once the server has printed `ready`, with a function that sends it a signal and waits for its exit. */
async function launch(program: string, args: string[], options: SpawnOptionsWithoutStdio, ready: RegExp) {
  const server = spawn(program, args, options)
  const exited = once(server, 'exit')
  await new Promise<void>((resolve, reject) => {
    let output = ''
    server.stderr.on('data', chunk => {
      output += chunk
      if (ready.test(output)) resolve()
    })
    exited.then(() => reject(new Error(`${program} exited during startup:\n${output}`)), reject)
  })
  return (signal: NodeJS.Signals) => {
    server.kill(signal)
    return exited
  }
}

/** Starts a temporary server with logical replication, or a standby of `primary`. It listens only on a Unix socket. */
export async function startPostgres(primary?: PostgresServer): Promise<PostgresServer> {
  requireTools('postgres')
  const bin = dirname(realpathSync(findTool('postgres')!))
  const directory = serverDirectory('postgres')
  const options = { ...user, cwd: directory, env: { PATH: process.env['PATH'], PGDATA: directory, LC_ALL: 'C' } }
  const run = (program: string, ...args: string[]) =>
    execFileSync(join(bin, program), [...args, '--no-sync'], { ...options, stdio: 'pipe' })
  const standby = ['--write-recovery-conf', '--create-slot', '--slot=standby', '--checkpoint=fast']
  if (primary) run('pg_basebackup', '--pgdata=.', `--dbname=${primary.url}`, ...standby)
  else run('initdb', '--username=postgres', '--auth=trust', '--encoding=UTF8')
  // The socket is in the data directory, so a base backup includes the primary's lock on it.
  rmSync(join(directory, '.s.PGSQL.5432.lock'), { force: true })

  const settings = [
    '--wal_level=logical',
    '--hot_standby_feedback=on',
    '--fsync=off',
    '--listen_addresses=',
    '-k',
    directory,
  ]
  const start = () => launch(join(bin, 'postgres'), settings, options, /ready to accept (read.only )?connections/)

  let shutDown = await start()
  return {
    url: `postgres://postgres@${encodeURIComponent(directory)}:5432/postgres`,
    async restart(whileStopped) {
      await shutDown('SIGINT')
      whileStopped(directory)
      shutDown = await start()
    },
    async crash() {
      await shutDown('SIGQUIT')
      shutDown = await start()
    },
    async stop(signal = 'SIGQUIT') {
      await shutDown(signal)
      rmSync(directory, { recursive: true, force: true })
    },
  }
}

/** Connects the test itself. A crash of the server ends the idle connections, which is no error. */
export function connectTest(server: { url: string }): pg.Pool {
  return new pg.Pool({ connectionString: server.url, application_name: 'test' }).on('error', () => {})
}

/** The FROM and WHERE of a query for the sessions that are not those of `connectTest()`. */
export const OTHER_SESSIONS = "pg_stat_activity WHERE backend_type = 'client backend' AND application_name <> 'test'"

/** Resolves once those sessions have exited. */
export async function endOtherSessions(pool: pg.Pool): Promise<void> {
  await pool.query(`SELECT pg_terminate_backend(pid, 60000) FROM ${OTHER_SESSIONS}`)
}

/**
 * Replaces the schema `public` with what the statements create. A session still runs the statements that it has received
 * after its client has gone. One from the previous test could deadlock with the DROP, or write to the new tables.
 */
export async function resetSchema(pool: pg.Pool, statements: string): Promise<void> {
  await endOtherSessions(pool)
  await pool.query(`DROP SCHEMA public CASCADE; CREATE SCHEMA public; ${statements}`)
}

/** Starts a pooler that gives each transaction any of the server's connections. */
export async function startPgBouncer(server: { url: string }): Promise<{ url: string; stop(): Promise<void> }> {
  requireTools('pgbouncer')
  const directory = serverDirectory('pgbouncer')
  const settings = [
    '[databases]',
    `* = host=${decodeURIComponent(new URL(server.url).hostname)} user=postgres`,
    '[pgbouncer]',
    `unix_socket_dir = ${directory}`,
    'auth_type = any',
    'pool_mode = transaction',
    'server_login_retry = 0',
  ]
  writeFileSync(join(directory, 'pgbouncer.ini'), settings.join('\n'))
  const program = join(directory, 'pgbouncer')
  copyFileSync(findTool('pgbouncer')!, program)
  const shutDown = await launch(program, ['pgbouncer.ini'], { ...user, cwd: directory }, /process up/)

  return {
    url: `postgres://postgres@${encodeURIComponent(directory)}:6432/postgres`,
    async stop() {
      await shutDown('SIGKILL')
      rmSync(directory, { recursive: true, force: true })
    },
  }
}
