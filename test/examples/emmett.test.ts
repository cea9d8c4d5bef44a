import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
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
import { openEventStore, type WalrusEventStore } from '../../examples/emmett-store.js'
import { assertBuildIsFresh } from '../helpers/project.js'

// emmett's specifications are not in its package. What they ask of a store, emmett's own store in memory answers: the two are given the
// same calls, and have to agree in all but the ids that they make.

type Store = EventStore<ReadEventMetadataWithGlobalPosition>
type Booked = Event<'Booked', { cents: bigint; at: Date }, { by: string }>

let directory: string
let ours: WalrusEventStore
let theirs: Store
beforeAll(assertBuildIsFresh)
beforeEach(async () => {
  directory = mkdtempSync(join(tmpdir(), 'walrus-emmett-'))
  ours = await openEventStore(join(directory, 'log'))
  theirs = getInMemoryEventStore()
})
afterEach(async () => {
  await ours.close()
  rmSync(directory, { recursive: true, force: true })
})

const booked = (n: number): Booked => ({
  type: 'Booked',
  data: { cents: BigInt(n), at: new Date(1000 * n) },
  metadata: { by: `teller ${n % 3}` },
})

/** What a call came to, without what each store makes up by itself. */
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

async function expectAgreement(call: (store: Store) => Promise<unknown>): Promise<unknown> {
  const expected = await outcome(() => call(theirs))
  expect(await outcome(() => call(ours))).toEqual(expected)
  return expected
}

const sum = {
  evolve: (cents: bigint, { data }: Booked) => cents + data.cents,
  initialState: () => 0n,
}

it('appends with every kind of expected version, as the store in memory does, also after it was opened again', async () => {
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
    const result = await expectAgreement(store => store.appendToStream(`stream ${(n * 7) % 11}`, events, options))
    if (typeof result === 'string') conflicts++
    if (n % 40 !== 39) continue
    await ours.close()
    ours = await openEventStore(join(directory, 'log'))
  }
  expect(conflicts).toBeGreaterThan(20)
  expect(conflicts).toBeLessThan(100)
  for (let n = 0; n < 12; n++) {
    await expectAgreement(store => store.readStream(`stream ${n}`))
    await expectAgreement(store => store.streamExists(`stream ${n}`))
  }
})

it('reads parts of a stream, and refuses another version than the expected', async () => {
  await expectAgreement(store => store.appendToStream('a', [1, 2, 3, 4, 5].map(booked)))
  const [none, one, two, four, nine] = [0n, 1n, 2n, 4n, 9n]
  for (const range of [
    ...[{}, { from: one }, { from: four }, { from: nine }, { to: none }, { to: two }, { to: nine }],
    ...[{ from: one, to: four }, { from: two, maxCount: two }, { maxCount: one }, { maxCount: nine }],
    ...[{ expectedStreamVersion: 5n }, { expectedStreamVersion: 4n }],
  ])
    await expectAgreement(store => store.readStream('a', range))
  await expectAgreement(store => store.readStream('nobody'))
})

it('gives the state and the version that a stream had at an earlier event', async () => {
  for (const n of [1, 2, 3]) await expectAgreement(store => store.appendToStream('a', [booked(n)]))
  for (const to of [undefined, 0n, 1n, 2n, 3n])
    await expectAgreement(store =>
      store.aggregateStream<bigint, Booked>('a', { ...sum, read: to === undefined ? {} : { to } }),
    )
  await expectAgreement(store => store.aggregateStream<bigint, Booked>('nobody', sum))
})

it('casts events up and down as the options of a call say', async () => {
  type Old = Event<'Booked', { euros: number }>
  type New = Event<'Booked', { cents: number }>
  const downcast = ({ type, data }: New): Old => ({ type, data: { euros: data.cents / 100 } })
  const upcast = ({ type, data }: Old): New => ({ type, data: { cents: data.euros * 100 } })
  const event: New = { type: 'Booked', data: { cents: 500 } }
  await expectAgreement(store => store.appendToStream<New, Old>('a', [event], { schema: { versioning: { downcast } } }))
  await expectAgreement(store => store.readStream('a'))
  await expectAgreement(store => store.readStream<New, Old>('a', { schema: { versioning: { upcast } } }))
})

it('lets many command handlers decide on one stream at the same time, each on its newest state', async () => {
  const handle = CommandHandler<bigint, Booked>({
    ...sum,
    retry: { onVersionConflict: { retries: 100, minTimeout: 1 } },
  })
  const most = 10n
  await Promise.all(Array.from({ length: 20 }, () => handle(ours, 'a', cents => (cents < most ? [booked(1)] : []))))
  const { state, currentStreamVersion } = await ours.aggregateStream<bigint, Booked>('a', sum)
  expect([state, currentStreamVersion]).toEqual([most, most])
})
