import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { chownSync, existsSync, readdirSync, rmSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { tempDirectory } from '../helpers/temp-directory.js'

export interface PostgresServer {
  url: string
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
  const server = spawn(join(bin, 'postgres'), settings, options)
  const exited = once(server, 'exit')
  await new Promise<void>((resolve, reject) => {
    let output = ''
    server.stderr.on('data', chunk => {
      output += chunk
      if (output.includes('ready to accept connections')) resolve()
    })
    exited.then(() => reject(new Error(`PostgreSQL exited during startup:\n${output}`)), reject)
  })
  return {
    url: `postgres://postgres@${encodeURIComponent(directory)}:5432/postgres`,
    async stop() {
      server.kill('SIGQUIT')
      await exited
      rmSync(directory, { recursive: true })
    },
  }
}
