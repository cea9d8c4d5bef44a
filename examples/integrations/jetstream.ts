// Imports 20,000 flights into a log on three NATS servers. docs/guides/jetstream.md shows how to start them.
// Create the log once, with `node ../three-hosts/create-log.ts flights`.
import { pipeline } from 'node:stream/promises'
import { connect } from '@nats-io/transport-node'
import { json } from 'walrus-wal'
import { openJetStreamWal } from 'walrus-wal/jetstream'
import { type Flight, flights } from '../support/flights.js'

export async function importFlights(source: Iterable<Flight> | AsyncIterable<Flight>, servers: string[]) {
  // A lost machine closes no connections. By default the client takes minutes to notice, and gives up after ten attempts.
  const failover = { pingInterval: 1000, timeout: 2000, maxReconnectAttempts: -1, waitOnFirstConnect: true }
  const connection = await connect({ servers, ...failover })
  try {
    await using wal = await openJetStreamWal(connection, 'flights', {
      encoding: json<Flight>(),
      createIfMissing: false,
      durability: 'disk',
    })
    // With a producer id, a second import skips what is already stored.
    const sink = wal.writable({ producer: { id: 'flights-2001' } })
    // If the leader is lost, the pipeline waits for the election and then continues without an error.
    await pipeline(source, sink)
    return { skipped: sink.skippedChunks, appended: sink.committedEntries }
  } finally {
    await connection.close()
  }
}

// Usage
const servers = (process.argv[2] ?? '127.0.0.1:4222,127.0.0.1:4223,127.0.0.1:4224').split(',')
console.log(`Importing into ${servers.join(', ')}`)
console.log(await importFlights(flights, servers))
