// Runs five RxJS pipelines while 20,000 real flights arrive. Pass a directory, stop or kill the program at any time, and
// start it again: it stores the same results as a run that was never interrupted.
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { merge } from 'rxjs'
import { json, openWal } from 'walrus-wal'
import { tempDirectory } from '../support/demo.js'
import { flights as rows } from '../support/flights.js'
import {
  type DailyDelay,
  delayPerAirport,
  delayPerDay,
  delayPerHundred,
  type Flight,
  type Joined,
  runningDelay,
  type Total,
  type Weather,
  withWeather,
} from './flight-pipelines.js'

const [directory = tempDirectory(), count = rows.length] = process.argv.slice(2)

// Flights arrive in the order in which they departed, so their scheduled times are out of order.
const departures = rows
  .map(({ origin, date, delay }): Flight => {
    const scheduled = Date.parse(`${date} UTC`)
    return { origin, scheduled, departed: scheduled + delay * 60_000, delay }
  })
  .sort((a, b) => a.departed - b.departed)
  .slice(0, Number(count))

// Seattle's hourly climate normals stand in for weather reports. Their year is arbitrary.
const normals = new URL('../data/seattle-weather-hourly-normals.csv', import.meta.resolve('vega-datasets'))
const [_header, ...lines] = readFileSync(normals, 'utf8').trim().split('\n')
const reports = lines.map((line): Weather => {
  const [date, _pressure, celsius] = line.split(',')
  return { time: Date.parse(`2001${date!.slice(4)}Z`), celsius: Number(celsius) }
})

const open = <T>(name: string) => openWal(join(directory, name), { encoding: json<T>() })
const flights = await open<Flight>('flights')
const weather = await open<Weather>('weather')
const hundreds = await open<Total>('hundreds')
const totals = await open<Total>('totals')
const airports = await open<Total>('airports')
const days = await open<DailyDelay>('days')
const joined = await open<Joined>('joined')

// An error has no handler here, so it ends the process.
const running = merge(
  delayPerHundred(flights, hundreds),
  runningDelay(flights, totals),
  delayPerAirport(flights, airports),
  delayPerDay(flights, days),
  withWeather(flights, weather, joined),
).subscribe()

let isStopping = false
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => (isStopping = true))

while (!isStopping && flights.lastIndex < departures.length) {
  const batch = departures.slice(flights.lastIndex, flights.lastIndex + 170)
  await flights.appendBatch(batch)
  // The weather lags behind, so the join has to wait for it.
  await weather.appendBatch(reports.slice(weather.lastIndex).filter(({ time }) => time < batch[0]!.departed))
  // Real flights would not arrive faster than they are processed.
  const caughtUp = Math.max(0, flights.lastIndex - 500)
  await Promise.all([totals, airports, joined].map(out => out.waitForCommit(caughtUp)))
  process.send?.(flights.lastIndex) // Lets a test choose when to stop the program.
}

if (!isStopping) {
  await weather.appendBatch(reports.slice(weather.lastIndex))
  // A day is closed by a flight that is scheduled two hours after its end.
  const newest = Math.max(...departures.map(({ scheduled }) => scheduled))
  await days.waitForCommit(Math.floor((newest - Date.parse('2001-01-01T02:00Z')) / 86_400_000))
  await hundreds.waitForCommit(Math.floor(departures.length / 100))
  await Promise.all([totals, airports, joined].map(out => out.waitForCommit(departures.length)))

  for (const [name, out] of Object.entries({ hundreds, totals, airports, days, joined }))
    console.log(`${name}: ${out.lastIndex} results, ending with`, (await out.get(out.lastIndex)).data)
  const totalDelay = departures.reduce((sum, { delay }) => sum + delay, 0)
  assert.equal((await totals.get(totals.lastIndex)).data.delay, totalDelay)
}

running.unsubscribe()
await Promise.all([flights, weather, hundreds, totals, airports, days, joined].map(log => log.close()))
