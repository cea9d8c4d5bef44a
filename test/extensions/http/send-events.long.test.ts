import { getEventListeners, once } from 'node:events'
import { connect } from 'node:net'
import { pipeline } from 'node:stream/promises'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { describe, expect, it } from 'vitest'
import { sendEvents } from '../../../src/extensions/http/index.js'
import type { WalFollower } from '../../../src/index.js'
import { type Kind, type Protocol, serveFeed, until } from './feed-server.js'

const SOURCE = { accept: 'text/event-stream' }
const withId = (id: string | undefined) => ({ ...SOURCE, 'last-event-id': id! })

async function turns(count: number): Promise<void> {
  for (let turn = 0; turn < count; turn++) await nextTurn()
}

describe.each<[Kind, Protocol]>([
  ['writer', 'HTTP/1.1'],
  ['writer', 'HTTP/2'],
  ['follower', 'HTTP/1.1'],
  ['shared log', 'HTTP/1.1'],
])('sendEvents() with a %s over %s', (kind, protocol) => {
  const setUp = () => serveFeed(kind, protocol)

  it('follows the log, and resumes after the id of the header or else of the options', async () => {
    await using t = await setUp()
    t.before = (_, response) => void response.setHeader('access-control-allow-origin', '*')
    const first = await t.receive(3)
    expect(first.headers).toMatchObject({
      'content-type': 'text/event-stream',
      'cache-control': 'no-store, no-transform',
      'x-accel-buffering': 'no',
      'access-control-allow-origin': '*',
    })
    await t.writer.append(4)
    await until(() => first.ids().length === 4)

    const ids = first.ids()
    t.options = { lastEventId: ids[0] }
    expect((await t.receive(3)).ids()).toEqual(ids.slice(1))
    expect((await t.receive(2, withId(ids[1]))).ids()).toEqual(ids.slice(2))
    expect(t.pending).toBe(3)
  })

  it('resumes after the last id in the URL, unless the header or the options have one', async () => {
    await using t = await setUp()
    const ids = (await t.receive(3)).ids()
    let query = `back=/a?b&lastEventId=${ids[0]}&lastEventId=${ids[1]}`
    t.before = request => void (request.url = `/?${query}`)
    expect((await t.receive(1)).ids()).toEqual(ids.slice(2))
    expect((await t.receive(2, withId(ids[0]))).ids()).toEqual(ids.slice(1))
    t.options = { lastEventId: ids[0] }
    expect((await t.receive(2)).ids()).toEqual(ids.slice(1))
    t.options = { lastEventId: null }
    expect((await t.receive(3)).ids()).toEqual(ids)

    t.options = { from: 4 }
    expect((await t.get()).status).toBe(410)

    t.options = {}
    query = 'lastEventId=2&note=%'
    expect((await t.receive(3)).ids()).toEqual(ids)
  })

  it('answers 400 to a malformed id, and 410 to one that is forged or too early', async () => {
    await using t = await setUp()
    const id = (await t.receive(3)).ids()[0]!
    const [, epoch, history] = id.split('-')
    for (const bad of ['x', '1', `${id}, ${id}`, '-last', 'a'.repeat(4000)])
      expect((await t.get(withId(bad))).status).toBe(400)
    for (const forged of [`999-${epoch}-${history}`, `1-${epoch}-${'0'.repeat(16)}`, `1-99-${history}`])
      expect(await t.get(withId(forged))).toMatchObject({ status: 410, headers: { 'cache-control': 'no-store' } })
    t.options = { from: 3 }
    expect((await t.get(withId(id))).status).toBe(410)
    expect(t.logged).toEqual([])
  })

  it('resumes a feed of the last entries, if only a client without an id gets that start', async () => {
    await using t = await setUp()
    let lastIndex = 3
    t.before = request => void (t.options = { from: request.headers['last-event-id'] ? 'end' : lastIndex - 1 })
    const first = await t.receive(2)
    first.leave()
    ;({ lastIndex } = await t.writer.appendBatch([4, 5, 6]))
    const second = await t.receive(3, withId(first.ids()[1]))
    expect([...first.ids(), ...second.ids()].map(id => Number.parseInt(id, 10))).toEqual([2, 3, 4, 5, 6])
  })

  it('answers 410 if the log ends before the start that the options ask for, as after a restore', async () => {
    await using t = await setUp()
    // A follower waits for a future index.
    for (t.options of [{ key: 'a', fromVersion: 5 }, ...(kind === 'follower' ? [] : [{ from: 5 }])])
      expect((await t.get(SOURCE)).status, JSON.stringify(t.options)).toBe(410)
    for (t.options of [{ key: 'a', fromVersion: 4 }, { from: 4 }])
      expect((await t.get(SOURCE, { method: 'HEAD' })).status).toBe(200)
    expect(t.logged).toEqual([])
  })

  it('neither rejects nor logs for extreme ids', async () => {
    await using t = await setUp()
    const [, epoch, history] = (await t.receive(3)).ids()[0]!.split('-')
    if (kind === 'follower') await t.writer.close()
    for (t.options of [{}, { key: 'a', fromVersion: 2 }, { from: 'end', keyPrefix: 'a' }])
      for (const index of [0, 3, 4, 2 ** 53 - 1, 2 ** 53])
        for (const counter of [0, epoch, 2 ** 32]) {
          const { status } = await t.get(withId(`${index}-${counter}-${history}`), { method: 'HEAD' })
          expect([200, 400, 410]).toContain(status)
        }
    expect(t.logged).toEqual([])
  })

  it('ends at the entry of until, and then answers 204', async () => {
    await using t = await setUp()
    t.options = { until: (entry: { data: unknown }) => entry.data === 2 }
    const all = await t.get()
    expect([all.status, all.ids().length, all.isBroken]).toEqual([200, 2, false])
    expect((await t.get(withId(all.ids()[1]))).status).toBe(204)
    await t.idle()
  })

  it('answers HEAD with the status of GET, and keeps no feed', async () => {
    await using t = await setUp()
    expect((await t.get({}, { method: 'HEAD' })).status).toBe(200)
    expect((await t.get(withId('x'), { method: 'HEAD' })).status).toBe(400)
    await t.idle()
  })

  it('ends the feed when the log closes, and then asks clients to retry', async () => {
    await using t = await setUp()
    const client = await t.receive(3)
    await t.log.close()
    await until(() => client.isOver)
    const again = await t.get(withId(client.ids()[2]))
    expect(again).toMatchObject({ status: 200, headers: { 'content-type': 'text/event-stream' }, text: '' })
    expect((await t.get()).status).toBe(503)
    expect(t.logged).toEqual([])
  })

  it.each([0, 1, 2, 4])('never stops an EventSource if the log closes %i turns after the call', async count => {
    await using t = await setUp()
    t.options = { key: 'a' }
    t.before = () => void turns(count).then(() => t.log.close())
    expect((await t.get(SOURCE)).status).toBe(200)
    await t.idle()
    expect(t.logged).toEqual([])
  })

  it('logs a failed read and cuts the response off', async () => {
    await using t = await setUp()
    t.options = { filter: (entry: { index: number }) => entry.index < 4 || expect.unreachable() }
    const client = await t.receive(3)
    await t.writer.append(4)
    await until(() => client.isOver)
    expect(client.isBroken).toBe(true)
    expect(t.logged).toEqual(['error: cannot send events'])
  })

  it.runIf(protocol === 'HTTP/1.1')('sends the status even if the first read fails', async () => {
    await using t = await setUp()
    t.options = { filter: () => expect.unreachable() }
    expect(await t.get(SOURCE)).toMatchObject({ status: 200, isBroken: true })
  })

  it('rejects for invalid options, after answering 500', async () => {
    await using t = await setUp()
    const invalid = [
      ...[{ key: '' }, { key: ['a'] }, { key: undefined }, { keys: 'a' }, { signal: 1 }, { as: 'ndjson' }, 1],
      ...[{ fromVersion: 1 }, { from: { position: 'x' } }, { to: 2 }, { live: false }],
    ]
    for (t.options of invalid) {
      expect((await t.get(SOURCE)).status, JSON.stringify(t.options)).toBe(500)
      expect(t.rejections.splice(0)).toMatchObject([{ code: expect.stringMatching(/_INVALID_(OPTION|ARG_TYPE)$/) }])
    }
    expect(t.logged).toEqual([])
  })

  it('buffers little for clients that never read, and cuts them off when the signal aborts', async () => {
    await using t = await setUp()
    const stop = new AbortController()
    await t.fill()
    t.options = { signal: stop.signal }
    for (let count = 0; count < 3; count++) t.open({}, { reads: false })
    await until(() => t.feeds.length === 3 && t.feeds.every(feed => feed.isPaused() && feed.readableLength > 0))
    expect(t.feeds.at(-1)!.readableLength + t.response.writableLength).toBeLessThan(3 * 2 ** 20)

    stop.abort()
    await t.idle()
    expect(await t.get(SOURCE)).toMatchObject({ status: 200, text: '' })
    expect([getEventListeners(stop.signal, 'abort'), t.logged]).toEqual([[], []])
  })

  it.each(['GET', 'HEAD'])('resolves if the client of a %s request has already left', async method => {
    await using t = await setUp()
    t.before = request => new Promise(resolve => request.socket.once('close', resolve))
    const client = t.open({}, { method })
    await until(() => t.started === 1)
    client.leave()
    await t.idle()
    expect([t.feeds, t.logged]).toEqual([[], []])
  })

  it('leaves nothing behind, whenever clients leave', async () => {
    await using t = await setUp()
    const { signal } = new AbortController()
    t.options = { signal, key: 'a' }
    for (let count = 0; count < 24; count++) {
      const client = t.open({}, { method: count % 2 ? 'GET' : 'HEAD' })
      await new Promise<void>(resolve => (t.before = () => resolve()))
      await turns(count >> 2)
      client.leave()
    }
    await t.idle()
    expect([getEventListeners(signal, 'abort'), t.logged]).toEqual([[], []])
  })

  it('resolves if other code ends the response', async () => {
    await using t = await setUp()
    const client = await t.receive(3)
    t.response.end()
    await t.writer.append(4)
    await until(() => client.isOver)
    t.before = (_, response) => void response.writeHead(401).end()
    expect((await t.get()).status).toBe(401)
    await t.idle()
    expect(t.logged).toEqual([])
  })

  it('logs and cuts the response off if the caller has sent the headers', async () => {
    await using t = await setUp()
    t.before = (_, response) => response.flushHeaders()
    expect(await t.get()).toMatchObject({ isBroken: true, text: '' })
    expect(t.logged).toEqual(['error: cannot send events'])
  })

  it.runIf(protocol === 'HTTP/1.1')('opens one feed for 100 requests on one connection', async () => {
    await using t = await setUp()
    const socket = connect(t.port, '127.0.0.1').on('error', () => {})
    socket.write('GET / HTTP/1.1\r\nhost: localhost\r\n\r\n'.repeat(100))
    await until(() => t.started === 100 && t.pending === 1)
    expect(t.feeds).toHaveLength(1)
    socket.destroy()
  })

  describe.skipIf(kind === 'shared log')('if entries are removed', () => {
    it('cuts off a client that retention overtakes, and then answers 410', async () => {
      await using t = await setUp()
      await t.fill()
      const client = t.open({}, { reads: false })
      await until(() => t.feeds[0]?.isPaused() && t.feeds[0].readableLength > 10_000)
      await t.writer.truncateBefore(t.writer.lastIndex)
      await until(() => (t.log as WalFollower<unknown>).firstIndex === t.writer.lastIndex)
      client.read()
      await until(() => client.isOver)

      expect(client.isBroken).toBe(true)
      expect((await t.get(withId(client.ids().at(-1)))).status).toBe(410)
      expect(t.logged).toEqual([])
    })

    it('cuts off a client that has a truncated entry, and answers 410 although the index is used again', async () => {
      await using t = await setUp()
      const client = await t.receive(3)
      await t.writer.truncateAfter(2)
      await t.writer.appendBatch([5, 6])
      await until(() => client.isOver && (t.log as WalFollower<unknown>).lastIndex === 4)
      expect([client.isBroken, client.ids().length]).toEqual([true, 3])
      expect((await t.get(withId(client.ids()[2]))).status).toBe(410)
      expect((await t.receive(2, withId(client.ids()[1]))).text).toMatch(/"data":5.*"data":6/s)
    })
  })
})

it('continues a feed of a shared log through a handover', async () => {
  await using t = await serveFeed('shared log', 'HTTP/1.1')
  const before = await t.receive(3)
  const closed = t.writer.close()
  const during = t.open(withId(before.ids()[2]))
  await closed
  await t.appendToLog(4)
  await until(() => before.ids().length === 4 && during.ids().length === 1)
  expect([before.isOver, during.ids(), t.logged]).toEqual([false, before.ids().slice(3), []])
})

it('cuts the response off at the signal while the last bytes of an ended feed wait for the client', async () => {
  await using t = await serveFeed('writer', 'HTTP/2')
  const stop = new AbortController()
  await new Promise(resolve => t.session!.settings({ initialWindowSize: 0 }, resolve))
  t.options = { signal: stop.signal, until: () => true }
  t.open({}, { reads: false })
  await until(() => t.feeds[0]?.destroyed)
  expect(t.pending).toBe(1)
  stop.abort()
  await t.idle()
})

it('serves a request whose body was refused by a pipeline, which takes its socket away', async () => {
  await using t = await serveFeed('writer', 'HTTP/1.1')
  t.before = request =>
    pipeline(request, async body => {
      for await (const _ of body) throw new Error('invalid')
    }).catch(() => {})
  const socket = connect(t.port, '127.0.0.1').on('error', () => {})
  let received = ''
  socket.on('data', data => (received += data)).write('POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nx')
  await until(() => received.includes('"data":3') || t.rejections.length > 0)
  socket.destroy()
})

it('buffers little for a client that never reads, although JSON escapes make the events larger', async () => {
  await using t = await serveFeed('writer', 'HTTP/2')
  await t.writer.appendBatch(Array(20_000).fill('\n'.repeat(50)))
  t.open({}, { reads: false })
  await until(() => t.feeds[0]?.isPaused() && t.feeds[0].readableLength > 10_000)
  expect(t.feeds[0]!.readableLength + t.response.writableLength).toBeLessThan(2 ** 20)
})

it('lets the server close once the signal has aborted', async () => {
  await using t = await serveFeed('writer', 'HTTP/1.1')
  const stop = new AbortController()
  t.options = { signal: stop.signal }
  await t.receive(3, { connection: 'keep-alive' })
  stop.abort()
  expect((await t.get({ ...SOURCE, connection: 'keep-alive' })).headers).toMatchObject({ connection: 'close' })
  await once(t.server.close(), 'close')
})

it('rejects if it is not given a log', async () => {
  await using t = await serveFeed('writer', 'HTTP/1.1')
  let result: Promise<void> | undefined
  t.before = (request, response) => (result = sendEvents({} as never, request, response)).catch(() => {})
  expect((await t.get()).status).toBe(500)
  await expect(result).rejects.toThrow('sendEvents() takes a log')
})
