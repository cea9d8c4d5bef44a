// Servers on loopback. In a cluster, every link, from a host to a server and between servers, has a round trip of 1 ms.
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import {
  appendFileSync,
  chmodSync,
  chownSync,
  existsSync,
  mkdirSync,
  readFileSync,
  realpathSync,
  writeFileSync,
} from 'node:fs'
import { connect, createServer } from 'node:net'
import { dirname, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { freePort } from './free-port.mjs'

const ROUND_TRIP_MS = 1
const TOOLS = fileURLToPath(new URL('../../build/tools', import.meta.url))
const NATS_SERVER = join(TOOLS, 'nats-server')
const POSTGRES = join(TOOLS, 'postgres')

export const lacksServers = () =>
  !(existsSync(NATS_SERVER) && existsSync(POSTGRES)) && 'run scripts/install-test-tools.sh to install the servers'

/** Returns a free port for a server, and the port of a proxy that delays what is sent to it. */
async function delayedPort(roundTripMs = ROUND_TRIP_MS) {
  const port = await freePort()
  const proxy = createServer({ noDelay: true }, near => {
    const far = connect({ port, host: '127.0.0.1', noDelay: true })
    near.on('data', data => setTimeout(() => far.write(data), roundTripMs))
    far.pipe(near)
    for (const event of ['error', 'close']) {
      near.on(event, () => far.destroy())
      far.on(event, () => near.destroy())
    }
  })
  await once(proxy.unref().listen(0, '127.0.0.1'), 'listening')
  return { port, delayed: proxy.address().port }
}

/** The server ends after the last round, or with this process if a round fails. */
function startServer(context, command, args, options, stopSignal) {
  const server = spawn(command, args, { ...options, stdio: 'ignore' })
  const exited = once(server, 'exit')
  process.on('exit', () => server.kill(stopSignal))
  context.after(() => {
    server.kill(stopSignal)
    return exited
  })
  return server
}

/** Three servers that sync every write. Returns their addresses, and their processes by server name. */
export async function startNatsCluster(context) {
  const nodes = []
  for (const name of ['n1', 'n2', 'n3']) nodes.push({ name, clients: await delayedPort(), routes: await delayedPort() })

  const processes = {}
  for (const { name, clients, routes } of nodes) {
    const path = join(context.directory, name)
    const peers = nodes.filter(node => node.name !== name).map(node => `nats://127.0.0.1:${node.routes.delayed}`)
    const config = `
      server_name: ${name}
      listen: 127.0.0.1:${clients.port}
      jetstream { store_dir: ${JSON.stringify(path)}, sync_interval: always }
      cluster { name: bench, listen: 127.0.0.1:${routes.port}, advertise: "127.0.0.1:${routes.delayed}", routes: ${JSON.stringify(peers)} }`
    writeFileSync(`${path}.conf`, config)
    processes[name] = startServer(context, NATS_SERVER, ['-c', `${path}.conf`], {}, 'SIGKILL')
  }
  return { servers: nodes.map(({ clients }) => `127.0.0.1:${clients.delayed}`), processes }
}

/** Creates the data directory 'primary'. Returns the functions that work on it and on its siblings. */
function preparePostgres(context) {
  const bin = dirname(realpathSync(POSTGRES))
  const directory = join(context.directory, 'postgres')
  mkdirSync(directory)
  // PostgreSQL does not run as root, and the other user must be able to pass through the temporary directories.
  const user = process.getuid() === 0 ? { uid: 65534, gid: 65534 } : undefined
  if (user) {
    chownSync(directory, user.uid, user.gid)
    for (const parent of [dirname(context.directory), dirname(dirname(context.directory))]) chmodSync(parent, 0o711)
  }
  const options = { ...user, cwd: directory }
  const run = (command, ...args) => execFileSync(command, args, { ...options, stdio: 'pipe' })
  const configure = (name, text) => appendFileSync(join(directory, name, 'postgresql.conf'), `${text}\n`)

  const start = (name, port) =>
    startServer(context, join(bin, 'postgres'), ['-D', name, '-p', port], options, 'SIGQUIT')

  run(join(bin, 'initdb'), '-D', 'primary', '-U', 'bench', '-A', 'trust', '--no-sync', '--no-locale')
  configure('primary', "listen_addresses = '127.0.0.1'\nunix_socket_directories = ''\nwal_keep_size = 1GB")
  return { run, configure, start }
}

async function connectWhenUp(database) {
  const { default: pg } = await import('pg')
  const pool = new pg.Pool(database)
  const isUp = () => pool.query('SELECT 1').catch(() => false)
  while (!(await isUp())) await sleep(100)
  return pool
}

/** The CPU time of each child of a process, in microseconds. Needs Linux. */
function cpuOfChildren(parent) {
  const children = execFileSync('ps', ['-o', 'pid=', '--ppid', parent], { encoding: 'utf8' }).match(/\d+/g)
  const times = new Map()
  for (const pid of children) {
    try {
      times.set(pid, Number.parseInt(readFileSync(`/proc/${pid}/schedstat`, 'utf8'), 10) / 1000)
    } catch {
      // The backend of an earlier run has just exited.
    }
  }
  return times
}

/** A single server. Only `url` has the round trip. A CPU timer counts the processes that still run when it is read. */
export async function startPostgres(context, roundTripMs) {
  const { configure, start } = preparePostgres(context)
  const { port, delayed } = await delayedPort(roundTripMs)
  configure('primary', 'autovacuum = off')
  const { pid } = start('primary', port)
  const pool = await connectWhenUp({ host: '127.0.0.1', port, user: 'bench', database: 'postgres' })
  context.after(() => pool.end())

  function startCpuTimer() {
    const before = cpuOfChildren(pid)
    return () => [...cpuOfChildren(pid)].reduce((sum, [child, time]) => sum + time - (before.get(child) ?? 0), 0)
  }
  return { url: `postgres://bench@127.0.0.1:${roundTripMs ? delayed : port}/postgres`, pool, startCpuTimer }
}

/** A primary whose commits wait until one of two standbys has synced them, like a majority of three NATS servers. */
export async function startPostgresCluster(context) {
  const { run, configure, start } = preparePostgres(context)
  const primary = await delayedPort()
  const standbys = ['standby1', 'standby2']
  for (const name of standbys) {
    run('cp', '-a', 'primary', name)
    run('touch', `${name}/standby.signal`)
    configure(name, `primary_conninfo = 'host=127.0.0.1 port=${primary.delayed} user=bench'`)
  }
  configure('primary', "synchronous_standby_names = 'ANY 1 (*)'")
  start('primary', primary.port)

  const database = { host: '127.0.0.1', port: primary.delayed, user: 'bench', database: 'postgres' }
  const pool = await connectWhenUp(database)
  for (const name of standbys) start(name, (await delayedPort()).port)
  await pool.query(
    'CREATE TABLE events (position bigserial UNIQUE, key text, version int, data jsonb, PRIMARY KEY (key, version))',
  )
  await pool.end()
  return { database }
}
