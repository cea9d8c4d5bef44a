// Recipes for the experimental state store, which docs/guides/stream-processing.md introduces. flight-delays.ts runs them on
// real flights. Give openStateStore() the same two types as the step's StateTransaction, and process() an onError and an onDelete.
import type { Entry, Wal } from 'walrus-wal'
import type { StateStore, StateTransaction } from 'walrus-wal/state-store'

export const HOUR = 3_600_000
const DAY = 24 * HOUR
const startOf = (unit: number, time: number) => Math.floor(time / unit) * unit
const isTime = (time: number) => Number.isSafeInteger(time) && time >= 0

/** `scheduled` is in milliseconds since the Unix epoch, and `delay` is in minutes. */
export type Flight = { id: string; origin: string; scheduled: number; delay: number }

/** Types do not check stored data, so each step throws if a field is invalid. */
export function flightOf({ data }: Entry<Flight>): Flight {
  if (typeof data.id !== 'string' || data.id === '') throw new Error('Invalid id')
  // The origin becomes a result's key, which must not be empty or too long.
  if (typeof data.origin !== 'string' || !/^\w{3,4}$/.test(data.origin)) throw new Error('Invalid origin')
  if (!isTime(data.scheduled) || !Number.isFinite(data.delay)) throw new Error('Invalid time or delay')
  return data
}

// ---- state for each key

export type Streaks = Record<string, number>

/** Alerts at an airport's third delayed flight in a row. Keys never expire, so it deletes those that it no longer needs. */
export function alertOnDelays(entry: Entry<Flight>, tx: StateTransaction<Streaks, { id: string }>) {
  const { id, origin, delay } = flightOf(entry)
  if (delay <= 15) return tx.delete(origin)

  const streak = (tx.get(origin) ?? 0) + 1
  tx.set(origin, streak)
  if (streak === 3) tx.emit({ id }, { key: origin })
}

// ---- ranges and portions

/** Keys are compared as strings, so numbers need a fixed width. For integers of 0 or more. */
export const pad = (number: number) => String(number).padStart(16, '0')
/** The results of one transaction must fit one batch of the output, so no transaction handles more keys than this. */
export const PORTION = 1000

/**
 * Runs one transaction after another, until `portion` finds nothing to do. No step runs while the input is quiet, so call
 * this from a timer. Before you close the store, stop the timer and await its last call.
 */
export async function drain<State, Result>(
  store: StateStore<State, Result>,
  portion: (tx: StateTransaction<State, Result>) => boolean,
) {
  let hasWorked = true
  while (hasWorked) hasWorked = await store.update(portion)
}

// ---- windows by the time of the event

/** Flights arrive out of order, so a day stays open until a flight arrives that is scheduled this long after its end. */
export const GRACE = 2 * HOUR
type Day = { origin: string; start: number; delay: number }
/** All days before the time `watermark` are closed. `late` counts the flights that arrived after their day was closed. */
export type Days = { watermark: number; late: number; [key: `open/${string}`]: Day }

/**
 * Emits each airport's total delay for each day. A late flight is in no result, so monitor `store.get('late')`, and choose
 * GRACE to suit your data. If the input goes quiet, its newest day stays open. To close it, wait until the input is
 * processed, as reportSilence() does, and then advance the watermark in an update().
 */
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

// ---- duplicates by id

export type Seen = { previous: number; [key: `seen/${string}`]: true; [key: `since/${string}`]: string }

/**
 * Remembers an id for at least a day. It uses `entry.timestamp`, the time of the append, so that entries which are
 * processed late give the same results as live ones.
 */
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

// ---- detecting silence

type Silence = { origin: string; since: number }
type Activity = { [key: `heard/${string}`]: number; [key: `quiet/${string}`]: Silence }

export function noteActivity(entry: Entry<Flight>, tx: StateTransaction<Activity, Silence>) {
  const { origin } = flightOf(entry)
  const previous = tx.get(`heard/${origin}`)
  if (previous !== undefined) tx.delete(`quiet/${pad(previous)}/${origin}`)
  tx.set(`heard/${origin}`, entry.timestamp)
  tx.set(`quiet/${pad(entry.timestamp)}/${origin}`, { origin, since: entry.timestamp })
}

/**
 * Call this from a timer, after `store.process(flights, 'activity', noteActivity)` has started. The order matters: it takes
 * the time, waits until the input is processed, and only then updates. Otherwise, an airport whose flights are still
 * waiting in the input would look silent.
 */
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

// ---- joining two logs
//
// These steps add the weather of its hour to each flight. Call process() on one store for each input, with different names.
// Either input can be far ahead, so whichever side comes first waits in the state.
//
// The weather reports stay in the state, and so does a flight whose hour gets no report. Delete or report them once the
// event times of both inputs have passed that hour. The clock cannot tell a missing match from an input that lags.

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
