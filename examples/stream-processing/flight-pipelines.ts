// The steps of docs/guides/stream-processing.md. flight-delays.ts runs them on real flights.
import type { Entry, StateStore, StateTransaction, Wal } from 'walrus-wal'

const HOUR = 3_600_000
const DAY = 24 * HOUR
const startOf = (unit: number, time: number) => Math.floor(time / unit) * unit

/** `scheduled` is in milliseconds since the Unix epoch, and `delay` is in minutes. */
export type Flight = { id: string; origin: string; scheduled: number; delay: number }

const isDeletion = ({ version = 0, firstVersion = 0 }: Entry<unknown>) => firstVersion > version

function flightOf({ data }: Entry<Flight>): Flight {
  if (typeof data.id !== 'string' || data.id === '') throw new Error('Invalid id')
  // The origin becomes a result's key, which must not be empty or too long.
  if (typeof data.origin !== 'string' || !/^\w{3,4}$/.test(data.origin)) throw new Error('Invalid origin')
  if (!Number.isFinite(data.scheduled) || !Number.isFinite(data.delay)) throw new Error('Invalid time or delay')
  return data
}

export type Streaks = Record<string, number>

export function alertOnDelays(entry: Entry<Flight>, tx: StateTransaction<Streaks, { id: string }>) {
  if (isDeletion(entry)) return
  const { id, origin, delay } = flightOf(entry)
  if (delay <= 15) return tx.delete(origin)

  const streak = (tx.get(origin) ?? 0) + 1
  tx.set(origin, streak)
  if (streak === 3) tx.emit({ id }, { key: origin })
}

const GRACE = 2 * HOUR
type Day = { origin: string; start: number; delay: number }
export type Days = { version: number; watermark: number; late: number; [key: `open/${string}`]: Day }

export function delayPerDay(entry: Entry<Flight>, tx: StateTransaction<Days, Day>) {
  if (isDeletion(entry)) return
  const { origin, scheduled, delay } = flightOf(entry)
  // A time further ahead could close a day that has not ended, and make its remaining flights late.
  if (scheduled > entry.timestamp + GRACE) throw new Error('The time is in the future')
  const watermark = tx.get('watermark') ?? -Infinity
  if (scheduled < watermark) return tx.set('late', (tx.get('late') ?? 0) + 1)

  const start = startOf(DAY, scheduled)
  const key = `open/${start}/${origin}` as const
  tx.set(key, { origin, start, delay: (tx.get(key)?.delay ?? 0) + delay })

  const next = startOf(DAY, scheduled - GRACE)
  if (next <= watermark) return
  tx.set('watermark', next)
  for (const key of tx.keys('open/')) {
    const day = tx.get(key)!
    if (day.start + DAY > next) continue
    tx.emit(day, { key: day.origin })
    tx.delete(key)
  }
}

export type Seen = { sweptAt: number; [key: `seen/${string}`]: number }

export function dropDuplicates(entry: Entry<Flight>, tx: StateTransaction<Seen, Flight>) {
  if (isDeletion(entry)) return
  const flight = flightOf(entry)
  if (tx.has(`seen/${flight.id}`)) return
  tx.set(`seen/${flight.id}`, entry.timestamp)
  tx.emit(flight)

  // A sweep visits every id, so run it only once an hour.
  if (entry.timestamp < (tx.get('sweptAt') ?? 0) + HOUR) return
  tx.set('sweptAt', entry.timestamp)
  for (const [key, seenAt] of tx.entries('seen/')) {
    if (seenAt < entry.timestamp - DAY) tx.delete(key)
  }
}

type LastHeard = Record<string, number>
type Silence = { origin: string; since: number }

export function noteActivity(entry: Entry<Flight>, tx: StateTransaction<LastHeard, Silence>) {
  if (!isDeletion(entry)) tx.set(flightOf(entry).origin, entry.timestamp)
}

/** Call this from a timer, after `store.process(flights, 'activity', noteActivity)` has started. */
export async function reportSilence(store: StateStore<LastHeard, Silence>, flights: Wal<Flight>) {
  const now = Date.now()
  await flights.waitForProcessed('activity', flights.lastIndex)
  await store.update(tx => {
    for (const [origin, since] of tx.entries()) {
      if (now - since < HOUR) continue
      tx.emit({ origin, since })
      tx.delete(origin) // Reports each silence once.
    }
  })
}

export type Weather = { time: number; celsius: number }
export type Sides = { [key: `weather/${string}`]: number; [key: `waiting/${string}`]: string }
type Join = StateTransaction<Sides, { id: string; celsius: number }>

export function joinFlight(entry: Entry<Flight>, tx: Join) {
  if (isDeletion(entry)) return
  const { id, scheduled } = flightOf(entry)
  const hour = startOf(HOUR, scheduled)
  const celsius = tx.get(`weather/${hour}`)
  if (celsius === undefined) tx.set(`waiting/${hour}/${entry.index}`, id)
  else tx.emit({ id, celsius })
}

export function joinWeather(entry: Entry<Weather>, tx: Join) {
  if (isDeletion(entry)) return
  const { time, celsius } = entry.data
  if (!Number.isFinite(time) || !Number.isFinite(celsius)) throw new Error('Invalid time or temperature')
  const hour = startOf(HOUR, time)
  if (tx.has(`weather/${hour}`)) return // Otherwise a result would depend on which input is ahead.

  tx.set(`weather/${hour}`, celsius)
  for (const [key, id] of tx.entries(`waiting/${hour}/`)) {
    tx.emit({ id, celsius })
    tx.delete(key)
  }
}

/** Await this at each start, before `process()` with a step that counts seconds. */
export function convertToSeconds(store: StateStore<Days, Day>) {
  return store.update(tx => {
    if ((tx.get('version') ?? 1) >= 2) return
    for (const [key, day] of tx.entries('open/')) tx.set(key, { ...day, delay: day.delay * 60 })
    tx.set('version', 2)
  })
}
