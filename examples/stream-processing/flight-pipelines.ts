// The steps of docs/guides/stream-processing.md. flight-delays.ts runs them on real flights.
import type { Entry, Wal } from 'walrus-wal'
import type { StateStore, StateTransaction } from 'walrus-wal/state-store'

export const HOUR = 3_600_000
const DAY = 24 * HOUR
const startOf = (unit: number, time: number) => Math.floor(time / unit) * unit
const isTime = (time: number) => Number.isSafeInteger(time) && time >= 0

/** `scheduled` is in milliseconds since the Unix epoch, and `delay` is in minutes. */
export type Flight = { id: string; origin: string; scheduled: number; delay: number }

export function flightOf({ data }: Entry<Flight>): Flight {
  if (typeof data.id !== 'string' || data.id === '') throw new Error('Invalid id')
  // The origin becomes a result's key, which must not be empty or too long.
  if (typeof data.origin !== 'string' || !/^\w{3,4}$/.test(data.origin)) throw new Error('Invalid origin')
  if (!isTime(data.scheduled) || !Number.isFinite(data.delay)) throw new Error('Invalid time or delay')
  return data
}

export type Streaks = Record<string, number>

export function alertOnDelays(entry: Entry<Flight>, tx: StateTransaction<Streaks, { id: string }>) {
  const { id, origin, delay } = flightOf(entry)
  if (delay <= 15) return tx.delete(origin)

  const streak = (tx.get(origin) ?? 0) + 1
  tx.set(origin, streak)
  if (streak === 3) tx.emit({ id }, { key: origin })
}

/** For integers of 0 or more. */
export const pad = (number: number) => String(number).padStart(16, '0')
export const PORTION = 1000

/** Runs one transaction after another, until `portion` finds nothing to do. */
export async function drain<State, Result>(
  store: StateStore<State, Result>,
  portion: (tx: StateTransaction<State, Result>) => boolean,
) {
  let hasWorked = true
  while (hasWorked) hasWorked = await store.update(portion)
}

export const GRACE = 2 * HOUR
type Day = { origin: string; start: number; delay: number }
export type Days = { watermark: number; late: number; [key: `open/${string}`]: Day }

export function delayPerDay(entry: Entry<Flight>, tx: StateTransaction<Days, Day>) {
  const { origin, scheduled, delay } = flightOf(entry)
  // A time further ahead could close a day that has not ended, and make its remaining flights late.
  if (scheduled > entry.timestamp + GRACE) throw new Error('The time is in the future')
  const watermark = tx.get('watermark') ?? 0
  if (scheduled < watermark) return tx.set('late', (tx.get('late') ?? 0) + 1)

  const start = startOf(DAY, scheduled)
  const key = `open/${pad(start)}/${origin}` as const
  tx.set(key, { origin, start, delay: (tx.get(key)?.delay ?? 0) + delay })
  tx.set('watermark', Math.max(watermark, startOf(DAY, scheduled - GRACE)))
  emitClosedDays(tx)
}

/** Also call `drain(store, emitClosedDays)` from a timer. */
export function emitClosedDays(tx: StateTransaction<Days, Day>) {
  const closed = tx.entries({ prefix: 'open/', lt: `open/${pad(tx.get('watermark') ?? 0)}`, limit: PORTION })
  for (const [key, day] of closed) {
    tx.emit(day, { key: day.origin })
    tx.delete(key)
  }
  return closed.length > 0
}

export type Seen = { previous: number; [key: `seen/${string}`]: true; [key: `since/${string}`]: string }

export function dropDuplicates(entry: Entry<Flight>, tx: StateTransaction<Seen, Flight>) {
  const flight = flightOf(entry)
  if (tx.has(`seen/${flight.id}`)) return
  tx.set(`seen/${flight.id}`, true)
  tx.set(`since/${pad(entry.timestamp)}/${flight.id}`, flight.id)
  tx.emit(flight)

  // The earlier of two times, so that a single one in the future expires nothing.
  const now = Math.min(entry.timestamp, tx.get('previous') ?? 0)
  tx.set('previous', entry.timestamp)
  for (const [key, id] of tx.entries({ prefix: 'since/', lt: `since/${pad(Math.max(0, now - DAY))}`, limit: 10 })) {
    tx.delete(key)
    tx.delete(`seen/${id}`)
  }
}

type Silence = { origin: string; since: number }
type Activity = { [key: `heard/${string}`]: number; [key: `quiet/${string}`]: Silence }

export function noteActivity(entry: Entry<Flight>, tx: StateTransaction<Activity, Silence>) {
  const { origin } = flightOf(entry)
  const previous = tx.get(`heard/${origin}`)
  if (previous !== undefined) tx.delete(`quiet/${pad(previous)}/${origin}`)
  tx.set(`heard/${origin}`, entry.timestamp)
  tx.set(`quiet/${pad(entry.timestamp)}/${origin}`, { origin, since: entry.timestamp })
}

/** Call this from a timer, after `store.process(flights, 'activity', noteActivity)` has started. */
export async function reportSilence(store: StateStore<Activity, Silence>, flights: Wal<Flight>) {
  const lt = `quiet/${pad(Date.now() - HOUR)}`
  await flights.waitForProcessed('activity', flights.lastIndex)
  await drain(store, tx => {
    const silent = tx.entries({ prefix: 'quiet/', lt, limit: PORTION })
    for (const [key, silence] of silent) {
      tx.emit(silence)
      tx.delete(key) // Reports each silence once.
      tx.delete(`heard/${silence.origin}`)
    }
    return silent.length > 0
  })
}

export type Weather = { time: number; celsius: number }
export type Sides = { [key: `weather/${string}` | `ready/${string}`]: number; [key: `waiting/${string}`]: string }
type Join = StateTransaction<Sides, { id: string; celsius: number }>

export function joinFlight(entry: Entry<Flight>, tx: Join) {
  const { id, scheduled } = flightOf(entry)
  const hour = pad(startOf(HOUR, scheduled))
  const celsius = tx.get(`weather/${hour}`)
  if (celsius === undefined) tx.set(`waiting/${hour}/${pad(entry.index)}`, id)
  else tx.emit({ id, celsius })
}

export function joinWeather({ data: { time, celsius } }: Entry<Weather>, tx: Join) {
  if (!isTime(time) || !Number.isFinite(celsius)) throw new Error('Invalid time or temperature')
  const hour = pad(startOf(HOUR, time))
  if (tx.has(`weather/${hour}`)) return // Otherwise a result would depend on which input is ahead.

  tx.set(`weather/${hour}`, celsius)
  tx.set(`ready/${hour}`, celsius)
  emitWaiting(tx)
}

/** Also call `drain(store, emitWaiting)` from a timer. */
export function emitWaiting(tx: Join) {
  const [ready] = tx.entries({ prefix: 'ready/', limit: 1 })
  if (ready === undefined) return false
  const [readyKey, celsius] = ready
  const waiting = tx.entries({ prefix: `waiting/${readyKey.slice('ready/'.length)}/`, limit: PORTION })
  for (const [key, id] of waiting) {
    tx.emit({ id, celsius })
    tx.delete(key)
  }
  if (waiting.length < PORTION) tx.delete(readyKey)
  return true
}
