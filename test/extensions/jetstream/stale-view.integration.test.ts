import { jetstreamManager } from '@nats-io/jetstream'
import { describe, expect, it } from 'vitest'
import { intercept, jsonResponse, withoutAnnouncements } from '../../helpers/jetstream/connections.js'
import {
  eventually,
  openFollower,
  openWriter,
  snapshotStream,
  storedData,
  uniqueName,
} from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { collectData, fill, range } from '../../helpers/log-fixture.js'
import { rejection, walError } from '../../helpers/waiting.js'

const nats = oneServer()
const pollingOnly = () => withoutAnnouncements(nats.nc)

it('a follower does not report entries removed by an unseen truncation as corrupt', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  for (const n of range(1, 4)) await wal.append(`entry ${n}`)
  const follower = await openFollower(pollingOnly(), name, { pollIntervalMs: 600_000 })
  await wal.truncateBefore(4, { keepHeld: false })
  await walError(follower.get(2), 'WAL_TRUNCATED')
  expect(await collectData(follower.replay())).toEqual(['entry 4'])
})

it('a fenced writer reports the takeover, not corruption, for entries that its successor purged', async () => {
  const name = uniqueName()
  const old = await openWriter(pollingOnly(), name, { readCacheBytes: 1 })
  for (const n of range(1, 4)) await old.append(`entry ${n}`)
  await (await openWriter(nats.nc, name)).truncateBefore(4, { keepHeld: false })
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
      for (const index of [2, 3]) await old.truncateBefore(index, { keepHeld: false })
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
  await wal.truncateBefore(2, { keepHeld: false })
  await wal.close()
  expect(requests).toBeGreaterThanOrEqual(lost)
  expect(await storedData(nats.nc, name)).toEqual(['b', 'c'])
})
