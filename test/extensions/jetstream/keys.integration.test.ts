import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { describe, expect, it } from 'vitest'
import type { LogBackend } from '../../../src/common/backend/log.js'
import { internalsOf } from '../../../src/common/internals.js'
import type { Wal } from '../../../src/common/types/log.js'
import { intercept, withoutAnnouncements } from '../../helpers/jetstream/connections.js'
import {
  eventually,
  logStreamConfig,
  noPeriodicCheck,
  noRequestTimeout,
  openFollower,
  openWriter,
  uniqueName,
} from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { collectData, range } from '../../helpers/log-fixture.js'
import { turns, walError } from '../../helpers/waiting.js'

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

it('a displaced writer cannot append at the version that it remembers', async () => {
  const name = uniqueName()
  const old = await openWriter(withoutAnnouncements(nats.nc), name, noPeriodicCheck)
  await old.append('1', { key: 'k' })
  await (await openWriter(nats.nc, name)).append('2', { key: 'k', expectedVersion: 1 })
  await expect(old.append('stale', { key: 'k', expectedVersion: 1 })).rejects.toMatchObject({ fenced: true })

  const reopened = await openWriter(nats.nc, name)
  await reopened.append('3', { key: 'k', expectedVersion: 2 })
  expect(await collectData(reopened.replay({ key: 'k' }))).toEqual(['1', '2', '3'])
})

it('producer sequences survive retention and a takeover', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name, { retention: { maxBytes: 1000 } })
  await wal.append('a', { producer: { id: 'p', sequence: 7 } })
  await wal.append('x'.repeat(2000))
  await eventually(() => wal.firstIndex === 2)
  await walError((await openWriter(nats.nc, name)).append('a', { producer: { id: 'p', sequence: 7 } }), 'WAL_DUPLICATE')
})

describe('a log with producers', () => {
  const BATCH_BYTES = 100_000

  /** Appends the sequences of producer 'p' from `first` to `last`, one commit for each. */
  async function produce(wal: Wal<string>, first: number, last: number) {
    for (const sequence of range(first, last))
      await wal.append('x'.repeat(BATCH_BYTES), { producer: { id: 'p', sequence } })
    await turns(2)
    await (internalsOf(wal)!.log as LogBackend<string>).settled()
  }

  async function takeOver(name: string) {
    const connection = await nats.server.connect()
    return { wal: await openWriter(connection, name), bytes: connection.stats().inBytes }
  }

  it('is not downloaded for a takeover, however long it is', async () => {
    const name = uniqueName()
    const first = await openWriter(nats.nc, name)
    const follower = await openFollower(nats.nc, name)
    for (const id of ['early', 'deleted']) await first.append('', { producer: { id, sequence: 7 } })
    await follower.waitForCommit(2)
    expect(await follower.lastSequence('deleted')).toBe(7n)
    await first.deleteProducer('deleted')
    await produce(first, 1, 100)

    const afterCrash = await takeOver(name)
    expect(afterCrash.bytes).toBeLessThan(10 * BATCH_BYTES)
    await produce(afterCrash.wal, 101, 104)
    await afterCrash.wal.close()
    const afterClose = await takeOver(name)
    expect(afterClose.bytes).toBeLessThan(3 * BATCH_BYTES)

    await follower.waitForCommit(106)
    for (const log of [afterClose.wal, follower, await openFollower(nats.nc, name)]) {
      const sequences = await Promise.all(['early', 'deleted', 'p'].map(id => log.lastSequence(id)))
      expect(sequences).toEqual([7n, undefined, 104n])
    }
  })

  it('is downloaded from its first key, until that is truncated', async () => {
    const name = uniqueName()
    const first = await openWriter(nats.nc, name)
    await produce(first, 1, 60)
    const keyedIndex = await first.append('', { key: 'k' })
    await produce(first, 61, 80)

    const second = await takeOver(name)
    expect(await second.wal.version('k')).toBe(1)
    expect(second.bytes).toBeLessThan(50 * BATCH_BYTES)
    await second.wal.truncateBefore(keyedIndex + 1)
    await produce(second.wal, 81, 81)

    const third = await takeOver(name)
    expect([await third.wal.version('k'), await third.wal.lastSequence('p')]).toEqual([0, 81n])
    expect(third.bytes).toBeLessThan(10 * BATCH_BYTES)
  })

  it('does not hold up consecutive appends to store them', async () => {
    const { streams } = await jetstreamManager(nats.nc)
    const name = uniqueName()
    await produce(await openWriter(nats.nc, name), 1, 60)
    // The records of the claim, the first producer, and the snapshot at the end.
    expect((await streams.info(`WAL_${name}`)).state.messages).toBe(60 + 3)
  })

  it('does not store them again for each writer that appends little', async () => {
    const { streams } = await jetstreamManager(nats.nc)
    const name = uniqueName()
    const storedBytes = async () => (await streams.info(`WAL_${name}`)).state.bytes
    const ids = range(1, 500).map(id => String(id).padStart(200, '0'))
    const first = await openWriter(nats.nc, name)
    await Promise.all(ids.map(id => first.append('', { producer: { id, sequence: 1 } })))
    await produce(first, 1, 40)
    await first.close()

    const before = await storedBytes()
    for (const sequence of range(41, 50)) {
      await using wal = await openWriter(nats.nc, name)
      await wal.append('', { producer: { id: 'p', sequence } })
    }
    // Nothing but a truncation would purge them, and `retention.maxBytes` does not count them.
    expect((await storedBytes()) - before).toBeLessThan(2 * ids.join().length)
  })

  it('is not downloaded for a takeover after many writers that appended little', async () => {
    const name = uniqueName()
    await (await openWriter(nats.nc, name)).close()
    for (const sequence of range(1, 20)) await produce(await openWriter(nats.nc, name), sequence, sequence)
    expect((await takeOver(name)).bytes).toBeLessThan(10 * BATCH_BYTES)
  })

  it('keeps a key that is appended while the producers are stored', async () => {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    await wal.append('x'.repeat(6 * BATCH_BYTES), { producer: { id: 'p', sequence: 1 } })
    await turns(1)
    await wal.append('', { key: 'k' })
    await wal.close()
    expect(await (await takeOver(name)).wal.version('k')).toBe(1)
  })

  it('keeps its producers when the entries around their snapshots are truncated', async () => {
    const name = uniqueName()
    let wal = await openWriter(nats.nc, name)
    await wal.append('', { producer: { id: 'early', sequence: 7 } })
    await produce(wal, 1, 14)
    for (const firstIndex of [3, 9, 15, 16]) {
      await wal.truncateBefore(firstIndex)
      wal = (await takeOver(name)).wal
      expect([await wal.lastSequence('early'), await wal.lastSequence('p')]).toEqual([7n, 14n])
    }
  })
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
  const follower = await openFollower(connection, name, noRequestTimeout)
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
  const wal = await openWriter(connection, name, { ...noPeriodicCheck, ...noRequestTimeout })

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
  const follower = await openFollower(connection, name, noRequestTimeout)
  await follower.version('account-7')
  const { inBytes } = connection.stats()
  expect(await collectData(follower.replay({ key: 'account-7' }))).toHaveLength(100)
  expect(connection.stats().inBytes - inBytes).toBeLessThan(2_000_000)
})
