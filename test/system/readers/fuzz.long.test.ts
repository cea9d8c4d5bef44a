// Random readers of a shared log beside appends, retention and truncations. The programs of ../fuzz need a whole Wal.
// A seed fixes the calls, but their timing depends on real I/O. Repeat a seed to see a failure again.
import { expect, onTestFinished, test } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { followWal, json, type ReadableWal, type Wal } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { Random } from '../../helpers/random.js'
import { type Appended, type History, planRead, Reading, type ReadPlan } from '../../helpers/readers/reading.js'
import { eventually, sharedFixture } from '../../helpers/shared/fixture.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { turns } from '../../helpers/waiting.js'

const SEEDS = Array.from({ length: IS_SOAK ? 300 : 12 }, (_, i) => i + 1)
const ROUNDS = 5
const READERS_PER_ROUND = 8
const KEYS = ['a', 'ab', 'b', 'quiet']

const timestampOf = (index: number) => 1_700_000_000_000 + index

/** Turns some plans into a consumer or a view, and marks the readers for which semantics.md names a later call. */
function vary(random: Random, { way, request }: ReadPlan, directory: string, isShared: boolean): ReadPlan {
  const { key: _key, to: _to, ...ofConsumer } = { ...request, live: true }
  const from = random.pick(request.from, 'end')
  const plain = { way, request, isCallDeferred: isShared && !request.live }
  const consumer = {
    way: { consumer: 'reader', directory },
    request: { ...ofConsumer, from },
    isCallDeferred: from === 'start',
  }
  const view: ReadPlan = { way: { viewIn: directory }, request: { ...ofConsumer, from: 'start' } }
  return random.pick(plain, plain, plain, plain, consumer, view)
}

test.runIf(CAN_SHARE).each(SEEDS)('each reader delivers every entry from its start, or fails (seed %d)', async seed => {
  const random = new Random(seed)
  const { directory, share } = sharedFixture()
  const maxEntries = random.pick(3, 8)
  const retention = random.maybe(0.6, { maxSegments: 1 + random.below(4), holdForConsumers: false })
  const options = { rotation: { maxEntries }, retention }
  const owning = deferred<Wal<unknown>>()
  const owner = await share({ ...options, onOwner: wal => owning.resolve(wal) })
  const owned = await owning.promise
  const client = await share(options)

  const entries: Appended[] = []
  const history: History<unknown> = {
    nextSerial: Infinity,
    entries: () => entries,
    serialOf: ({ index, data }) => (data === index ? index : undefined),
    keptIndex: () => Infinity,
  }
  const readings: Reading<unknown>[] = []
  onTestFinished(async () => {
    for (const reading of readings) reading.stop()
    await Promise.all(readings.map(({ ended }) => ended))
  })

  /** Never appends to `owned`, whose latest entries a client may take for new ones. */
  async function append(keys: (string | undefined)[]): Promise<void> {
    const writer = random.pick(owner, client)
    const appends = keys.map(async key => {
      const index = entries.length + 1
      const timestamp = timestampOf(index)
      entries.push({ serial: index, index, key, timestamp, mayBeErased: false, mayBeHidden: false })
      expect(await writer.append(index, { key, timestamp })).toBe(index)
    })
    await Promise.all(appends)
  }

  async function truncateBefore(index: number): Promise<void> {
    if (retention === undefined)
      for (const entry of entries.slice(0, index - 1)) entry.endAtTruncation ??= entries.length
    await owned.truncateBefore(index, { keepHeld: false })
  }

  /** No append may be in flight, so that the record says exactly where the log ends. */
  function startReader(log: ReadableWal<unknown>, roundEnded: Promise<void>): void {
    const { shared } = internalsOf(log)!
    const bounds = {
      get firstIndex() {
        return (shared?.follower ?? owned).firstIndex
      },
      get committedIndex() {
        return entries.length
      },
    }
    const timestamp = timestampOf(entries.length + 1 - random.below(maxEntries))
    const read = planRead(random, owned, { key: random.pick(...KEYS), timestamp })
    const plan = vary(random, read, `${directory}-reader-${readings.length}`, shared !== undefined)
    const pause = random.pick(0, 0, 1, 20)
    const pace = { ready: random.maybe(0.2, roundEnded), afterDelivery: () => turns(pause) }
    readings.push(new Reading(log, bounds, plan, history, pace))
  }

  for (let round = 0; round < ROUNDS; round++) {
    const ended = deferred<void>()
    for (let i = 0; i < READERS_PER_ROUND; i++) startReader(random.pick(owned, owner, client, client), ended.promise)
    try {
      await turns(random.pick(0, 1, 50))
      const length = 1 + random.below(maxEntries * random.pick(1, 1, 5))
      await append(Array.from({ length }, () => random.pick(undefined, 'a', 'ab', 'b')))
      if (random.chance(retention ? 0.3 : 0.8))
        await truncateBefore(Math.max(1, entries.length + 1 - random.below(length + maxEntries)))
    } finally {
      ended.resolve()
    }
  }
  await append(KEYS)

  await eventually(() =>
    expect(readings.filter(reading => reading.isBehind && !reading.fault()).map(String)).toEqual([]),
  )
  expect(readings.flatMap(reading => reading.fault() ?? [])).toEqual([])
  expect(readings.flatMap(({ error }) => error ?? []).filter(({ code }) => code !== 'WAL_TRUNCATED')).toEqual([])
})

test.runIf(CAN_SHARE).each(SEEDS)('no read with an end delivers a reused index (seed %d)', async seed => {
  const random = new Random(seed)
  const { directory, share } = sharedFixture()
  const options = { rotation: { maxEntries: random.pick(3, 100) } }
  const owning = deferred<Wal<unknown>>()
  const owner = await share({ ...options, onOwner: wal => owning.resolve(wal) })
  const owned = await owning.promise
  const client = await share(options)
  await using follower = await followWal(directory, { encoding: json() })

  let entries: Appended[] = []
  /** The index of each entry that was ever appended, by its serial, which is also its payload. */
  const indexes: number[] = []
  const cuts: number[] = []
  const readings: Reading<unknown>[] = []
  onTestFinished(async () => {
    for (const reading of readings) reading.stop()
    await Promise.all(readings.map(({ ended }) => ended))
  })

  async function appendBatch(): Promise<void> {
    const batch = Array.from({ length: 1 + random.below(12) }, () => {
      const [serial, index, key] = [indexes.length, entries.length + 1, random.pick(undefined, 'a', 'ab', 'b')]
      const timestamp = timestampOf(index)
      indexes.push(index)
      entries.push({ serial, index, key, timestamp, mayBeErased: false, mayBeHidden: false })
      return { data: serial, key, timestamp }
    })
    await owner.appendEntries(batch)
  }

  function startReader(log: ReadableWal<unknown>, replaced: Promise<void>): void {
    const cutsBefore = cuts.length
    const history: History<unknown> = {
      nextSerial: indexes.length,
      entries: () => entries,
      serialOf: ({ index, data }) => (indexes[data as number] === index ? (data as number) : undefined),
      keptIndex: () => Math.min(...cuts.slice(cutsBefore)),
    }
    const timestamp = timestampOf(random.below(entries.length))
    const { way, request } = planRead(random, owned, { key: random.pick(...KEYS), timestamp })
    if (request.live) request.to ??= entries.length
    const pause = random.pick(0, 1, 20)
    const stall = random.maybe(0.5, replaced)
    const pace = { ready: random.maybe(0.4, replaced), afterDelivery: () => stall ?? turns(pause) }
    readings.push(new Reading(log, owned, { way, request }, history, pace))
  }

  await appendBatch()
  for (let round = 0; round < ROUNDS; round++) {
    await follower.catchUp()
    const replaced = deferred<void>()
    for (let i = 0; i < READERS_PER_ROUND; i++)
      startReader(random.pick(owned, follower, owner, client), replaced.promise)
    try {
      // The reads of a shared log open only when its owner has answered.
      await Promise.all([owner.version('a'), client.version('a')])
      await turns(random.pick(1, 1, 50))
      const keptIndex = random.below(entries.length)
      cuts.push(keptIndex)
      await owned.truncateAfter(keptIndex)
      entries = entries.slice(0, keptIndex)
      await appendBatch()
      if (random.chance(0.7)) await Promise.all([follower.catchUp(), client.version('a')])
    } finally {
      replaced.resolve()
    }
  }

  await eventually(() =>
    expect(readings.filter(reading => reading.isBehind && !reading.fault()).map(String)).toEqual([]),
  )
  expect(readings.flatMap(reading => reading.fault() ?? [])).toEqual([])
  expect(readings.flatMap(({ error }) => error ?? []).filter(({ code }) => code !== 'WAL_TRUNCATED')).toEqual([])
})
