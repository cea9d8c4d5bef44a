import { jetstreamManager } from '@nats-io/jetstream'
import { firstValueFrom } from 'rxjs'
import { expect, it } from 'vitest'
import { text } from '../../../src/codec/encodings/encoding.js'
import type { Wal, WalFollower } from '../../../src/common/types/log.js'
import { copyWal } from '../../../src/extensions/admin/copy.js'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { snapshotStore } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { eventually, openFollower, openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { range } from '../../helpers/log-fixture.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

const nats = oneServer()
const idOf = (n: number) => `/srv/imports/customer-${n}/orders.ndjson`
const addProducers = (wal: Wal<string>, count: number) =>
  Promise.all(range(1, count).map(n => wal.append('row', { producer: { id: idOf(n), sequence: n } })))
const streamBytes = async (name: string) =>
  (await (await jetstreamManager(nats.nc)).streams.info(`WAL_${name}`)).state.bytes

it('1,000 idle producers neither evict entries nor are written with every truncation', async () => {
  const name = uniqueName()
  const connection = await nats.server.connect()
  const wal = await openWriter(connection, name, { retention: { maxBytes: 200_000 } })
  await addProducers(wal, 1000)
  for (const _ of range(1, 200)) await wal.append('x'.repeat(1000))
  await eventually(() => wal.firstIndex > 1000)
  await wal.truncateBefore(1041)
  const { outBytes } = connection.stats()
  for (const index of range(1042, 1061)) await wal.truncateBefore(index)
  expect(connection.stats().outBytes - outBytes).toBeLessThan(40_000)
  // 140 entries of about 1,220 bytes each. A snapshot of the producers would add far more than the rest.
  expect([wal.firstIndex, wal.stats().usedBytes < 174_000]).toEqual([1061, true])
  expect(await (await openWriter(nats.nc, name)).producers()).toHaveLength(1000)
})

it('purges superseded control records although no entry is removed', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  await addProducers(wal, 300)
  const bytes = await streamBytes(name)
  for (const n of range(1, 290)) await wal.deleteProducer(idOf(n))
  expect((await streamBytes(name)) - bytes).toBeLessThan(25_000)
  const reopened = await openWriter(nats.nc, name)
  expect([reopened.firstIndex, (await reopened.producers()).length]).toEqual([1, 10])
})

it('writers and followers agree on the producers through deletions, truncations and takeovers', async () => {
  const name = uniqueName()
  let wal = await openWriter(nats.nc, name)
  const follower = await openFollower(nats.nc, name)
  const model = new Map<string, bigint>()
  const read = async (log: WalFollower<string>) => new Map((await log.producers()).map(p => [p.id, p.sequence]))
  for (let step = 1, seed = 1; step <= 400; step++) {
    seed = (seed * 48_271) % 0x7fffffff
    const id = `p${(seed >> 8) % 6}`
    const choice = seed % 20
    if (choice < 9) await wal.append('a', { producer: { id, sequence: step } }).then(() => model.set(id, BigInt(step)))
    else if (choice < 14) await wal.deleteProducer(id).then(() => model.delete(id))
    else if (choice < 16) await wal.truncateBefore(Math.min(wal.firstIndex + (seed % 9), wal.lastIndex + 1))
    else if (choice < 17) wal = await openWriter(nats.nc, name)
    else await expect.poll(() => read(follower), { timeout: 20_000, interval: 5 }).toEqual(model)
    expect(await read(wal)).toEqual(model)
  }
})

it('copies the producers as of the last entry, and refuses an earlier end instead of guessing', async () => {
  const wal = await openWriter(nats.nc, uniqueName())
  await addProducers(wal, 3)
  await wal.append('plain')
  await wal.truncateBefore(2)
  await using copy = await openMemoryWal({ encoding: text() })
  await walError(copyWal(wal, copy, { to: 2 }), 'WAL_UNSUPPORTED')
  expect(copy.lastIndex).toBe(0)
  await copyWal(wal, copy, { to: 3 })
  expect(await copy.producers()).toEqual(await wal.producers())
})

it('names the startIndex that a copy into an empty log needs', async () => {
  await using source = await openMemoryWal({ encoding: text(), startIndex: 42 })
  await source.append('a')
  const name = uniqueName()
  const { message } = await walError(copyWal(source, await openWriter(nats.nc, name)), 'WAL_UNSUPPORTED')
  expect(message).toContain('startIndex: 42')
  await copyWal(source, await openWriter(nats.nc, name, { startIndex: 42 }))
  expect((await (await openWriter(nats.nc, name, { startIndex: 7 })).get(42)).data).toBe('a')
})

it('builds no view from a log with a startIndex, which may be the copy of a trimmed log', async () => {
  const name = uniqueName()
  const directory = tempDirectory('views')
  const store = (revision: number) => snapshotStore<number>(`${directory}/count`, { revision })
  async function count(revision: number): Promise<number> {
    const follower = await openFollower(nats.nc, name)
    const options = { initial: () => 0, evolve: (n: number) => n + 1, revision, directory }
    return firstValueFrom(scanLog(follower, 'count', options))
  }
  const wal = await openWriter(nats.nc, name, { startIndex: 42 })
  await wal.append('a')

  await walError(count(1), 'WAL_INDEX_OUT_OF_RANGE')
  await store(1).save(wal, 41, 41)
  await walError(count(2), 'WAL_TRUNCATED')
  expect(await count(1)).toBe(42)
})
