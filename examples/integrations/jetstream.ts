// Imports the flights into a log on three NATS servers, and kills the leader partway. Needs nats-server on the PATH.
import assert from 'node:assert/strict'
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { type AddressInfo, createServer } from 'node:net'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'
import { json } from 'walrus-wal'
import { openJetStreamWal } from 'walrus-wal/jetstream'
import { tempDirectory } from '../support/demo.js'
import { type Flight, flights } from '../support/flights.js'

async function freeAddresses(count: number): Promise<string[]> {
  const listeners = Array.from({ length: count }, () => createServer().listen(0, '127.0.0.1'))
  await Promise.all(listeners.map(listener => once(listener, 'listening')))
  const addresses = listeners.map(listener => `127.0.0.1:${(listener.address() as AddressInfo).port}`)
  await Promise.all(listeners.map(listener => once(listener.close(), 'close')))
  return addresses
}

async function startCluster() {
  const directory = tempDirectory()
  const addresses = await freeAddresses(6)
  const servers = addresses.slice(0, 3)
  const routes = addresses.slice(3)
  const routeUrls = routes.map(route => `"nats://${route}"`).join(', ')

  const processes = new Map<string, ChildProcess>()
  for (const [n, name] of ['n1', 'n2', 'n3'].entries()) {
    const config = `
      server_name: ${name}
      listen: ${servers[n]}
      jetstream { store_dir: "${name}", sync_interval: always }
      cluster { name: flights, listen: ${routes[n]}, routes: [ ${routeUrls} ] }`
    writeFileSync(join(directory, `${name}.conf`), config)

    const server = spawn('nats-server', ['-c', `${name}.conf`], { cwd: directory, stdio: 'ignore' })
    try {
      await once(server, 'spawn')
    } catch (cause) {
      throw new Error('Cannot start nats-server. Install version 2.12 or later on the PATH.', { cause })
    }

    server.unref()
    process.prependOnceListener('exit', () => server.kill('SIGKILL'))
    processes.set(name, server)
  }
  return { servers, processes }
}

const { servers, processes } = await startCluster()
const connection = await connect({ servers, maxReconnectAttempts: -1, waitOnFirstConnect: true })
const wal = await openJetStreamWal(connection, 'flights', { encoding: json<Flight>(), durability: 'disk' })
console.log('Opened a log that is replicated to three servers.')

async function* killLeaderPartway(): AsyncGenerator<Flight> {
  yield* flights.slice(0, 8_000)
  await wal.waitForCommit(4_000)

  const manager = await jetstreamManager(connection)
  const info = await manager.streams.info('WAL_flights')
  const leader = info.cluster!.leader!
  processes.get(leader)!.kill('SIGKILL')
  console.log(`Killed the leader, ${leader}, after ${wal.committedIndex} flights were acknowledged.`)

  yield* flights.slice(8_000)
}

// The pipeline waits for the election and then continues without an error.
await pipeline(killLeaderPartway, wal.writable())

const stored = await wal.replay().toArray()
assert.deepEqual(
  stored.map(entry => entry.data),
  flights,
)
console.log(`All ${stored.length} flights match the source file. None was lost or duplicated.`)
await wal.close()
await connection.close()
