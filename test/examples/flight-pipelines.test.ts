// The steps of docs/guides/stream-processing.md, with restarts, erasure and invalid input.
import { once } from 'node:events'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { json, openStateStore, openWal } from 'walrus-wal'
import {
  alertOnDelays,
  convertToSeconds,
  delayPerDay,
  dropDuplicates,
  type Flight,
  joinFlight,
  joinWeather,
  noteActivity,
  reportSilence,
} from '../../examples/stream-processing/flight-pipelines.js'
import { workingDirectory } from './harness.js'

// biome-ignore lint/suspicious/noExplicitAny: one fixture serves every step, and stores invalid input.
type Any = any

const HOUR = 3_600_000
const flight = (hour: number, rest?: Partial<Flight>) => ({
  id: `${hour}`,
  origin: 'SEA',
  scheduled: hour * HOUR,
  delay: 1,
  ...rest,
})
const hourly = (from: number, to: number) => Array.from({ length: to - from }, (_, n) => flight(from + n))

async function setup() {
  const directory = workingDirectory()
  async function open(name: string) {
    const wal = await openWal(join(directory, name), { encoding: json<Any>() })
    onTestFinished(() => wal.close())
    return wal
  }
  const [flights, changelog, output] = await Promise.all([open('flights'), open('state'), open('output')])
  const openStore = () => openStateStore<Any>(changelog, { output })
  const results = async () => (await output.replay().toArray()).map(({ data }) => data)

  /** Opens the store, processes the backlog and closes it. Returns all results so far. */
  async function run(step: (entry: Any, tx: Any) => void, input = flights) {
    await using store = await openStore()
    await Promise.race([store.process(input, step.name, step), input.waitForProcessed(step.name, input.lastIndex)])
    return await results()
  }
  const dailyDelays = async () => (await run(delayPerDay)).map(({ delay }) => delay)
  return { open, flights, output, openStore, results, run, dailyDelays }
}

describe.each(
  [alertOnDelays, delayPerDay, dropDuplicates, noteActivity, joinFlight, joinWeather].map(step => ({
    name: step.name,
    step,
  })),
)('$name', ({ step }) => {
  it.each([undefined, '1970-01-01T05:00:00Z', '5'])('skips a deletion, and stops at the time %j', async time => {
    const { flights, run } = await setup()
    const valid = { ...flight(1), time: 0, celsius: 5 }
    await flights.append(valid, { key: 'customer-3' })
    await flights.deleteKey('customer-3', { type: 'Erased' })
    const index = await flights.append({ ...valid, scheduled: time, time })
    await expect(run(step)).rejects.toMatchObject({ index, message: expect.stringContaining('Invalid time') })
  })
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

  it('converts the open days once', async () => {
    const { flights, dailyDelays, openStore } = await setup()
    await flights.appendBatch(hourly(0, 3))
    await dailyDelays()
    for (let start = 0; start < 2; start++) {
      await using store = await openStore()
      await convertToSeconds(store)
    }
    await flights.append(flight(30))
    expect(await dailyDelays()).toEqual([180])
  })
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
  for (const [hour, id] of Object.entries({ 1: 'a', 24: 'b', 25: 'a', 26: 'c', 27: 'a', 28: 'b' })) {
    await flights.append(flight(0, { id }), { timestamp: Number(hour) * HOUR })
    await run(dropDuplicates)
  }
  expect((await results()).map(({ id }) => id)).toEqual(['a', 'b', 'c', 'a'])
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
