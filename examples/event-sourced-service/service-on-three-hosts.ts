// The service of service.ts, replicated by three NATS servers. Every host runs this same program.
// Create its log once, with `node ../three-hosts/create-log.ts customers`.
import { connect } from '@nats-io/transport-node'
import { json } from 'walrus-wal'
import { followJetStreamWal, serveJetStreamWal } from 'walrus-wal/jetstream'
import { type Event, serve } from './seats.js'
import { listen } from './seats-server.js'

const servers = (process.env['NATS_SERVERS'] ?? '127.0.0.1:4222,127.0.0.1:4223,127.0.0.1:4224').split(',')
// A lost machine closes no connections. By default the client takes minutes to notice, and gives up after ten attempts.
const failover = { pingInterval: 1000, timeout: 2000, maxReconnectAttempts: -1, waitOnFirstConnect: true }
// Only the log uses this connection. It reconnects during an outage, which would drop your own messages.
const connection = await connect({ servers, ...failover })

const options = { encoding: json<Event>() }
const service = serveJetStreamWal(connection, 'customers', {
  ...options,
  createIfMissing: false,
  durability: 'disk',
  serve,
})
const follower = await followJetStreamWal(connection, 'customers', { ...options, waitForLog: true })
listen(service, follower)
