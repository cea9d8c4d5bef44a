import type { NatsConnection, Payload } from '@nats-io/nats-core'
import { onTestFinished, vi } from 'vitest'
import { text } from '../../../src/codec/encodings/encoding.js'
import {
  type FollowJetStreamOptions,
  followJetStreamWal,
  type JetStreamWalOptions,
  openJetStreamWal,
} from '../../../src/extensions/jetstream/index.js'
import { collectData } from '../log-fixture.js'
import { intercept } from './connections.js'
import { freePort, NatsServer, type ServerOptions } from './server.js'

let logCount = 0
export const uniqueName = () => `log-${logCount++}`

/** Starts a server that is removed after the current test. */
export async function startServer(options?: ServerOptions) {
  const server = await NatsServer.start(options)
  onTestFinished(() => server.remove())
  return { server, nc: await server.connect() }
}

/** Starts a cluster whose servers are tagged n0, n1 and so on, or a single server if `count` is 1. */
export async function startNodes(count: number, options: ServerOptions = {}) {
  if (count === 1) return [await startServer(options)]
  const routes = await Promise.all(Array.from({ length: count }, async () => `127.0.0.1:${await freePort()}`))
  const start = (route: string, i: number) => {
    const cluster = `cluster { name: c, listen: ${route}, routes: [${routes.map(other => `nats://${other}`)}] }`
    return startServer({ ...options, config: `server_tags: [n${i}]\n${cluster}\n${options.config ?? ''}` })
  }
  return Promise.all(routes.map(start))
}

/** For a writer that must not learn of a takeover from its periodic check. */
export const noPeriodicCheck = { reconnectGraceMs: 1e9 }

/** For a test that counts reads. After a direct get has timed out, a log reads single messages from the leader. */
export const noRequestTimeout = { requestTimeoutMs: 60_000 }

export async function openWriter(connection: NatsConnection, name: string, options: Partial<JetStreamWalOptions> = {}) {
  const role = options.takeOver === false ? { lockTimeoutMs: 0 } : { takeOver: true }
  const wal = await openJetStreamWal(connection, name, { durability: 'quorum', ...role, ...options, encoding: text() })
  onTestFinished(() => wal.close().catch(() => undefined))
  return wal
}

export async function openFollower(connection: NatsConnection, name: string, options: FollowJetStreamOptions = {}) {
  const follower = await followJetStreamWal(connection, name, { ...options, encoding: text() })
  onTestFinished(() => follower.close())
  return follower
}

/** Reads a log from the server, so that the writer's cache cannot hide a loss. */
export async function storedData(connection: NatsConnection, name: string, options?: FollowJetStreamOptions) {
  const follower = await openFollower(connection, name, options)
  return collectData(follower.replay()).finally(() => follower.close())
}

/** Polls without spinning, which would take CPU from the servers. */
export function eventually<T>(condition: () => T | Promise<T>) {
  return vi.waitUntil(condition, { timeout: 60_000, interval: 10 })
}

/** For a request that must succeed. The client's default timeout of one second would fail on a machine that stalls. */
export function patientRequest(connection: NatsConnection, subject: string, payload: Payload) {
  return connection.request(subject, payload, { timeout: 60_000 })
}

/** A standby's connection whose liveness checks outlast a stall. After a timeout, it would wait for the grace period. */
export function withPatientLivenessChecks(connection: NatsConnection): NatsConnection {
  return intercept(connection, (subject, send) =>
    subject.includes('.writer') ? patientRequest(connection, subject, '') : send(),
  )
}

/** The minimal configuration of a stream that an operator creates for a log. */
export function logStreamConfig(name: string) {
  const subjects = [`wal.${name}.log`, `wal.${name}.ctl`]
  return { name: `WAL_${name}`, subjects, discard: 'new' as const, allow_direct: true, allow_atomic: true }
}

/** Takes a snapshot of a stream. The result deletes the stream and restores the snapshot. */
export async function snapshotStream(connection: NatsConnection, stream: string): Promise<() => Promise<void>> {
  const options = { timeout: 10_000 }
  const api = async (call: string, body = {}) => {
    const response = await connection.request(`$JS.API.STREAM.${call}.${stream}`, JSON.stringify(body), options)
    return response.json<{ config: object; state: object; deliver_subject: string }>()
  }
  const chunks: Uint8Array[] = []
  const subscription = connection.subscribe(`snapshot.${stream}`)
  const { config, state } = await api('SNAPSHOT', { deliver_subject: `snapshot.${stream}` })
  for await (const message of subscription) {
    chunks.push(Buffer.from(message.data))
    if (message.data.length === 0) break
    message.respond()
  }
  return async () => {
    await api('DELETE')
    const { deliver_subject } = await api('RESTORE', { config, state })
    for (const chunk of chunks) await connection.request(deliver_subject, chunk, options)
  }
}
