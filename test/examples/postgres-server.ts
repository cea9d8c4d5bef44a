import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { chownSync, existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

export interface PostgresServer {
  url: string
  /** Shuts down cleanly, calls `whileStopped` with the data directory, and starts again. */
  restart(whileStopped: (directory: string) => void): Promise<void>
  /** Exits without writing its WAL buffers, and recovers. */
  crash(): Promise<void>
  /** SIGINT is a clean shutdown, which sends all WAL to the standbys. The default, SIGQUIT, is like a crash. */
  stop(signal?: 'SIGINT' | 'SIGQUIT'): Promise<void>
}

/** Starts a temporary server with logical replication, or a standby of `primary`. It listens only on a Unix socket. */
export async function startPostgres(primary?: PostgresServer): Promise<PostgresServer> {
  const bin = fromRoot('build/tools/conda/postgres/bin')
  if (!existsSync(bin)) throw new Error('PostgreSQL is not installed. Run scripts/install-test-tools.sh.')
  const directory = tempDirectory('postgres')
  // PostgreSQL does not run as root.
  const user = process.getuid?.() === 0 ? { uid: 65534, gid: 65534 } : undefined
  if (user) chownSync(directory, user.uid, user.gid)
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
  async function launch() {
    const server = spawn(join(bin, 'postgres'), settings, options)
    const exited = once(server, 'exit')
    await new Promise<void>((resolve, reject) => {
      let output = ''
      server.stderr.on('data', chunk => {
        output += chunk
        if (/ready to accept (read.only )?connections/.test(output)) resolve()
      })
      exited.then(() => reject(new Error(`PostgreSQL exited during startup:\n${output}`)), reject)
    })
    return (signal: NodeJS.Signals) => {
      server.kill(signal)
      return exited
    }
  }

  let shutDown = await launch()
  return {
    url: `postgres://postgres@${encodeURIComponent(directory)}:5432/postgres`,
    async restart(whileStopped) {
      await shutDown('SIGINT')
      whileStopped(directory)
      shutDown = await launch()
    },
    async crash() {
      await shutDown('SIGQUIT')
      shutDown = await launch()
    },
    async stop(signal = 'SIGQUIT') {
      await shutDown(signal)
      rmSync(directory, { recursive: true, force: true })
    },
  }
}
