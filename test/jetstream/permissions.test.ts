import { jetstreamManager } from '@nats-io/jetstream'
import { expect, it } from 'vitest'
import { collectData } from '../contract/fixture.js'
import { walError } from '../helpers/waiting.js'
import { intercept } from './connections.js'
import { logStreamConfig, openFollower, openWriter, startServer, storedData } from './helpers.js'

/** Creates a log with two entries, and returns an unrestricted and a restricted connection. */
async function startRestricted(permissions: object, jetstream = '') {
  const users = [
    { user: 'admin', password: 'x' },
    { user: 'app', password: 'x', permissions },
  ]
  const { server, nc } = await startServer({
    jetstream,
    config: `authorization { users: ${JSON.stringify(users)} }\nno_auth_user: admin`,
  })
  // Gives the log predictable subjects.
  await (await jetstreamManager(nc)).streams.add(logStreamConfig('orders'))
  const wal = await openWriter(nc, 'orders')
  await wal.appendBatch(['a', 'b'])
  await wal.close()
  return { admin: nc, app: await server.connect({ user: 'app', pass: 'x' }) }
}

async function useEveryFeature(connection: Parameters<typeof openWriter>[0], domain?: string): Promise<void> {
  // With this timeout the test hangs if a denied request is retried.
  const wal = await openWriter(connection, 'orders', { timeoutMs: 1e9, domain })
  await collectData(wal.replay())
  await wal.append('c')
  await wal.consumer('view').checkpoint(1)
  await wal.deleteConsumer('view')
  await wal.truncateBefore(2)
}

it.each([
  ['publish', 'wal.orders.log'],
  ['publish', 'wal.orders.ctl'],
  ['publish', 'wal.orders.tip'],
  ['publish', 'wal.orders.writer'],
  ['publish', '$JS.API.STREAM.INFO.WAL_orders'],
  ['publish', '$JS.API.STREAM.INFO.KV_WALC_orders'],
  ['publish', '$JS.API.STREAM.MSG.GET.WAL_orders'],
  ['publish', '$JS.API.DIRECT.GET.WAL_orders'],
  ['publish', '$JS.API.STREAM.CREATE.KV_WALC_orders'],
  ['publish', '$JS.API.STREAM.PURGE.WAL_orders'],
  ['publish', '$KV.WALC_orders.view'],
  ['subscribe', 'wal.orders.tip'],
  ['subscribe', 'wal.orders.writer'],
  ['subscribe', '$KV.WALC_orders.>'],
  ['subscribe', '_INBOX.>'],
])('a missing %s permission for %s is an error that names the subject', async (operation, subject) => {
  const { admin, app } = await startRestricted({ [operation]: { deny: subject } })
  expect((await walError(useEveryFeature(app), 'WAL_IO')).message).toContain(subject.replace('>', ''))
  expect(await storedData(admin, 'orders')).toContain('b')
})

it.each(['$JS.API.STREAM.INFO.WAL_orders', '$JS.API.DIRECT.GET.WAL_orders', '$KV.WALC_orders.view'])(
  'names the denied subject %s if the server has removed its own domain from it',
  async subject => {
    const { app } = await startRestricted({ publish: { deny: subject } }, 'domain: hub')
    expect((await walError(useEveryFeature(app, 'hub'), 'WAL_IO')).message).toContain(subject)
  },
)

const api = (calls: string[], stream: string) => calls.map(call => `$JS.API.${call}.${stream}`)
const followerPermissions = {
  publish: [
    ...api(['STREAM.INFO', 'STREAM.MSG.GET', 'DIRECT.GET'], 'WAL_orders'),
    ...api(['STREAM.INFO', 'STREAM.MSG.GET'], 'KV_WALC_orders'),
  ],
  subscribe: ['_INBOX.>', 'wal.orders.*', '$KV.WALC_orders.>'],
}

it('a follower needs only the documented permissions', async () => {
  const { app } = await startRestricted(followerPermissions)
  expect(await collectData((await openFollower(app, 'orders')).replay())).toEqual(['a', 'b'])
})

it('a writer needs only the documented permissions', async () => {
  const publish = [
    ...followerPermissions.publish,
    ...api(['STREAM.CREATE', 'STREAM.PURGE'], 'WAL_orders'),
    ...api(['STREAM.CREATE', 'STREAM.PURGE'], 'KV_WALC_orders'),
    'wal.orders.*',
    '$KV.WALC_orders.>',
  ]
  const { admin, app } = await startRestricted({ ...followerPermissions, publish })
  await useEveryFeature(app)
  await walError(openWriter(app, 'orders', { takeOver: false }), 'WAL_LOCKED')
  expect(await storedData(admin, 'orders')).toEqual(['b', 'c'])
})

it('names the subject of a write that is dropped without an error, as on a leaf node connection', async () => {
  const { app } = await startRestricted({})
  const connection = intercept(app, (subject, send) => (subject === 'wal.orders.ctl' ? new Promise(() => {}) : send()))
  const { message } = await walError(openWriter(connection, 'orders', { timeoutMs: 3000 }), 'WAL_IO')
  expect(message).toContain('wal.orders.ctl')
})
