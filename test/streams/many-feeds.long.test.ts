import { finished } from 'node:stream/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { TailCache } from '../../src/file-backend/reading/tail-cache.js'
import type { ReadableOptions, Wal } from '../../src/index.js'
import { range } from '../helpers/consumers/logs.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { turns, until } from '../helpers/waiting.js'

const track = closeAfterEach()
const FEEDS = 100

type Options = Omit<ReadableOptions<string>, 'as'>

/** Each write blocks for a millisecond, so that no machine can serve all feeds within the share of one turn. */
function openFeed(wal: Wal<string>, options: Options = {}) {
  const stream = wal.readable({ ...options, as: 'sse' })
  onTestFinished(() => void stream.destroy())
  const outcome = finished(stream).then(
    () => 'ended',
    error => error.code,
  )
  const feed = { stream, outcome, received: [] as string[], writes: 0 }
  stream.on('data', chunk => {
    const events = [...String(chunk).matchAll(/^data: (\{".+)$/gm)]
    if (events.length === 0) return
    feed.received.push(...events.map(([, line]) => JSON.parse(line!).data))
    feed.writes++
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1)
  })
  return feed
}

async function setUp(optionsOf: (n: number) => Options = () => ({})) {
  const wal = track(await openLog())
  const feeds = range(1, FEEDS).map(n => openFeed(wal, optionsOf(n)))
  await turns(5)
  const append = (data: string) => wal.append(data, { key: 'a/1' })
  return { wal, feeds, append, last: feeds.at(-1)! }
}

describe.each([{}, { keyPrefix: 'a/' }, { key: 'a/1' }])('many feeds with %j', options => {
  it('lag behind the writer, and then send several commits at once', async () => {
    const { feeds, append, last } = await setUp(() => options)
    const sent = range(1, 10).map(String)
    for (const data of sent) await append(data)

    await until(() => feeds.every(({ received }) => received.length >= sent.length))
    for (const { received } of feeds) expect(received).toEqual(sent)
    expect(last.writes).toBeLessThan(sent.length / 2)
  })

  it('all get the last commit of a writer that closes', async () => {
    const { wal, feeds, append } = await setUp(() => options)
    await append('last')
    await wal.close()
    for (const { outcome, received } of feeds) expect([await outcome, received]).toEqual(['ended', ['last']])
  })

  it('fail at a truncation only if they have sent a removed entry', async () => {
    const { wal, feeds, append, last } = await setUp(() => options)
    await append('removed')
    await turns(1)
    await wal.truncateAfter(0)
    await append('new')

    await until(() => feeds.every(({ received }) => received.length > 0))
    for (const { stream, received } of feeds) expect(received).toEqual([stream.destroyed ? 'removed' : 'new'])
    expect([await feeds[0]!.outcome, last.received]).toEqual(['WAL_TRUNCATED', ['new']])
  })

  it('go on if others are destroyed while they wait', async () => {
    const { wal, feeds, append, last } = await setUp(() => options)
    await append('x')
    for (const { stream } of feeds.slice(0, -1)) stream.destroy()
    await until(() => last.received.length === 1)
    last.stream.destroy()
    expect(wal.stats().cursors).toBe(0)
  })
})

it('keeps the limit of the tail cache while feeds wait for their turn', async () => {
  const { append } = await setUp()
  await append('first')
  const add = vi.spyOn(TailCache.prototype, 'add')
  onTestFinished(() => add.mockRestore())
  await append('second')
  const [, keptFrom] = add.mock.lastCall!
  expect(keptFrom).toBeGreaterThan(1)
})

it('delays feeds that have different prefixes only while they read their backlog', async () => {
  const wal = track(await openLog())
  const appendForEach = () => wal.appendEntries(range(1, FEEDS).map(n => ({ key: `${n}/a`, data: 'x' })))
  await appendForEach()
  const feeds = range(1, FEEDS).map(n => openFeed(wal, { keyPrefix: `${n}/` }))
  const count = () => feeds.flatMap(({ received }) => received).length
  await until(() => count() > 0)
  expect(count()).toBeLessThan(FEEDS / 2)

  await until(() => count() === FEEDS)
  await appendForEach()
  await turns(1)
  expect(count()).toBe(2 * FEEDS)
})

it('sends each commit of a bulk load at once to a lone feed, beside idle feeds and stalled clients', async () => {
  const { wal, feeds } = await setUp(n => (n % 2 ? { key: 'quiet' } : { highWaterMark: 1 }))
  const stalled = feeds.filter((_, i) => i % 2).map(({ stream }) => stream.pause())
  await wal.append('x')
  await until(() => stalled.every(stream => stream.readableLength > 0))

  const lone = openFeed(wal, { from: 'end' })
  await turns(2)
  for (const round of range(1, 3)) {
    await wal.appendBatch(Array(2000).fill('x'.repeat(1000)))
    await turns(1)
    expect(lone.received.length).toBe(round * 2000)
  }
})
