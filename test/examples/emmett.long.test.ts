import { rmSync } from 'node:fs'
import { join } from 'node:path'
import {
  CommandHandler,
  type Event,
  type EventStore,
  getInMemoryEventStore,
  isExpectedVersionConflictError,
  type ReadEventMetadataWithGlobalPosition,
} from '@event-driven-io/emmett'
import { afterEach, beforeAll, beforeEach, expect, it } from 'vitest'
import { openEventStore, type WalrusEventStore } from '../../examples/integrations/emmett-store.js'
import { assertBuildIsFresh } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

// Emmett does not publish its store test suite, so most of these tests compare the adapter with its in-memory store.

type Store = EventStore<ReadEventMetadataWithGlobalPosition>
type Booked = Event<'Booked', { cents: bigint; at: Date }, { by: string }>

let directory: string
let adapter: WalrusEventStore
let reference: Store
beforeAll(assertBuildIsFresh)
beforeEach(async () => {
  directory = tempDirectory('emmett')
  adapter = await openEventStore(join(directory, 'log'))
  reference = getInMemoryEventStore()
})
afterEach(async () => {
  await adapter.close()
  rmSync(directory, { recursive: true, force: true })
})

const booked = (n: number): Booked => ({
  type: 'Booked',
  data: { cents: BigInt(n), at: new Date(1000 * n) },
  metadata: { by: `teller ${n % 3}` },
})

/** Returns the result without generated message ids, or the message of a version conflict. */
async function outcome(call: () => Promise<unknown>): Promise<unknown> {
  try {
    return withoutIds(await call())
  } catch (error) {
    if (isExpectedVersionConflictError(error)) return `conflict: ${(error as Error).message}`
    throw error
  }
}

function withoutIds(result: unknown): unknown {
  if (!Array.isArray((result as { events?: unknown }).events)) return result
  const { events, ...rest } = result as { events: { metadata: object }[] }
  return { ...rest, events: events.map(event => ({ ...event, metadata: { ...event.metadata, messageId: '' } })) }
}

async function expectSameResult(call: (store: Store) => Promise<unknown>): Promise<unknown> {
  const expected = await outcome(() => call(reference))
  expect(await outcome(() => call(adapter))).toEqual(expected)
  return expected
}

const sum = {
  evolve: (cents: bigint, { data }: Booked) => cents + data.cents,
  initialState: () => 0n,
}

it('checks every kind of expected version, also after reopening', async () => {
  const versions = [
    undefined,
    0n,
    1n,
    2n,
    5n,
    'STREAM_EXISTS',
    'STREAM_DOES_NOT_EXIST',
    'NO_CONCURRENCY_CHECK',
  ] as const
  let conflicts = 0
  for (let n = 0; n < 120; n++) {
    const events = Array.from({ length: 1 + (n % 3) }, (_, i) => booked(n + i))
    const expectedStreamVersion = versions[(n * 5) % versions.length]
    const options = expectedStreamVersion === undefined ? {} : { expectedStreamVersion }
    const result = await expectSameResult(store => store.appendToStream(`stream ${(n * 7) % 11}`, events, options))
    if (typeof result === 'string') conflicts++
    if (n % 40 !== 39) continue
    await adapter.close()
    adapter = await openEventStore(join(directory, 'log'))
  }
  expect(conflicts).toBeGreaterThan(20)
  expect(conflicts).toBeLessThan(100)
  for (let n = 0; n < 12; n++) {
    await expectSameResult(store => store.readStream(`stream ${n}`))
    await expectSameResult(store => store.streamExists(`stream ${n}`))
  }
})

it('reads version ranges and checks the expected version of a read', async () => {
  await expectSameResult(store => store.appendToStream('a', [1, 2, 3, 4, 5].map(booked)))
  for (const range of [
    ...[{}, { from: 1n }, { from: 4n }, { from: 9n }, { to: 0n }, { to: 2n }, { to: 9n }],
    ...[{ from: 1n, to: 4n }, { from: 2n, maxCount: 2n }, { maxCount: 1n }, { maxCount: 9n }],
    ...[{ expectedStreamVersion: 5n }, { expectedStreamVersion: 4n }],
  ])
    await expectSameResult(store => store.readStream('a', range))
  await expectSameResult(store => store.readStream('missing'))
})

it('aggregates a stream up to an earlier version', async () => {
  for (const n of [1, 2, 3]) await expectSameResult(store => store.appendToStream('a', [booked(n)]))
  for (const to of [undefined, 0n, 1n, 2n, 3n])
    await expectSameResult(store =>
      store.aggregateStream<bigint, Booked>('a', { ...sum, read: to === undefined ? {} : { to } }),
    )
  await expectSameResult(store => store.aggregateStream<bigint, Booked>('missing', sum))
})

it('applies the upcast and downcast options', async () => {
  type Old = Event<'Booked', { euros: number }>
  type New = Event<'Booked', { cents: number }>
  const downcast = ({ type, data }: New): Old => ({ type, data: { euros: data.cents / 100 } })
  const upcast = ({ type, data }: Old): New => ({ type, data: { cents: data.euros * 100 } })
  const event: New = { type: 'Booked', data: { cents: 500 } }
  await expectSameResult(store =>
    store.appendToStream<New, Old>('a', [event], { schema: { versioning: { downcast } } }),
  )
  await expectSameResult(store => store.readStream('a'))
  await expectSameResult(store => store.readStream<New, Old>('a', { schema: { versioning: { upcast } } }))
})

it('keeps an invariant with concurrent command handlers on one stream', async () => {
  const handle = CommandHandler<bigint, Booked>({
    ...sum,
    retry: { onVersionConflict: { retries: 100, minTimeout: 1 } },
  })
  const limit = 10n
  await Promise.all(Array.from({ length: 20 }, () => handle(adapter, 'a', cents => (cents < limit ? [booked(1)] : []))))
  const { state, currentStreamVersion } = await adapter.aggregateStream<bigint, Booked>('a', sum)
  expect([state, currentStreamVersion]).toEqual([limit, limit])
})

it('keeps stream versions and rejects a stale writer after old entries are removed', async () => {
  for (const n of [1, 2, 3]) await adapter.appendToStream('a', [booked(n)])
  await adapter.wal.truncateBefore(3)
  await adapter.close()
  adapter = await openEventStore(join(directory, 'log'))

  const stale = adapter.appendToStream('a', [booked(4)], { expectedStreamVersion: 1n })
  await expect(stale).rejects.toSatisfy(isExpectedVersionConflictError)
  await expect(adapter.readStream('a')).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  const { events } = await adapter.readStream('a', { from: 2n })
  expect(events.map(event => event.metadata.streamPosition)).toEqual([3n])
})

it('returns a distinct version for each concurrent unconditional append', async () => {
  expect(await Promise.all([1, 2].map(n => adapter.appendToStream('a', [booked(n)])))).toEqual([
    { nextExpectedStreamVersion: 1n, createdNewStream: true },
    { nextExpectedStreamVersion: 2n, createdNewStream: false },
  ])
})

it('loads a deleted stream as empty, and accepts the next command on it', async () => {
  const counter = { evolve: (count: number) => count + 1, initialState: () => 0 }
  await adapter.appendToStream('s', [booked(1), booked(2)])
  await adapter.wal.deleteKey('s', { type: 'Erased', data: {} })
  const loaded = await adapter.aggregateStream('s', counter)
  expect(loaded).toEqual({ state: 0, currentStreamVersion: 3n, streamExists: true })
  await CommandHandler<number, Booked>(counter)(adapter, 's', () => booked(3))
  expect(await adapter.aggregateStream('s', counter)).toEqual({
    state: 1,
    currentStreamVersion: 4n,
    streamExists: true,
  })
})
