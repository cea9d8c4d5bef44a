// The flights of 01-flights.ts on three servers: the one that leads is killed in the middle, and the program goes on as if nothing were.
// Needs nats-server on the PATH, or its path in NATS_SERVER.
import { type ChildProcess, spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { connect, type NatsConnection } from '@nats-io/transport-node'
import { json } from 'walrus-wal'
import { openJetStreamWal } from 'walrus-wal/jetstream'
import { DelayTable, type Flight, flightsFile, readFlights } from './flights.js'

const KILL_AT = 8_000
const names = ['n1', 'n2', 'n3']
const command = process.env['NATS_SERVER'] ?? 'nats-server'

function freePort(): Promise<number> {
  return new Promise(resolve => {
    const server = createServer().listen(0, '127.0.0.1', () => {
      const { port } = server.address() as { port: number }
      server.close(() => resolve(port))
    })
  })
}

/** Three servers on this machine, as docs/cluster has them, on ports that are free. */
async function startServers(directory: string): Promise<{ servers: string[]; processes: Map<string, ChildProcess> }> {
  const ports = await Promise.all(names.map(() => freePort()))
  const routePorts = await Promise.all(names.map(() => freePort()))
  const routes = routePorts.map(port => `nats://127.0.0.1:${port}`).join(', ')
  const processes = new Map<string, ChildProcess>()
  for (const [at, name] of names.entries()) {
    const path = join(directory, `${name}.conf`)
    const configuration = `
      server_name: ${name}
      listen: 127.0.0.1:${ports[at]}
      jetstream { store_dir: "${directory}/${name}", sync_interval: always }
      cluster { name: flights, listen: 127.0.0.1:${routePorts[at]}, routes: [ ${routes} ] }`
    await writeFile(path, configuration)
    processes.set(name, spawn(command, ['-c', path], { stdio: 'ignore' }))
  }
  return { servers: ports.map(port => `127.0.0.1:${port}`), processes }
}

async function leaderOf(connection: NatsConnection): Promise<string> {
  const info = await connection.request('$JS.API.STREAM.INFO.WAL_flights')
  return info.json<{ cluster: { leader: string } }>().cluster.leader
}

const directory = await mkdtemp(join(tmpdir(), 'walrus-flights-'))
const { servers, processes } = await startServers(directory)
try {
  const connection = await connect({
    servers,
    maxReconnectAttempts: -1,
    waitOnFirstConnect: true,
    reconnectTimeWait: 250,
  })
  const wal = await openJetStreamWal(connection, 'flights', { encoding: json<Flight>(), durability: 'disk' })
  console.log(`Three servers run; the log 'flights' is on all of them.`)

  const delays = new DelayTable()
  const consumer = wal.consumer('delays')
  const projection = consumer.run(flights => {
    for (const { data } of flights) delays.add(data)
  })

  async function* withAccident(): AsyncGenerator<Flight> {
    let count = 0
    for await (const flight of readFlights()) {
      if (++count === KILL_AT) {
        const leader = await leaderOf(connection)
        processes.get(leader)?.kill('SIGKILL')
        console.log(`kill -9 ${leader}, which led: ${wal.committedIndex} of ${count} flights were acknowledged.`)
      }
      yield flight
    }
  }
  const startedAt = performance.now()
  await pipeline(withAccident(), wal.writable())
  await consumer.waitForProcessed(wal.lastIndex)
  console.log(
    `${wal.lastIndex} flights are in the log, ${Math.round((performance.now() - startedAt) / 1000)} s after the first.`,
  )

  // The same table, straight from the file.
  const expected = new DelayTable()
  for (const flight of JSON.parse(readFileSync(flightsFile, 'utf8')) as Flight[]) expected.add(flight)
  const rowsOf = ({ airports }: DelayTable) => JSON.stringify([...airports].sort())
  if (rowsOf(delays) !== rowsOf(expected)) throw new Error('The figures differ from those of the file.')
  console.log(`The delays of all ${delays.airports.size} airports are those of the file: no flight lost, none twice.`)

  await wal.close()
  await projection
  await connection.close()
} finally {
  for (const server of processes.values()) server.kill('SIGKILL')
  await rm(directory, { recursive: true, force: true, maxRetries: 5 })
}
