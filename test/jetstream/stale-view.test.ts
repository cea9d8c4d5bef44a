import { jetstreamManager } from '@nats-io/jetstream'
import { describe, expect, it } from 'vitest'
import { collectData, fill, range } from '../contract/fixture.js'
import { rejection, walError } from '../helpers/waiting.js'
import { Gate, intercept, jsonResponse, withoutAnnouncements } from './connections.js'
import { eventually, openFollower, openWriter, snapshotStream, storedData, uniqueName } from './helpers.js'
import { oneServer } from './one-server.js'

const nats = oneServer()
const pollingOnly = () => withoutAnnouncements(nats.nc)

it('a follower does not report entries removed by an unseen reset as corrupt', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  await fill(wal, 10)
  const follower = await openFollower(pollingOnly(), name, { pollIntervalMs: 600_000 })
  await wal.reset(3)
  await fill(wal, 2)
  expect((await walError(follower.get(8), 'WAL_INDEX_OUT_OF_RANGE')).lastIndex).toBe(4)
  expect(await collectData(follower.replay())).toEqual(['entry 3', 'entry 4'])
})

describe('a replay that starts just before its follower sees a truncation', () => {
  /** The follower's next poll shows the truncation, but not the `added` entries after it. */
  async function startReplay(added: number, { failLaterPolls = false } = {}) {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    await fill(wal, 10)
    const [request, response] = [new Gate(), new Gate()]
    let isOffline = false
    const connection = intercept(pollingOnly(), async (subject, send) => {
      if (!subject.includes('STREAM.INFO')) return send()
      await request.pass()
      if (isOffline) throw new Error('timeout')
      return send().finally(() => response.pass())
    })
    const follower = await openFollower(connection, name, { pollIntervalMs: 20, timeoutMs: 2000 })
    request.isClosed = true
    await eventually(() => request.waiting)
    await wal.truncateAfter(5)
    response.isClosed = true
    request.open()
    await eventually(() => response.waiting)
    for (const n of range(1, added)) await wal.append(`new ${n}`)
    const replay = follower.replay()
    isOffline = failLaterPolls
    response.open()
    await new Promise(resolve => follower.once('truncate', resolve))
    return replay
  }

  it.each([0, 2, 5, 8])('delivers the replacement entries up to its original end (%i added)', async added => {
    const expected = [...range(1, 5).map(n => `entry ${n}`), ...range(1, Math.min(5, added)).map(n => `new ${n}`)]
    expect(await collectData(await startReplay(added))).toEqual(expected)
  })

  it('fails if the end of the log cannot be read', async () => {
    await walError(collectData(await startReplay(5, { failLaterPolls: true })), 'WAL_IO')
  })
})

it('a fenced writer reports the takeover, not corruption, for entries that its successor purged', async () => {
  const name = uniqueName()
  const old = await openWriter(pollingOnly(), name, { readCacheBytes: 1 })
  for (const n of range(1, 4)) await old.append(`entry ${n}`)
  await (await openWriter(nats.nc, name)).truncateBefore(4)
  expect(await walError(old.get(2), 'WAL_FAILED')).toMatchObject({ fenced: true })
  await eventually(() => old.status === 'failed')
})

describe.each([
  ['announcements', () => nats.nc],
  ['polling', pollingOnly],
])('with %s', (_, connection) => {
  it('the writer and followers of a deleted log fail if a new log takes its name', async () => {
    const name = uniqueName()
    const old = await openWriter(connection(), name)
    await old.append('old')
    const follower = await openFollower(connection(), name, { pollIntervalMs: 200 })
    const next = walError(follower.tail({ from: 2 }).next(), 'WAL_NOT_FOUND')
    await (await jetstreamManager(nats.nc)).streams.delete(`WAL_${name}`)
    const wal = await openWriter(nats.nc, name)
    for (const data of ['a', 'b']) await wal.append(data)
    await next
    await walError(old.append('late'), 'WAL_NOT_FOUND')
    expect(await storedData(nats.nc, name)).toEqual(['a', 'b'])
  })

  it.each([1, 30])(
    'a tail and the old writer fail after the stream is restored and %i entries are appended',
    async count => {
      const name = uniqueName()
      const old = await openWriter(nats.nc, name)
      await fill(old, 5)
      const restore = await snapshotStream(nats.nc, `WAL_${name}`)
      for (const n of range(6, 20)) await old.append(`old ${n}`)
      for (const index of [2, 3]) await old.truncateBefore(index)
      const follower = await openFollower(connection(), name)
      const ended = rejection(follower.tail({ from: 21 }).next())
      await restore()
      const wal = await openWriter(nats.nc, name)
      for (const n of range(1, count)) await wal.append(`new ${n}`)
      expect(await ended).toMatchObject({ code: 'WAL_TRUNCATED', firstIndex: 6 })
      await follower.waitForCommit(6)
      expect((await follower.get(6)).data).toBe('new 1')
      await eventually(() => old.status === 'failed')
    },
  )
})

it('a consumer recognizes its own checkpoint after a lost acknowledgment and a stale read', async () => {
  let puts = 0
  let staleReads = 0
  const connection = intercept(nats.nc, async (subject, send) => {
    if (subject.startsWith('$KV.') && ++puts === 2) return send().then(() => Promise.reject(new Error('timeout')))
    const isStale = subject.includes('STREAM.MSG.GET.KV_') && puts >= 2 && staleReads++ === 0
    return isStale ? jsonResponse({ message: { seq: 1, subject: '$KV.WALC_stale.view' } }) : send()
  })
  const wal = await openWriter(connection, 'stale')
  await fill(wal, 3)
  const consumer = wal.consumer('view')
  for (const index of range(1, 3)) await consumer.checkpoint(index)
  expect([consumer.checkpointIndex, staleReads > 1]).toEqual([3, true])
})

it.each(range(1, 14))('opens, appends and truncates although response %i is lost', async lost => {
  const name = uniqueName()
  await (await openWriter(nats.nc, name)).close()
  let requests = 0
  const lossy = intercept(nats.nc, (_, send) =>
    ++requests === lost ? send().then(() => Promise.reject(new Error('timeout'))) : send(),
  )
  const wal = await openWriter(lossy, name)
  for (const data of ['a', 'b', 'c']) await wal.append(data)
  await wal.truncateBefore(2)
  await wal.truncateAfter(2)
  await wal.close()
  expect(requests).toBeGreaterThanOrEqual(lost)
  expect(await storedData(nats.nc, name)).toEqual(['b'])
})
