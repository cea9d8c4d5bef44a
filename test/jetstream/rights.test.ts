import type { NatsConnection } from '@nats-io/transport-node'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import { followJetStreamWal } from '../../src/jetstream/follow.js'
import { openJetStreamWal } from '../../src/jetstream/open.js'
import { collectData } from '../contract/fixture.js'
import { rejection } from '../helpers/waiting.js'
import { NatsServer, NO_SERVER, natsServer } from './server.js'

/** What a user may not publish, and the call that shows it. */
const denied = {
  entries: ['wal.*.log', 'append'],
  controls: ['wal.*.ctl', 'open'],
  info: ['$JS.API.STREAM.INFO.>', 'open'],
  get: ['$JS.API.STREAM.MSG.GET.>', 'open'],
  direct: ['$JS.API.DIRECT.GET.>', 'open'],
  create: ['$JS.API.STREAM.CREATE.>', 'checkpoint'],
  positions: ['$KV.>', 'checkpoint'],
  purge: ['$JS.API.STREAM.PURGE.>', 'truncateBefore'],
} as const

const options = { encoding: text(), requestTimeoutMs: 300, readCacheBytes: 1 }

describe.skipIf(natsServer === undefined)(`a user without rights (${natsServer ? 'nats-server' : NO_SERVER})`, () => {
  let server: NatsServer
  const connections: NatsConnection[] = []
  beforeAll(async () => {
    const users = Object.entries(denied).map(
      ([user, [subject]]) => `{ user: ${user}, password: x, permissions: { publish: { deny: "${subject}" } } }`,
    )
    server = await NatsServer.start({
      more: `authorization { users = [ { user: all, password: x }, ${users.join(', ')} ] }`,
      login: { user: 'all', pass: 'x' },
    })
  })
  afterAll(async () => {
    for (const connection of connections) await connection.close()
    await server.remove()
  })

  async function as(user: string): Promise<NatsConnection> {
    const connection = await server.connect({ user, pass: 'x' })
    connections.push(connection)
    return connection
  }

  it.each(Object.entries(denied))(
    'to publish %s is told so by the call that needs it, at once',
    async (user, [subject, call]) => {
      const all = await as('all')
      const before = await openJetStreamWal(all, user, options)
      await before.appendBatch(['a', 'b'])
      await before.close()
      const startedAt = performance.now()
      const refused = async (): Promise<unknown> => {
        const wal = await openJetStreamWal(await as(user), user, options)
        onTestFinished(() => wal.close().catch(() => undefined))
        expect(await collectData(wal.replay())).toEqual(['a', 'b'])
        if (call === 'append') return wal.append('c')
        if (call === 'checkpoint') return wal.consumer('view').checkpoint(1)
        return wal.truncateBefore(2)
      }
      const error = (await rejection(refused())) as Error & { code: string }
      expect([error.code, performance.now() - startedAt < 10_000]).toEqual(['WAL_IO', true])
      expect(error.message).toContain(subject.replace(/[*>].*/, ''))
      expect(error.message).toContain('lacks the right')
      const after = await openJetStreamWal(all, user, options)
      // What is removed is no part of the log before it is gone from the servers.
      expect(await collectData(after.replay())).toEqual(call === 'truncateBefore' ? ['b'] : ['a', 'b'])
      await after.close()
    },
  )

  it('who may only read follows', async () => {
    const all = await as('all')
    const wal = await openJetStreamWal(all, 'read', options)
    onTestFinished(() => wal.close())
    await wal.append('a')
    const follower = await followJetStreamWal(await as('entries'), 'read', { encoding: text() })
    onTestFinished(() => follower.close())
    expect(await collectData(follower.replay())).toEqual(['a'])
  })
})
