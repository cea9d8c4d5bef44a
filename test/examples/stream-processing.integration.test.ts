// Runs the pipelines of docs/guides/stream-processing.md through kills and shutdowns.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { firstValueFrom } from 'rxjs'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { followWal, json, openWal } from 'walrus-wal'
import {
  checkedDelay,
  type DailyDelay,
  delayPerDay,
  delayPerHundred,
  type Flight,
  type Total,
  type Weather,
} from '../../examples/stream-processing/flight-pipelines.js'
import { runNode } from '../helpers/process.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { IS_SOAK } from '../helpers/tier.js'
import { turns } from '../helpers/waiting.js'
import { compileExamples } from './compile.js'

const FLIGHTS = IS_SOAK ? 20_000 : 6000
const STOPS = IS_SOAK ? 30 : 5
const OUTPUTS = ['hundreds', 'totals', 'airports', 'days', 'joined']
const [HOUR, DAY] = [3_600_000, 86_400_000]

let program: string
beforeAll(async () => {
  program = join(await compileExamples('stream-processing'), 'stream-processing/flight-delays.js')
})

function newDirectory(): string {
  const directory = tempDirectory('pipelines')
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
  return directory
}

/** Runs the example to its end, or sends it `signal` once `after` flights are stored. */
async function run(directory: string, stop?: { signal: 'SIGKILL' | 'SIGTERM'; after: number }): Promise<void> {
  // The child signals itself, because on a busy machine it could finish before the parent reacts.
  const trigger = `process.send = stored => {
    if (stored < ${stop?.after ?? Infinity}) return
    delete process.send
    setTimeout(() => process.kill(process.pid, '${stop?.signal}'), 2)
  }`
  const args = ['--import', `data:text/javascript,${encodeURIComponent(trigger)}`, program, directory, `${FLIGHTS}`]
  const { ended, output } = await runNode(args, { cwd: directory, timeoutMs: 100_000 })
  expect(ended, output).toBe(stop?.signal === 'SIGKILL' ? 'SIGKILL' : 0)
}

const open = <T>(directory: string, name: string) => openWal(join(directory, name), { encoding: json<T>() })

async function read<T = Record<string, number>>(directory: string, name: string) {
  await using wal = await open<T>(directory, name)
  return (await wal.replay().toArray()).map(({ key, version, data }) => ({ key, version, data }))
}

/** Deletes the flights that no pipeline needs, so that a start which reads them again fails. */
async function trimFlights(directory: string): Promise<number> {
  const positions = []
  for (const name of OUTPUTS) {
    // A follower leaves the recovery to the example.
    await using out = await followWal(join(directory, name), { encoding: json<{ index: number; from?: number }>() })
    const [last] = await out.replay({ reverse: true, limit: 1 }).toArray()
    positions.push(last === undefined ? 1 : (last.data.from ?? last.data.index + 1))
  }
  await using flights = await open(directory, 'flights')
  await flights.truncateBefore(Math.min(...positions))
  return flights.firstIndex
}

async function runWithStops(directory: string): Promise<void> {
  let firstIndex = 0
  for (let n = 1; n <= STOPS; n++) {
    await run(directory, { signal: n % 3 === 0 ? 'SIGTERM' : 'SIGKILL', after: (n / STOPS) * FLIGHTS * 0.8 })
    firstIndex = await trimFlights(directory)
  }
  expect(firstIndex).toBeGreaterThan(FLIGHTS / 2)
  await run(directory)
}

/** Computes the results from the inputs, without RxJS. */
function model(flights: Flight[], weather: Weather[]) {
  const sums = new Map<unknown, number>()
  const add = (key: unknown, delay: number) => sums.set(key, (sums.get(key) ?? 0) + delay).get(key)!
  const total = (some: Flight[]) => some.reduce((sum, { delay }) => sum + delay, 0)
  const dayOf = ({ scheduled }: Flight) => Math.floor(scheduled / DAY)

  let newest = 0
  const isClosed = (day: number) => (day + 1) * DAY + 2 * HOUR <= newest
  const inTime = flights.filter(flight => {
    newest = Math.max(newest, flight.scheduled)
    return !isClosed(dayOf(flight))
  })
  const closedDays = [...new Set(inTime.map(dayOf))].filter(isClosed)
  return {
    hundreds: Array.from({ length: flights.length / 100 }, (_, n) => total(flights.slice(n * 100, n * 100 + 100))),
    totals: flights.map(({ delay }) => add(undefined, delay)),
    airports: flights.map(({ origin, delay }) => add(origin, delay)),
    days: closedDays.map(day => total(inTime.filter(flight => dayOf(flight) === day))),
    joined: flights.map(
      ({ departed }) => weather[Math.max(0, weather.findIndex(({ time }) => time > departed) - 1)]!.celsius,
    ),
  }
}

it('stores the right results, and the same ones through kills and shutdowns', async () => {
  const [whole, stopped] = [newDirectory(), newDirectory()]
  await Promise.all([run(whole), runWithStops(stopped)])
  const inputOf = async <T>(name: string) => (await read<T>(whole, name)).map(({ data }) => data)
  const expected = model(await inputOf<Flight>('flights'), await inputOf<Weather>('weather'))

  for (const [name, values] of Object.entries(expected)) {
    const results = await read(whole, name)
    expect(
      results.map(({ data }) => data['delay'] ?? data['celsius']),
      name,
    ).toEqual(values)
    expect(await read(stopped, name), name).toEqual(results)
  }
})

it('stores no partial window if the input closes first', async () => {
  const directory = newDirectory()
  const flights = await open<Flight>(directory, 'flights')
  await using out = await open<Total>(directory, 'out')
  await flights.appendBatch(Array(150).fill({ delay: 1 }))
  const running = delayPerHundred(flights, out).subscribe()
  await out.waitForCommit(1)
  await flights.close()
  await turns()
  running.unsubscribe()
  expect(out.lastIndex).toBe(1)
})

it('leaves out a flight whose day is closed, also after a restart', async () => {
  const directory = newDirectory()
  await using flights = await open<Flight>(directory, 'flights')
  await using out = await open<DailyDelay>(directory, 'out')
  async function runUntil(results: number, hours: number[]) {
    await flights.appendBatch(hours.map(hour => ({ origin: 'SEA', scheduled: hour * HOUR, departed: 0, delay: hour })))
    const running = delayPerDay(flights, out).subscribe()
    await out.waitForCommit(results)
    running.unsubscribe()
  }
  await runUntil(1, [1, 25, 2, 26, 3])
  await runUntil(2, [4, 50])
  expect((await out.replay().toArray()).map(({ data }) => data.delay)).toEqual([1 + 2, 25 + 26])
})

it('resumes a checked pipeline after a restart, but not after its input has changed', async () => {
  const directory = newDirectory()
  await using out = await open<Total & { id: string }>(directory, 'out')
  async function addFlight(delay: number, keep?: number) {
    await using flights = await open<Flight>(directory, 'flights')
    if (keep !== undefined) await flights.truncateAfter(keep)
    await flights.append({ origin: 'SEA', scheduled: 0, departed: 0, delay })
    return (await firstValueFrom(checkedDelay(flights, out))).data.delay
  }
  expect([await addFlight(1), await addFlight(2)]).toEqual([1, 3])
  await expect(addFlight(4, 1)).rejects.toThrow('The input has changed')
  await expect(addFlight(8, 0)).rejects.toMatchObject({ code: 'WAL_INDEX_OUT_OF_RANGE' })
  expect(out.lastIndex).toBe(2)
})
