import { jetstreamManager } from '@nats-io/jetstream'
import { type NatsConnection, TimeoutError } from '@nats-io/nats-core'
import { expect, it } from 'vitest'
import { connectThroughProxy, intercept } from '../../helpers/jetstream/connections.js'
import {
  eventually,
  noPeriodicCheck,
  openWriter,
  startNodes,
  storedData,
  uniqueName,
} from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'

const nats = oneServer()

/** The next request whose subject contains `loss.subject` never settles, so only an interruption can end it. */
function lossy(base: NatsConnection, lostPart: 'request' | 'response') {
  const loss = { subject: undefined as string | undefined, hasHappened: false }
  const connection = intercept(base, async (subject, send) => {
    if (loss.subject === undefined || !subject.includes(loss.subject)) return send()
    loss.subject = undefined
    if (lostPart === 'response') await send()
    loss.hasHappened = true
    return new Promise(() => {})
  })
  return { loss, connection }
}

it.each(['request', 'response'] as const)('stores a write once if a reconnect drops its %s', async lostPart => {
  const name = uniqueName()
  const proxied = await connectThroughProxy(nats.server)
  const { loss, connection } = lossy(proxied.connection, lostPart)
  const wal = await openWriter(connection, name)

  loss.subject = `wal.${name}.log`
  const appended = wal.append('a')
  await eventually(() => loss.hasHappened)
  proxied.disconnect()
  expect([await appended, await wal.append('b')]).toEqual([1, 2])
  expect(await storedData(nats.nc, name)).toEqual(['a', 'b'])
})

it.each(['WAL_', 'KV_WALC_'])('repeats the creation of %s* that times out although it has succeeded', async prefix => {
  const name = uniqueName()
  let creations = 0
  const connection = intercept(nats.nc, async (subject, send) => {
    const response = await send()
    if (subject.endsWith(`STREAM.CREATE.${prefix}${name}`) && ++creations === 1) throw new TimeoutError()
    return response
  })
  const wal = await openWriter(connection, name)
  await wal.consumer('view').checkpoint(await wal.append('a'))
  expect(creations).toBeGreaterThan(0)
})

it('repeats a direct get that a reconnect has dropped, without falling back to the leader', async () => {
  const name = uniqueName()
  await (await openWriter(nats.nc, name)).append('a')
  const proxied = await connectThroughProxy(nats.server)
  const { loss, connection } = lossy(proxied.connection, 'request')
  const wal = await openWriter(connection, name, noPeriodicCheck)

  loss.subject = '.DIRECT.GET.'
  const entry = wal.get(1)
  await eventually(() => loss.hasHappened)
  proxied.disconnect()
  expect([(await entry).data, wal.stats().fallbackReads]).toEqual(['a', 0])
})

it('repeats a write after an election, and works without the permission to hear of one', async () => {
  const restricted = '{ user: app, password: x, permissions: { subscribe: { deny: "$JS.EVENT.>" } } }'
  const config = `authorization { users: [{ user: admin, password: x }, ${restricted}] }\nno_auth_user: admin`
  const { server, nc } = (await startNodes(3, { config }))[0]!
  const { loss, connection } = lossy(nc, 'request')
  const wal = await openWriter(connection, 'orders', { requestTimeoutMs: 1000 })
  const { streams } = await jetstreamManager(nc)
  await eventually(async () => (await streams.info('WAL_orders')).cluster?.replicas?.every(({ current }) => current))

  loss.subject = 'wal.orders.log'
  const appended = wal.append('a')
  await eventually(() => loss.hasHappened)
  await nc.request('$JS.API.STREAM.LEADER.STEPDOWN.WAL_orders', '', { timeout: 60_000 })
  expect(await appended).toBe(1)

  const successor = await openWriter(await server.connect({ user: 'app', pass: 'x' }), 'orders')
  await successor.append('b')
  expect(await storedData(nc, 'orders')).toEqual(['a', 'b'])
})
