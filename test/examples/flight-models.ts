// Plain models of the steps in examples/stream-processing, which see the whole input at once.
import type { Flight, Weather } from '../../examples/stream-processing/flight-pipelines.js'

export const HOUR = 3_600_000
export const DAY = 24 * HOUR
const GRACE = 2 * HOUR

/** For comparing results whose order does not matter. */
export const sorted = (results: unknown[]) => results.map(result => JSON.stringify(result)).sort()

export function alertsOf(flights: Flight[]) {
  const delays = new Map<string, string>()
  const alerts = flights.filter(({ origin, delay }) => {
    delays.set(origin, (delays.get(origin) ?? '.').slice(-3) + (delay > 15 ? 'L' : '.'))
    return delays.get(origin) === '.LLL'
  })
  return alerts.map(({ id }) => ({ id }))
}

export function daysOf(flights: Flight[]) {
  let newest = 0
  const isClosed = (start: number) => start + DAY + GRACE <= newest
  const days = new Map<string, { origin: string; start: number; delay: number }>()
  for (const { origin, scheduled, delay } of flights) {
    newest = Math.max(newest, scheduled)
    const start = scheduled - (scheduled % DAY)
    const before = days.get(`${origin}/${start}`)?.delay ?? 0
    if (!isClosed(start)) days.set(`${origin}/${start}`, { origin, start, delay: before + delay })
  }
  return [...days.values()].filter(({ start }) => isClosed(start))
}

/** Sorts the flights that are not late, and cuts them at each gap. */
export function sessionsOf(flights: Flight[]) {
  let newest = 0
  const inTime = flights.filter(({ scheduled }) => {
    newest = Math.max(newest, scheduled)
    return scheduled >= newest - GRACE
  })

  const sessions: { origin: string; start: number; end: number; flights: number }[] = []
  const latest = new Map<string, (typeof sessions)[number]>()
  for (const { origin, scheduled } of inTime.sort((a, b) => a.scheduled - b.scheduled)) {
    let session = latest.get(origin)
    if (session === undefined || scheduled > session.end + HOUR) {
      session = { origin, start: scheduled, end: scheduled, flights: 0 }
      sessions.push(session)
      latest.set(origin, session)
    }
    session.end = scheduled
    session.flights++
  }
  return sessions.filter(({ end }) => end + HOUR < newest - GRACE)
}

export function joinOf(flights: Flight[], weather: Weather[]) {
  const celsius = new Map(weather.map(report => [report.time, report.celsius]))
  return flights
    .map(({ id, scheduled }) => ({ id, celsius: celsius.get(scheduled - (scheduled % HOUR)) }))
    .filter(result => result.celsius !== undefined)
}
