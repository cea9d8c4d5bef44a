// Computes alerts, daily windows, sessions and a join while 20,000 real flights arrive. Kill it at any time and start
// it again: it stores the same results as if it had never been interrupted.
import { readFileSync } from 'node:fs'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { json, openWal } from 'walrus-wal'
import { openStateStore } from 'walrus-wal/state-store'
import { flights as rows } from '../support/flights.js'
import {
  alertOnDelays,
  type Days,
  delayPerDay,
  drain,
  emitClosedDays,
  emitWaiting,
  type Flight,
  joinFlight,
  joinWeather,
  type Sides,
  type Streaks,
  type Weather,
} from './flight-pipelines.js'
import { countSessions, emitClosedSessions, type Sessions } from './flight-sessions.js'

// Flights arrive in the order in which they departed, so their scheduled times are out of order.
const departedAt = ({ scheduled, delay }: Flight) => scheduled + delay * 60_000
const departures = rows
  .map(({ origin, date, delay }, row) => ({ id: `flight-${row}`, origin, scheduled: Date.parse(`${date} UTC`), delay }))
  .sort((a, b) => departedAt(a) - departedAt(b))

// Seattle's hourly climate normals stand in for weather reports. Their year is arbitrary.
const normals = new URL('../data/seattle-weather-hourly-normals.csv', import.meta.resolve('vega-datasets'))
const [_header, ...lines] = readFileSync(normals, 'utf8').trim().split('\n')
const reports = lines.map((line): Weather => {
  const [date, _pressure, celsius] = line.split(',')
  return { time: Date.parse(`2001${date!.slice(4)}Z`), celsius: Number(celsius) }
})

const open = <T>(name: string) => openWal(`data/flight-delays/${name}`, { encoding: json<T>() })

/** Each pipeline has its own store, changelog and output. */
async function openPipeline<State extends object>(name: string) {
  const changelog = await open(`${name}-state`)
  const output = await open(name)
  return { name, changelog, output, store: await openStateStore<State>(changelog, { output }) }
}

const flights = await open<Flight>('flights')
const weather = await open<Weather>('weather')
const alerts = await openPipeline<Streaks>('alerts')
const days = await openPipeline<Days>('days')
const sessions = await openPipeline<Sessions>('sessions')
const joined = await openPipeline<Sides>('joined')

// If a step throws, this rejects and the process ends with the error.
const running = Promise.all([
  alerts.store.process(flights, 'alerts', alertOnDelays),
  days.store.process(flights, 'days', delayPerDay),
  sessions.store.process(flights, 'sessions', countSessions),
  joined.store.process(flights, 'join-flights', joinFlight),
  joined.store.process(weather, 'join-weather', joinWeather),
])

// With a producer id, a second import skips what the first has stored.
await Promise.all([
  pipeline(Readable.from(departures), flights.writable({ producer: { id: 'flights-2001' } })),
  pipeline(Readable.from(reports), weather.writable({ producer: { id: 'weather-2001' } })),
])
for (const name of ['alerts', 'days', 'sessions', 'join-flights'])
  await flights.waitForProcessed(name, flights.lastIndex)
await weather.waitForProcessed('join-weather', weather.lastIndex)

// A step emits at most one portion. A service does this from a timer.
await drain(days.store, emitClosedDays)
await drain(sessions.store, emitClosedSessions)
await drain(joined.store, emitWaiting)

for (const { name, store, changelog, output } of [alerts, days, sessions, joined]) {
  console.log(`${name}: ${output.lastIndex} results, ending with`, (await output.get(output.lastIndex)).data)
  await store.close()
  await Promise.all([changelog.close(), output.close()])
}
await running
await Promise.all([flights.close(), weather.close()])
