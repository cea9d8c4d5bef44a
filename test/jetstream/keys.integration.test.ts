import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { expect, it } from 'vitest'
import { walError } from '../helpers/waiting.js'
import { collectData, range } from '../system/contract/fixture.js'
import { intercept } from './connections.js'
import { eventually, logStreamConfig, noPeriodicCheck, openFollower, openWriter, uniqueName } from './helpers.js'
import { oneServer } from './one-server.js'

const nats = oneServer()

it('a follower tracks versions and producers through truncation and deletion', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  const follower = await openFollower(nats.nc, name)
  const expectState = async (version: number, sequence: bigint | undefined) => {
    for (const log of [wal, follower, await openFollower(nats.nc, name)])
      await expect
        .poll(() => Promise.all([log.version('k'), log.lastSequence('p')]), { timeout: 20_000 })
        .toEqual([version, sequence])
  }
  await wal.append('plain')
  await expectState(0, undefined)
  for (const sequence of range(1, 5)) await wal.append('keyed', { key: 'k', producer: { id: 'p', sequence } })
  await expectState(5, 5n)
  await wal.truncateBefore(5)
  await expectState(5, 5n)
  await wal.truncateBefore(7)
  await expectState(0, 5n)
  await wal.deleteProducer('p')
  await expectState(0, undefined)
})

it('a slow follower answers key queries beside a busy writer', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  const follower = await openFollower(
    intercept(nats.nc, (_, send) => sleep(30).then(send)),
    name,
  )
  const appending = (async () => {
    while (wal.status === 'open') await wal.append('x', { key: 'k' })
  })()
  await follower.waitForCommit(10)
  const version = await follower.version('k')
  expect(version).toBeGreaterThanOrEqual(10)
  await follower.waitForCommit(version + 10)
  await Promise.all([wal.close(), appending])
})

it('producer sequences survive retention and a takeover', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name, { retention: { maxBytes: 1000 } })
  await wal.append('a', { producer: { id: 'p', sequence: 7 } })
  await wal.append('x'.repeat(2000))
  await eventually(() => wal.firstIndex === 2)
  await walError((await openWriter(nats.nc, name)).append('a', { producer: { id: 'p', sequence: 7 } }), 'WAL_DUPLICATE')
})

it('rejects keyed operations instead of guessing if a message is lost', async () => {
  const { streams } = await jetstreamManager(nats.nc)
  await streams.add(logStreamConfig('lost'))
  const first = await openWriter(nats.nc, 'lost')
  await first.append('a', { key: 'k' })
  const { last_seq } = (await streams.info('WAL_lost')).state
  await first.close()
  await streams.deleteMessage('WAL_lost', last_seq)
  const wal = await openWriter(nats.nc, 'lost')
  expect(await wal.append('plain')).toBe(2)
  await walError(wal.version('k'), 'WAL_CORRUPT')
  await walError(wal.append('b', { key: 'k', expectedVersion: 0 }), 'WAL_CORRUPT')
})

it('reads the entries of a key concurrently, and entries of one frame with one request', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  // Messages of this size are not read together.
  for (const n of range(1, 100)) {
    await wal.append(`${n}`, { key: 'scattered' })
    await wal.append('x'.repeat(20_000))
  }
  await wal.appendBatch(range(1, 30).map(String), { key: 'together' })
  const reads = { total: 0, active: 0, maxActive: 0 }
  const connection = intercept(nats.nc, (subject, send) => {
    if (!subject.includes('.DIRECT.GET.')) return send()
    reads.total++
    reads.maxActive = Math.max(reads.maxActive, ++reads.active)
    return send().finally(() => reads.active--)
  })
  const follower = await openFollower(connection, name)
  expect(await collectData(follower.replay({ key: 'scattered' }))).toEqual(range(1, 100).map(String))
  expect(reads.maxActive).toBeGreaterThan(8)
  reads.total = 0
  expect(await collectData(follower.replay({ key: 'together' }))).toHaveLength(30)
  expect(reads.total).toBe(1)
})

/** Writes 300 events of the key 'busy', with a message of another key after each. */
async function writeBusyKey(name: string): Promise<string[]> {
  const wal = await openWriter(nats.nc, name)
  const events = range(1, 300).map(String)
  for (const event of events) {
    await wal.append(event, { key: 'busy' })
    await wal.append('other', { key: 'other' })
  }
  await wal.close()
  return events
}

it.each([false, true])('reads nearby entries of a key with few requests (reverse: %s)', async reverse => {
  const name = uniqueName()
  const events = await writeBusyKey(name)
  const connection = await nats.server.connect()
  const wal = await openWriter(connection, name, noPeriodicCheck)

  const { outMsgs } = connection.stats()
  expect(await collectData(wal.replay({ key: 'busy', reverse }))).toEqual(reverse ? events.toReversed() : events)
  expect(connection.stats().outMsgs - outMsgs).toBeLessThan(20)
})

it('reports a lost message among those that are read together', async () => {
  const name = uniqueName()
  const { streams } = await jetstreamManager(nats.nc)
  await streams.add(logStreamConfig(name))
  await writeBusyKey(name)
  const wal = await openWriter(nats.nc, name)
  for (const seq of [300, 301]) await streams.deleteMessage(`WAL_${name}`, seq)

  expect(await walError(collectData(wal.replay({ key: 'busy' })), 'WAL_CORRUPT')).toMatchObject({ kind: 'missing' })
})

it.each(['appends', 'batches'])('loads 100 events of a key with under 2 MB after a bulk import by %s', async mode => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  const events = range(1, 300).map(n => ({ data: 'x'.repeat(200), key: `account-${n}` }))
  for (const _ of range(1, 100))
    await (mode === 'batches'
      ? wal.appendEntries(events)
      : Promise.all(events.map(({ data, key }) => wal.append(data, { key }))))
  const connection = await nats.server.connect()
  const follower = await openFollower(connection, name)
  await follower.version('account-7')
  const { inBytes } = connection.stats()
  expect(await collectData(follower.replay({ key: 'account-7' }))).toHaveLength(100)
  expect(connection.stats().inBytes - inBytes).toBeLessThan(2_000_000)
})
