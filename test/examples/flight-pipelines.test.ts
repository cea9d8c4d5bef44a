// The steps of examples/stream-processing, with restarts, erasure, invalid input, and more results than fit a batch.
import { once } from 'node:events'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { json, openWal } from 'walrus-wal'
import { openStateStore } from 'walrus-wal/state-store'
import {
  alertOnDelays,
  delayPerDay,
  drain,
  dropDuplicates,
  emitClosedDays,
  emitWaiting,
  type Flight,
  joinFlight,
  joinWeather,
  noteActivity,
  reportSilence,
} from '../../examples/stream-processing/flight-pipelines.js'
import { countSessions, emitClosedSessions } from '../../examples/stream-processing/flight-sessions.js'
import { DAY, daysOf, HOUR, joinOf, sessionsOf, sorted } from './flight-models.js'
import { workingDirectory } from './harness.js'

// biome-ignore lint/suspicious/noExplicitAny: one fixture serves every step, and stores invalid input.
type Any = any

const flight = (hour: number, rest?: Partial<Flight>) => ({
  id: `${hour}`,
  origin: 'SEA',
  scheduled: hour * HOUR,
  delay: 1,
  ...rest,
})
const hourly = (from: number, to: number) => Array.from({ length: to - from }, (_, n) => flight(from + n))

/** Holds a portion of any recipe, but not the results of `MANY` airports. */
const SMALL_BATCHES = { maxEntryBytes: 2 ** 17, maxBatchBytes: 2 ** 17 }
const MANY = 6000
const airport = (n: number) => n.toString(36).padStart(4, '0')
/** One flight of each airport, in no order, within the hour. */
const everywhere = (hour: number) =>
  Array.from({ length: MANY }, (_, n) =>
    flight(hour, { id: `${hour}-${n}`, origin: airport((n * 7) % MANY), scheduled: hour * HOUR + ((n * 7919) % HOUR) }),
  )

async function setup() {
  const directory = workingDirectory()
  async function open(name: string) {
    const wal = await openWal(join(directory, name), { encoding: json<Any>(), ...(name === 'output' && SMALL_BATCHES) })
    onTestFinished(() => wal.close())
    return wal
  }
  const [flights, changelog, output] = await Promise.all([open('flights'), open('state'), open('output')])
  const openStore = () => openStateStore<Any>(changelog, { output })
  const results = async () => (await output.replay().toArray()).map(({ data }) => data)

  /** Opens the store, processes the backlog and closes it. Returns all results so far. */
  async function run(step: (entry: Any, tx: Any) => void, input = flights) {
    await using store = await openStore()
    const running = store.process(input, step.name, step, { onDelete() {}, wholeBatches: false })
    await Promise.race([running, input.waitForProcessed(step.name, input.lastIndex)])
    return await results()
  }
  /** Does what the timer does. Returns all results so far, sorted. */
  async function finish(portion: (tx: Any) => boolean) {
    await using store = await openStore()
    await drain(store, portion)
    return sorted(await results())
  }
  const dailyDelays = async () => (await run(delayPerDay)).map(({ delay }) => delay)
  return { open, flights, output, openStore, results, run, finish, dailyDelays }
}

describe.each(
  [alertOnDelays, delayPerDay, countSessions, dropDuplicates, noteActivity, joinFlight, joinWeather].map(step => ({
    name: step.name,
    step,
  })),
)('$name', ({ step }) => {
  it.each([undefined, '1970-01-01T05:00:00Z', '5', -1, 0.5])(
    'skips a deletion, and stops at the time %j',
    async time => {
      const { flights, run } = await setup()
      const valid = { ...flight(1), time: 0, celsius: 5 }
      await flights.append(valid, { key: 'customer-3' })
      await flights.deleteKey('customer-3', { type: 'Erased' })
      const index = await flights.append({ ...valid, scheduled: time, time })
      await expect(run(step)).rejects.toMatchObject({ index, message: expect.stringContaining('Invalid time') })
    },
  )
})

describe('event-time windows', () => {
  it('keeps the open days when a customer is erased, and counts a key that is created again', async () => {
    const { flights, dailyDelays } = await setup()
    await flights.appendBatch(hourly(0, 40), { key: 'customer-3' })
    await flights.deleteKey('customer-3', { type: 'Erased' })
    await flights.appendBatch(hourly(40, 100), { key: 'customer-3' })
    expect(await dailyDelays()).toEqual([24, 24, 24, 24])
  })

  it('keeps its state and position when results are erased and trimmed', async () => {
    const { flights, output, dailyDelays } = await setup()
    await flights.appendBatch(hourly(0, 40))
    expect(await dailyDelays()).toEqual([24])
    const deletion = await output.deleteKey('SEA', { delay: 0 })
    await output.compact()
    await flights.appendBatch(hourly(40, 60))
    expect(await dailyDelays()).toEqual([0, 24])

    await output.truncateBefore(deletion + 2)
    await flights.appendBatch(hourly(60, 100))
    expect(await dailyDelays()).toEqual([24, 24])
  })

  it('counts late flights across a restart, and stops at a time in the future', async () => {
    const { flights, dailyDelays, openStore } = await setup()
    await flights.appendBatch([1, 25, 2, 26, 3].map(hour => flight(hour, { delay: hour })))
    await dailyDelays()
    await flights.appendBatch([flight(4), flight(50)])
    expect(await dailyDelays()).toEqual([1 + 2, 25 + 26])

    await flights.append(flight(0, { scheduled: Date.now() * 1000 }))
    await expect(dailyDelays()).rejects.toThrow('in the future')
    await using store = await openStore()
    expect(store.get('late')).toBe(2)
  })

  it('stops at a time that would close the current day early', async () => {
    const { flights, dailyDelays } = await setup()
    await flights.append(flight(6), { timestamp: 5 * HOUR })
    const index = await flights.append(flight(26), { timestamp: 5 * HOUR })
    await expect(dailyDelays()).rejects.toMatchObject({ index, message: expect.stringContaining('in the future') })
  })

  it.each([{ origin: '' }, { origin: 'X'.repeat(70_000) }, { id: '' }])(
    'stops at an unusable origin or id before it reaches the state (%#)',
    async invalid => {
      const { flights, dailyDelays } = await setup()
      const index = await flights.append(flight(1, invalid))
      await flights.append(flight(30))
      await expect(dailyDelays()).rejects.toMatchObject({ index })
    },
  )
})

it('can be read, stopped and started again while results commit', async () => {
  const { flights, output, openStore, run } = await setup()
  const all = hourly(0, 2000)
  await Promise.all(all.map(data => flights.append(data)))
  const store = await openStore()
  const running = store.process(flights, 'dropDuplicates', dropDuplicates, { chunkMaxBytes: 4096 })
  await once(output, 'commit')
  expect(store.keys('seen/').length).toBeLessThanOrEqual(output.committedIndex)
  await Promise.all([store.close(), running])

  expect(output.lastIndex).toBeLessThan(all.length)
  expect(await run(dropDuplicates)).toEqual(all)
})

it('drops a duplicate across restarts, and forgets its id after a day', async () => {
  const { flights, run, results } = await setup()
  for (const [hour, id] of Object.entries({ 1: 'a', 24: 'b', 25: 'a', 26: 'c', 27: 'd', 28: 'a', 29: 'b' })) {
    await flights.append(flight(0, { id }), { timestamp: Number(hour) * HOUR })
    await run(dropDuplicates)
  }
  expect((await results()).map(({ id }) => id)).toEqual(['a', 'b', 'c', 'd', 'a'])
})

it('reports a silence once, and none for an airport whose flight is in the backlog', async () => {
  const { flights, openStore, results } = await setup()
  const since = Date.now() - 2 * HOUR
  await flights.appendBatch([flight(0), flight(0, { origin: 'SFO' })], { timestamp: since })
  {
    await using store = await openStore()
    await Promise.race([store.process(flights, 'activity', noteActivity), flights.waitForProcessed('activity', 2)])
  }

  await flights.append(flight(1))
  await using store = await openStore()
  void store.process(flights, 'activity', noteActivity)
  await Promise.all([reportSilence(store, flights), reportSilence(store, flights)])
  expect(await results()).toEqual([{ origin: 'SFO', since }])
})

it('joins the first report of an hour with the flights before and after it', async () => {
  const { open, flights, run } = await setup()
  const weather = await open('weather')
  await flights.appendBatch([flight(1), flight(10)])
  expect(await run(joinFlight)).toEqual([])
  await weather.appendBatch([0, 9].map(celsius => ({ time: HOUR + celsius, celsius })))
  await run(joinWeather, weather)
  await flights.append(flight(1.5))
  expect(await run(joinFlight)).toEqual(['1', '1.5'].map(id => ({ id, celsius: 0 })))
})

it('neither forgets ids nor keeps them all after one timestamp in the future', async () => {
  const { flights, run, openStore } = await setup()
  const at = (hour: number, id: string) => ({ data: flight(0, { id }), timestamp: hour * HOUR })
  const month = Array.from({ length: 720 }, (_, n) => at(50 + n, `hourly-${n}`))
  await flights.appendEntries([at(48, 'twice'), at(9000, 'wrong'), at(48, 'next'), at(49, 'twice'), ...month])
  expect((await run(dropDuplicates)).filter(({ id }) => id === 'twice')).toHaveLength(1)
  await using store = await openStore()
  expect(store.keys('seen/')).toHaveLength(27)
  expect(store.keys('since/')).toHaveLength(27)
})

it('joins two sessions with a flight that arrives after both', async () => {
  const { flights, run } = await setup()
  await flights.appendBatch([12, 10, 11, 13.5, 20].map(hour => flight(hour)))
  expect(await run(countSessions)).toEqual([
    { origin: 'SEA', start: 10 * HOUR, end: 12 * HOUR, flights: 3 },
    { origin: 'SEA', start: 13.5 * HOUR, end: 13.5 * HOUR, flights: 1 },
  ])
})

describe('with more results than fit one batch', () => {
  it.each([
    { step: delayPerDay, portion: emitClosedDays, model: daysOf },
    { step: countSessions, portion: emitClosedSessions, model: sessionsOf },
  ])('$step.name closes every window, in later steps or from the timer', async ({ step, portion, model }) => {
    const { flights, run, finish } = await setup()
    const all = [...everywhere(23), ...everywhere(22), ...everywhere(30), ...everywhere(5), flight(60)]
    await flights.appendBatch(all)
    expect((await run(step)).length).toBeLessThan(2 * MANY)
    expect(model(all)).toHaveLength(2 * MANY)
    expect(await finish(portion)).toEqual(sorted(model(all)))
  })

  it('joins every flight that has waited for its hour', async () => {
    const { open, flights, run, finish } = await setup()
    const weather = await open('weather')
    const all = [...everywhere(2), ...everywhere(1), flight(3), flight(4)]
    const reports = [2, 3, 1].map(hour => ({ time: hour * HOUR, celsius: hour }))
    await flights.appendBatch(all)
    await run(joinFlight)
    await weather.appendBatch(reports)
    await run(joinWeather, weather)
    expect(await finish(emitWaiting)).toEqual(sorted(joinOf(all, reports)))
  })

  it('reports every airport of a mass outage, and keeps only the one that is heard', async () => {
    const { flights, openStore, results } = await setup()
    const since = Date.now() - 2 * HOUR
    await flights.appendBatch(everywhere(0), { timestamp: since - HOUR })
    await flights.appendBatch([...everywhere(1), flight(1)], { timestamp: since })
    await flights.append(flight(2))
    await using store = await openStore()
    void store.process(flights, 'activity', noteActivity)
    await reportSilence(store, flights)
    expect(sorted(await results())).toEqual(sorted(everywhere(1).map(({ origin }) => ({ origin, since }))))
    expect(store.keys()).toHaveLength(2)
  })

  it('drops the duplicates of a day, and forgets that day in later steps', async () => {
    const { flights, run, openStore } = await setup()
    await flights.appendBatch([...everywhere(0), ...everywhere(0).reverse()], { timestamp: DAY })
    await flights.appendBatch(everywhere(1), { timestamp: 3 * DAY })
    expect(await run(dropDuplicates)).toEqual([...everywhere(0), ...everywhere(1)])
    await using store = await openStore()
    expect(store.keys('seen/')).toHaveLength(MANY)
  })
})
