import { once } from 'node:events'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { snapshotStore } from '../../../src/index.js'
import { openFollower, openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { fill } from '../../helpers/log-fixture.js'
import { walError } from '../../helpers/waiting.js'

const nats = oneServer()

it('saves snapshots from a writer and a follower with the default durability', async () => {
  const name = uniqueName()
  const store = snapshotStore<string>(join(nats.server.directory, name))
  const wal = await openWriter(nats.nc, name)
  await fill(wal, 2)
  await store.save(wal, 1, 'writer')
  await store.save(await openFollower(nats.nc, name), 2, 'follower')
  expect(await store.load(wal)).toMatchObject({ index: 2, state: 'follower' })
})

it('keeps a snapshot and reports the gap if the head is truncated past its epoch', async () => {
  const name = uniqueName()
  const store = snapshotStore<string>(join(nats.server.directory, name))
  const first = await openWriter(nats.nc, name, { durability: 'disk' })
  await fill(first, 2)
  await store.save(first, 2, 'state')
  const wal = await openWriter(nats.nc, name)
  await fill(wal, 3)
  await wal.truncateBefore(5)
  expect(await store.prune(wal)).toEqual({ deleted: [], retainFrom: 3 })
  expect(await walError(store.load(wal), 'WAL_TRUNCATED')).toMatchObject({ lost: 'before' })
})

it.each([0, 1])('pauses a bounded log for a store that has saved %i entries, until it saves', async saved => {
  const wal = await openWriter(nats.nc, uniqueName(), { retention: { maxBytes: 10_000 } })
  const store = snapshotStore<string>(`${wal.directory}/snapshots/engine`)
  await wal.append('first')
  expect(await store.load(wal)).toBeUndefined()
  if (saved > 0) await store.save(wal, saved, 'state')
  const paused = once(wal, 'pause')
  await wal
    .appendBatch(Array(20).fill('x'.repeat(1000)))
    .then(() => wal.append('last'))
    .catch(() => {})
  expect(await paused).toMatchObject([{ error: { heldBy: ["snapshot store 'snapshots/engine'"] } }])
  expect(wal.consumers()).toMatchObject([{ name: 'snapshots/engine', checkpointIndex: saved }])

  await Promise.all([once(wal, 'resume'), store.save(wal, wal.committedIndex, 'state')])
  expect(await store.load(wal)).toBeDefined()
})
