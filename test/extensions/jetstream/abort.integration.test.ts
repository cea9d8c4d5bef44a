import { ClosedConnectionError } from '@nats-io/nats-core'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { WalFollower } from '../../../src/common/types/log.js'
import { copyWal } from '../../../src/extensions/admin/copy.js'
import { LogStream } from '../../../src/extensions/jetstream/log-stream.js'
import { Session } from '../../../src/extensions/jetstream/session.js'
import { Gate, intercept } from '../../helpers/jetstream/connections.js'
import { eventually, openFollower, openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { fill } from '../../helpers/log-fixture.js'
import { rejection, walError } from '../../helpers/waiting.js'

const nats = oneServer()

describe('while the server does not respond, the signal interrupts', () => {
  type Operation = (log: WalFollower<string>, signal: AbortSignal) => Promise<unknown>
  const from = { timestamp: 1 }
  const options = { timeoutMs: 1e9, readCacheBytes: 1 }

  async function setUp(blockedSubject: string) {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    for (const data of ['a', 'b', 'c']) await wal.append(data, { key: 'k' })
    const gate = new Gate()
    const connection = intercept(nats.nc, (subject, send) =>
      subject.includes(blockedSubject) ? gate.pass().then(send) : send(),
    )
    const expectAbort = async (log: WalFollower<string>, operation: Operation) => {
      const controller = new AbortController()
      gate.isClosed = true
      onTestFinished(() => gate.open())
      const error = rejection(operation(log, controller.signal))
      await eventually(() => gate.waiting)
      controller.abort()
      expect(await error).toBe(controller.signal.reason)
      gate.open()
    }
    return { name, wal, connection, expectAbort }
  }

  describe.each([
    ['writer', openWriter],
    ['follower', openFollower],
  ])('on a %s', (_, open) => {
    it.each<[string, Operation]>([
      ['a replay', (log, signal) => log.replay({ signal }).next()],
      ['a reverse replay', (log, signal) => log.replay({ signal, reverse: true }).next()],
      ['a keyed replay', (log, signal) => log.replay({ signal, key: 'k' }).next()],
      ['a tail from a timestamp', (log, signal) => log.tail({ signal, from }).next()],
      ['a consumer', (log, signal) => log.consumer('view').chunks({ signal }).next()],
      ['a consumer from a timestamp', (log, signal) => log.consumer('view', { from }).chunks({ signal }).next()],
      ['a copy', async (log, signal) => copyWal(log, await openWriter(nats.nc, uniqueName()), { signal })],
    ])('%s', async (_, operation) => {
      const { name, connection, expectAbort } = await setUp('DIRECT.GET')
      const log = await open(connection, name, options)
      if (open === openWriter) await log.get(2) // Evicts the first entry, which opening has cached.
      await expectAbort(log, operation)
      expect((await log.consumer('view')[Symbol.asyncIterator]().next()).value).toMatchObject({ index: 1 })
    })
  })

  it.each(['.ctl', '.log', '$KV.'])('a copy that writes to %s', async subject => {
    const { wal, connection, expectAbort } = await setUp(subject)
    await wal.consumer('view').checkpoint(1)
    const target = await openWriter(connection, uniqueName(), options)
    await expectAbort(wal, (log, signal) => copyWal(log, target, { signal }))
    expect(await copyWal(wal, target)).toMatchObject({ lastIndex: 3, consumers: ['view'] })
  })
})

it('a reverse replay repeats a failed read only once', async () => {
  const name = uniqueName()
  await fill(await openWriter(nats.nc, name), 64)
  let reads = 0
  const connection = intercept(nats.nc, (subject, send) => {
    if (!subject.includes('DIRECT.GET')) return send()
    reads++
    return Promise.reject(new ClosedConnectionError())
  })
  await walError((await openFollower(connection, name)).replay({ reverse: true }).next(), 'WAL_IO')
  expect(reads).toBe(2)
})

it('ends an unanswered prefetch when the log closes, so that its timer does not keep the process alive', async () => {
  const name = uniqueName()
  await openWriter(nats.nc, name)
  const session = await Session.create('test', nats.nc, name, { timeoutMs: 1e9, requestTimeoutMs: 1e9 })
  const { config } = await session.streamInfo(`WAL_${name}`)
  nats.nc.subscribe('$JS.API.DIRECT.GET.SILENT', { max: 1 })
  const batch = new LogStream(session, { ...config, name: 'SILENT' }, console).getBatch(1)
  session.close()
  expect(await batch).toEqual([])
})

it.each([{}, { from: { timestamp: 1 } }, { key: 'k' }])(
  'close() fails a tail and a replay while they wait for a committed entry (%j)',
  async options => {
    const name = uniqueName()
    await (await openWriter(nats.nc, name)).append('a', { key: 'k' })
    const gate = new Gate()
    gate.isClosed = true
    const connection = intercept(nats.nc, (subject, send) =>
      subject.includes('.DIRECT.GET.') ? gate.pass().then(send) : send(),
    )
    const follower = await openFollower(connection, name)
    const results = Promise.all([
      walError(follower.tail(options).next(), 'WAL_CLOSED'),
      walError(follower.replay(options).next(), 'WAL_CLOSED'),
    ])
    await eventually(() => gate.waiting)
    await follower.close()
    await results
  },
)
