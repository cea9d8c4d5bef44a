import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { chownSync, existsSync, readdirSync, rmSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { tempDirectory } from '../helpers/temp-directory.js'

export interface PostgresServer {
  url: string
  /** Shuts down cleanly, calls `whileStopped` with the data directory, and starts again. */
  restart(whileStopped: (directory: string) => void): Promise<void>
  stop(): Promise<void>
}

function findBinDirectory(): string {
  // Debian does not put the server programs on the PATH.
  const debian = '/usr/lib/postgresql'
  const installed = existsSync(debian) ? readdirSync(debian).map(version => join(debian, version, 'bin')) : []
  const found = [...process.env['PATH']!.split(delimiter), ...installed].find(bin => existsSync(join(bin, 'initdb')))
  if (!found) throw new Error('PostgreSQL is not installed. Run scripts/install-test-tools.sh.')
  return found
}

/** Starts a temporary server with logical replication enabled. It listens only on a Unix socket. */
export async function startPostgres(): Promise<PostgresServer> {
  const bin = findBinDirectory()
  const directory = tempDirectory('postgres')
  // PostgreSQL does not run as root.
  const user = process.getuid?.() === 0 ? { uid: 65534, gid: 65534 } : undefined
  if (user) chownSync(directory, user.uid, user.gid)
  const options = { ...user, cwd: directory, env: { PATH: process.env['PATH'], PGDATA: directory, LC_ALL: 'C' } }
  execFileSync(join(bin, 'initdb'), ['--username=postgres', '--auth=trust', '--encoding=UTF8', '--no-sync'], options)

  const settings = ['--wal_level=logical', '--fsync=off', '--listen_addresses=', '-k', directory]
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
    async stop() {
      await shutDown('SIGQUIT')
      rmSync(directory, { recursive: true })
    },
  }
}
