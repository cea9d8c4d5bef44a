import { appendFileSync } from 'node:fs'
import { join } from 'node:path'
import { jetstreamManager } from '@nats-io/jetstream'
import { Kvm } from '@nats-io/kv'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { NatsCluster } from '../../helpers/jetstream/cluster.js'
import { intercept, withoutCheckpointUpdates } from '../../helpers/jetstream/connections.js'
import {
  eventually,
  openFollower,
  openWriter,
  startNodes,
  startServer,
  storedData,
} from '../../helpers/jetstream/logs.js'
import { freePort } from '../../helpers/jetstream/server.js'
import { range } from '../../helpers/log-fixture.js'
import { rejection, walError } from '../../helpers/waiting.js'
import { limitRetries } from './limit-retries.js'

describe('a hub with a leaf node', () => {
  async function startLinked(useDomains: boolean, maxPayload = '1MB') {
    const link = `127.0.0.1:${await freePort()}`
    const start = (domain: string, leafnodes: string) =>
      startServer({
        jetstream: useDomains ? `domain: ${domain}` : '',
        config: `leafnodes { ${leafnodes} }`,
        maxPayload,
      })
    const { nc: hub } = await start('hub', `listen: ${link}`)
    const { nc: leaf } = await start('leaf', `remotes: [{ url: "nats://${link}" }]`)
    hub.subscribe('ping', { callback: (_, message) => void message.respond() })
    await eventually(() => leaf.request('ping').catch(() => false))
    return { hub, leaf }
  }

  it.each([true, false])('keeps logs with the same name apart (domains: %s)', async useDomains => {
    const connections = Object.entries(await startLinked(useDomains))
    for (const [i, [side, connection]] of connections.entries()) {
      const wal = await openWriter(connection, 'orders', { takeOver: false })
      for (const _ of range(0, 5 * i)) await wal.append(side)
      await wal.consumer('view').checkpoint(i + 1)
    }
    for (const [i, [side, connection]] of connections.entries()) {
      expect(await storedData(connection, 'orders')).toEqual(range(0, 5 * i).map(() => side))
      expect((await openWriter(connection, 'orders')).consumer('view').checkpointIndex).toBe(i + 1)
    }
  })

  it('keeps logs with the same name apart if they were created before the servers were linked', async () => {
    const link = `127.0.0.1:${await freePort()}`
    const { nc: hub } = await startServer({ config: `leafnodes { listen: ${link} }` })
    const { nc: leaf, server } = await startServer()
    const [onHub, onLeaf] = await Promise.all([openWriter(hub, 'orders'), openWriter(leaf, 'orders')])
    await server.kill()
    appendFileSync(join(server.directory, 'server.conf'), `leafnodes { remotes: [{ url: "nats://${link}" }] }`)
    await server.start()
    hub.subscribe('ping', { callback: (_, message) => void message.respond() })
    await eventually(() => leaf.request('ping').catch(() => false))
    await onLeaf.append('leaf')
    await leaf.request('ping', '', { timeout: 60_000 })
    await onHub.append('hub')
    expect([await storedData(hub, 'orders'), await storedData(leaf, 'orders')]).toEqual([['hub'], ['leaf']])
  })

  it('loads more checkpoints than one message can list, while some of them keep changing', async () => {
    const { hub, leaf } = await startLinked(true, '8KB')
    const wal = await openWriter(hub, 'orders')
    await wal.append('a')
    const consumers = range(1, 300).map(n => wal.consumer(`projection-of-tenant-${n}`))
    await Promise.all(consumers.map(consumer => consumer.checkpoint(1)))
    const connection = intercept(withoutCheckpointUpdates(leaf), async (subject, send) => {
      const response = await send()
      if (subject.endsWith('.INFO.KV_WALC_orders')) {
        const index = await wal.append('b')
        for (const consumer of consumers.slice(100, 105)) await consumer.checkpoint(index)
      }
      return response
    })
    expect((await openFollower(connection, 'orders', { domain: 'hub' })).consumers()).toHaveLength(300)
  })

  it("reads a large batch from a leaf that the hub's writer cannot detect", async () => {
    const link = `127.0.0.1:${await freePort()}`
    const start = (leafnodes: string, jetstream = '') =>
      startServer({
        jetstream,
        maxPayload: '1MB',
        config: `leafnodes { ${leafnodes} }\ndefault_js_domain: { "$G": "" }`,
      })
    const { nc: hub } = await start(`listen: ${link}`)
    const { nc: leaf } = await start(`remotes: [{ url: "nats://${link}" }]`, 'enabled: false')
    const batch = range(1, 900).map(() => 'x'.repeat(1000))
    await (await openWriter(hub, 'orders')).appendBatch(batch)
    expect(await storedData(leaf, 'orders')).toEqual(batch)
  })

  it.each([{ domain: 'hub' }, { apiPrefix: '$JS.hub.API' }])(
    "uses the hub's log from the leaf with %o",
    async options => {
      const { hub, leaf } = await startLinked(true)
      const wal = await openWriter(leaf, 'orders', options)
      for (const data of ['a', 'b', 'c'.repeat(700_000)]) await wal.append(data)
      await wal.consumer('view').checkpoint(2)
      await wal.truncateBefore(2, { keepHeld: false })
      await wal.appendBatch(range(1, 20).map(() => 'd'.repeat(100_000)))
      expect(await storedData(leaf, 'orders', { ...options, timeoutMs: 10_000 })).toHaveLength(22)
      await walError(openFollower(leaf, 'orders'), 'WAL_NOT_FOUND')
      expect((await openWriter(hub, 'orders')).consumer('view').checkpointIndex).toBe(2)
      expect(await rejection(wal.append('late'))).toMatchObject({ fenced: true })
    },
  )
})

it('reports WAL_NOT_FOUND if the stream is created again with other subjects', async () => {
  const { server, nc } = await startServer()
  const old = await openWriter(nc, 'orders')
  await old.append('old')
  const follower = await openFollower(nc, 'orders', { pollIntervalMs: 600_000 })
  await server.kill()
  await server.start()
  const other = await server.connect()
  await (await jetstreamManager(other)).streams.delete('WAL_orders')
  await (await openWriter(other, 'orders')).append('new')
  await walError(old.append('late'), 'WAL_NOT_FOUND')
  await walError(follower.get(1), 'WAL_NOT_FOUND')
  expect(await storedData(other, 'orders')).toEqual(['new'])
})

it('uses a log in another account through apiPrefix and the documented imports', async () => {
  const service = (subject: string, to = subject) => ({ service: { account: 'OWNER', subject }, to })
  const accounts = {
    OWNER: {
      jetstream: true,
      users: [{ user: 'owner', password: 'x' }],
      exports: [{ service: '$JS.API.>', response_type: 'stream' }, { service: '$KV.>' }, { service: 'wal.>' }],
    },
    APP: {
      users: [{ user: 'app', password: 'x' }],
      imports: [service('$JS.API.>', 'logs.>'), service('$KV.>', 'logs.$KV.>'), service('wal.>')],
    },
  }
  const { server, nc: owner } = await startServer({
    config: `accounts ${JSON.stringify(accounts)}\nno_auth_user: owner`,
  })
  const app = await server.connect({ user: 'app', pass: 'x' })
  const options = { apiPrefix: 'logs', timeoutMs: 10_000 }
  const wal = await openWriter(app, 'orders', options)
  for (const n of range(1, 10)) await wal.append(`${n}`)
  await wal.consumer('view').checkpoint(2)
  await wal.truncateBefore(2, { keepHeld: false })
  expect(await storedData(app, 'orders', options)).toEqual(range(2, 10).map(String))
  await walError(openWriter(app, 'orders', { ...options, takeOver: false }), 'WAL_LOCKED')
  const next = await openWriter(app, 'orders', options)
  expect(await rejection(wal.append('late'))).toMatchObject({ fenced: true })
  expect([await next.append('11'), next.consumer('view').checkpointIndex]).toEqual([11, 2])
  expect(await storedData(owner, 'orders')).toEqual(range(2, 11).map(String))
})

it('three nodes: takes over and truncates a full log, and does not mistake an offline bucket for an empty one', async () => {
  const nodes = await startNodes(3)
  const { nc } = nodes[0]!
  const options = { maxBytes: 100_000, requestTimeoutMs: 1500, frameMaxBytes: 1 }
  const old = await openWriter(nc, 'orders', options)
  const { streams } = await jetstreamManager(nc)
  expect((await streams.info('WAL_orders')).config.num_replicas).toBe(3)
  await new Kvm(nc).create('WALC_orders', { placement: { cluster: 'c', tags: ['n2'] } })
  const appends = Promise.allSettled(range(1, 200).map(() => old.append('x'.repeat(200))))
  await eventually(() => old.status === 'paused')
  const wal = await openWriter(nodes[1]!.nc, 'orders', options)
  expect((await appends).filter(({ status }) => status === 'fulfilled')).toHaveLength(wal.lastIndex)
  await wal.truncateBefore(wal.lastIndex + 1, { keepHeld: false })
  await wal.consumer('view').checkpoint(await wal.append('new'))
  await wal.close()
  expect(await storedData(nc, 'orders')).toEqual(['new'])

  await nodes[2]!.server.kill()
  await eventually(() =>
    streams.info('WAL_orders').then(
      ({ cluster }) => cluster?.leader,
      () => false,
    ),
  )
  await walError(openWriter(nc, 'orders', { timeoutMs: 3000 }), 'WAL_IO')
  await nodes[2]!.server.start()
  expect((await openWriter(nc, 'orders', options)).consumer('view').checkpointIndex).toBe(wal.lastIndex)
})

describe('opening', () => {
  it('fails at once if the connection is closed during a reconnect', async () => {
    const { server, nc } = await startServer()
    await server.kill()
    await eventually(() => nc.info === undefined)
    const flush = vi.spyOn(nc, 'flush')
    const errors = [openWriter, openFollower].map(open => walError(open(nc, 'orders', { timeoutMs: 1e9 }), 'WAL_IO'))
    await eventually(() => flush.mock.calls.length >= 2)
    await Promise.all([nc.close(), ...errors])
  })

  it('waits while the client is reconnecting', async () => {
    const { server, nc } = await startServer()
    await server.kill()
    await eventually(() => nc.info === undefined)
    const opening = [openWriter(nc, 'orders'), openFollower(nc, 'orders', { waitForLog: true, pollIntervalMs: 20 })]
    await server.start()
    expect((await Promise.all(opening)).map(log => log.status)).toEqual(['open', 'open'])
  })

  it.each([
    ['writer', openWriter],
    ['follower', openFollower],
  ])('a %s honors timeoutMs and signal', async (_, open) => {
    const { server, nc } = await startServer({ jetstream: 'enabled: false' })
    for (const isConnected of [true, false]) {
      if (!isConnected) await server.kill()
      await walError(open(nc, 'orders', { timeoutMs: 100, requestTimeoutMs: 1e9 }), 'WAL_IO')
      const signal = AbortSignal.timeout(100)
      expect(await rejection(open(nc, 'orders', { signal, timeoutMs: 1e9, requestTimeoutMs: 1e9 }))).toBe(signal.reason)
    }
  })
})

it('waits for the third server of a new cluster, and says what is missing if it does not come', async () => {
  const cluster = await NatsCluster.start({ running: false })
  onTestFinished(() => cluster.remove())
  // A new cluster elects a leader once as many servers have joined as there are routes.
  cluster.startNode('n1', config => config.replace('nats://127.0.0.1:6222, ', ''))
  cluster.startNode('n2', config => config.replace('nats://127.0.0.1:6223, ', ''))
  const nc = await cluster.connect('n1')

  // The two servers have elected a leader once they can place a single replica.
  const { streams } = await jetstreamManager(nc, { checkAPI: false, timeout: 500 })
  await eventually(() => streams.add({ name: 'probe' }).catch(() => false))
  const restoreRetries = limitRetries()
  const error = await walError(openWriter(nc, 'orders', { requestTimeoutMs: 30_000 }), 'WAL_IO')
  restoreRetries()
  expect(error.message).toMatch(/no suitable peers.*replicas.*Start the missing servers/)

  const opening = openWriter(nc, 'orders', { timeoutMs: 60_000 })
  cluster.startNode('n3')
  const wal = await opening
  expect(await wal.append('first')).toBe(1)
  await wal.close()
})
