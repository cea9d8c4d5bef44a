import { jetstreamManager } from '@nats-io/jetstream'
import { describe, expect, it } from 'vitest'
import type { Wal, WalFollower } from '../../../src/common/types/log.js'
import { emptyState } from '../../../src/extensions/jetstream/control.js'
import { LogStream } from '../../../src/extensions/jetstream/log-stream.js'
import { Session } from '../../../src/extensions/jetstream/session.js'
import { StreamStore } from '../../../src/extensions/jetstream/stream-store.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { intercept, jsonResponse } from '../../helpers/jetstream/connections.js'
import { openFollower, openWriter, storedData, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { range } from '../../helpers/log-fixture.js'
import { walError } from '../../helpers/waiting.js'

const nats = oneServer()
const { logger } = fakeLogger()
const streams = async () => (await jetstreamManager(nats.nc)).streams
const streamBytes = async (name: string) => (await (await streams()).info(`WAL_${name}`)).state.bytes
const sequences = async (log: WalFollower<string>) => new Map((await log.producers()).map(p => [p.id, p.sequence]))

const addProducers = (wal: Wal<string>, count: number) =>
  Promise.all(range(1, count).map(n => wal.append('', { producer: { id: `${n}`.padEnd(100), sequence: n } })))

/** Only a control record knows of the deletion. The later producers make a snapshot larger than the headroom for records. */
async function editProducers(wal: Wal<string>): Promise<void> {
  await wal.append('', { producer: { id: 'deleted', sequence: 1 } })
  await wal.deleteProducer('deleted')
  await addProducers(wal, 300)
}

async function createFullLog(prepare?: (wal: Wal<string>) => Promise<unknown>, maxInFlight = 8) {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name, { maxBytes: 300_000, maxInFlight })
  await prepare?.(wal)
  const producers = await sequences(wal)
  const paused = new Promise(resolve => wal.once('pause', resolve))
  for (const bytes of range(1, 150).map(() => 2000))
    if (wal.status === 'open') await Promise.race([wal.append('x'.repeat(bytes)).catch(() => undefined), paused])
  expect(wal.status).toBe('paused')
  const { committedIndex } = wal
  await wal.close().catch(() => undefined)

  /** Checks that nothing is lost, and that the log can be emptied and written. */
  async function expectUsable(): Promise<void> {
    expect(await storedData(nats.nc, name)).toHaveLength(committedIndex)
    expect(await sequences(await openFollower(nats.nc, name))).toEqual(producers)
    const last = await openWriter(nats.nc, name)
    await last.truncateBefore(committedIndex + 1)
    expect(await last.append('new')).toBe(committedIndex + 1)
    expect(await sequences(await openWriter(nats.nc, name))).toEqual(producers)
  }
  return { name, expectUsable }
}

describe.each([
  ['without producers', undefined],
  ['with producers in its entries', (wal: Wal<string>) => addProducers(wal, 3)],
  ['with producers in its control records', editProducers],
])('a full log %s', (_, prepare) => {
  it('can be opened and closed without end', async () => {
    const { name, expectUsable } = await createFullLog(prepare, 1)
    for (const _ of range(1, 30)) await (await openWriter(nats.nc, name, { maxInFlight: 1 })).close()
    await expectUsable()
  })

  it('can be taken over without end, also if each writer crashes before its purge', async () => {
    const { name, expectUsable } = await createFullLog(prepare)
    const first = await openWriter(nats.nc, name)
    for (const _ of range(1, 30)) {
      let hasClaimed = false
      const crashing = intercept(nats.nc, async (subject, send) => {
        if (hasClaimed && subject.includes('.PURGE.')) return jsonResponse({ error: { code: 400, description: 'no' } })
        const response = await send()
        if (subject.includes('.ctl') && response.data.length > 0) hasClaimed = !response.string().includes('"error"')
        return response
      })
      await openWriter(crashing, name, { logger })
    }
    await expectUsable()
    await expect(first.append('stale')).rejects.toMatchObject({ code: 'WAL_FAILED', fenced: true })
  })
})

it('opening and closing take no lasting room in a stream without a limit', async () => {
  const name = uniqueName()
  const follower = await openWriter(nats.nc, name).then(() => openFollower(nats.nc, name))
  for (const _ of range(1, 40)) await (await openWriter(nats.nc, name)).close()
  expect(await streamBytes(name)).toBeLessThan(15_000)
  await follower.waitForCommit(await (await openWriter(nats.nc, name)).append('new'))
})

describe('a full log whose snapshot of the producers is larger than the room for other records', () => {
  const idOf = (n: number) => `${n}`.padEnd(250)

  /** The first 500 entries share a message, so truncating them frees nothing. */
  async function createLog() {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name, { maxBytes: 800_000, maxInFlight: 1 })
    await wal.appendBatch(range(1, 500).map(() => ''))
    await Promise.all(range(0, 400).map(n => wal.append('', { producer: { id: idOf(n), sequence: 1 } })))
    await wal.deleteProducer(idOf(0))
    const paused = new Promise(resolve => wal.once('pause', resolve))
    while (wal.status === 'open') await Promise.race([wal.append('x'.repeat(8000)).catch(() => undefined), paused])
    await wal.close().catch(() => undefined)
    return name
  }

  async function restart(name: string, count: number): Promise<void> {
    for (const _ of range(1, count)) await (await openWriter(nats.nc, name, { maxInFlight: 1 })).close()
  }

  async function expectCanBeEmptied(name: string): Promise<void> {
    const wal = await openWriter(nats.nc, name, { maxInFlight: 1 })
    await wal.truncateBefore(wal.committedIndex + 1)
    expect(await streamBytes(name)).toBeLessThan(150_000)
    expect(await (await openFollower(nats.nc, name)).producers()).toHaveLength(400)
  }

  it('keeps the room for a truncation if max_bytes was lowered to leave room for only one snapshot', async () => {
    const name = await createLog()
    await (await streams()).update(`WAL_${name}`, { max_bytes: (await streamBytes(name)) + 150_000 })
    const before = await streamBytes(name)
    await restart(name, 10)
    expect(await streamBytes(name)).toBeLessThan(before + 30_000)
    await expectCanBeEmptied(name)
  })

  it('needs no second snapshot for a truncation after a claim has stored one', async () => {
    const name = await createLog()
    const before = await streamBytes(name)
    while ((await streamBytes(name)) < before + 100_000) await restart(name, 1)
    await (await streams()).update(`WAL_${name}`, { max_bytes: (await streamBytes(name)) + 20_000 })
    await expectCanBeEmptied(name)
  })

  it('survives any number of truncations that free nothing', async () => {
    const name = await createLog()
    const wal = await openWriter(nats.nc, name, { maxInFlight: 1 })
    for (const index of range(2, 400)) await wal.truncateBefore(index)
    await wal.close()
    await restart(name, 10)
    await expectCanBeEmptied(name)
  })
})

describe('a stream that an earlier release has filled with control records', () => {
  async function useUpHeadroom(name: string): Promise<void> {
    const session = await Session.create('test', nats.nc, name, {})
    const stream = new LogStream(session, (await session.streamInfo(`WAL_${name}`)).config, logger)
    const store = new StreamStore(stream, emptyState('text', 1), 1 << 19, logger)
    await store.reload(session.signal)
    const fill = async () => {
      for (;;) await store.publishControl({})
    }
    await walError(fill(), 'WAL_NO_SPACE').finally(() => session.close())
  }

  it('is purged and opened', async () => {
    // With a key, close() stores no snapshot, whatever room is left.
    const keyed = (wal: Wal<string>) => wal.append('', { key: 'k', producer: { id: 'p', sequence: 1 } })
    const { name, expectUsable } = await createFullLog(keyed)
    await useUpHeadroom(name)
    await openWriter(nats.nc, name)
    await expectUsable()
  })

  it('keeps an older record that has producers, names the remedy, and then frees the room', async () => {
    const { name, expectUsable } = await createFullLog(editProducers)
    await useUpHeadroom(name)
    expect((await walError(openWriter(nats.nc, name), 'WAL_NO_SPACE')).message).toContain(`stream edit WAL_${name}`)
    await (await streams()).update(`WAL_${name}`, { max_bytes: 400_000 })
    await openWriter(nats.nc, name)
    expect(await streamBytes(name)).toBeLessThan(270_000)
    await (await streams()).update(`WAL_${name}`, { max_bytes: 300_000 })
    await expectUsable()
  })
})
