// The pipelines of docs/guides/stream-processing.md. flight-delays.ts runs them.
import { bufferCount, concatMap, concatWith, defer, map, NEVER, scan, switchMap } from 'rxjs'
import type { Entry, Wal } from 'walrus-wal'
import { appendTo, observe } from 'walrus-wal/rxjs'

/** Times are in milliseconds since the Unix epoch, and `delay` is in minutes. */
export type Flight = { origin: string; scheduled: number; departed: number; delay: number }
/** `index` is that of the last flight that the result includes. */
export type Total = { index: number; delay: number }

/** Emits the last result in `out`, or `initial` if there has never been one. */
function lastResult<T>(out: Wal<T>, initial: T) {
  return defer(async () => (out.lastIndex === 0 ? initial : (await out.get(out.lastIndex)).data))
}

export function delayPerHundred(flights: Wal<Flight>, out: Wal<Total>) {
  return lastResult(out, { index: 0, delay: 0 }).pipe(
    switchMap(last => observe(flights, { from: last.index + 1 })),
    concatWith(NEVER), // Without this, closing the input would emit a partial window.
    bufferCount(100),
    map(window => ({
      index: window.at(-1)!.index,
      delay: window.reduce((sum, { data }) => sum + data.delay, 0),
    })),
    appendTo(out),
  )
}

export function runningDelay(flights: Wal<Flight>, out: Wal<Total>) {
  return lastResult(out, { index: 0, delay: 0 }).pipe(
    switchMap(last =>
      observe(flights, { from: last.index + 1 }).pipe(
        scan((total, { index, data }) => ({ index, delay: total.delay + data.delay }), last),
      ),
    ),
    appendTo(out),
  )
}

export function delayPerAirport(flights: Wal<Flight>, out: Wal<Total>) {
  async function storedDelay(key: string) {
    const [entry] = await out.replay({ key, reverse: true, limit: 1 }).toArray()
    return entry?.data.delay ?? 0
  }

  return lastResult(out, { index: 0, delay: 0 }).pipe(
    switchMap(last => {
      // Never evict a key: its newest result may not be committed yet.
      const delays = new Map<string, number>()

      async function project({ index, data }: Entry<Flight>) {
        const key = data.origin
        const delay = (delays.get(key) ?? (await storedDelay(key))) + data.delay
        delays.set(key, delay)
        return { key, data: { index, delay } }
      }
      return observe(flights, { from: last.index + 1, project })
    }),
    appendTo(out, { input: 'entry' }),
  )
}

const DAY = 24 * 3_600_000
const GRACE = 2 * 3_600_000
const startOfDay = (time: number) => time - (time % DAY)

/** `from` is the index of the oldest flight in an open window. */
export type DailyDelay = { day: number; delay: number; from: number; watermark: number }

export function delayPerDay(flights: Wal<Flight>, out: Wal<DailyDelay>) {
  return lastResult(out, { day: 0, delay: 0, from: 1, watermark: 0 }).pipe(
    switchMap(last => {
      let { watermark } = last
      let open: Entry<Flight>[] = []

      /** Returns the results of the days that this flight closes. */
      function add(flight: Entry<Flight>): DailyDelay[] {
        // The flight is late, or a restart has read it again after its day was stored.
        if (flight.data.scheduled < watermark) return []
        open.push(flight)

        const next = startOfDay(flight.data.scheduled - GRACE)
        if (next <= watermark) return []
        watermark = next

        const delays = new Map<number, number>()
        for (const { data } of open) {
          const day = startOfDay(data.scheduled)
          if (day < watermark) delays.set(day, (delays.get(day) ?? 0) + data.delay)
        }
        open = open.filter(({ data }) => data.scheduled >= watermark)
        return Array.from(delays, ([day, delay]) => ({ day, delay, from: open[0]!.index, watermark }))
      }
      return observe(flights, { from: last.from }).pipe(map(add))
    }),
    appendTo(out, { input: 'batch' }),
  )
}

export type Weather = { time: number; celsius: number }
export type Joined = { index: number; weatherIndex: number; celsius: number }

export function withWeather(flights: Wal<Flight>, weather: Wal<Weather>, out: Wal<Joined>) {
  async function reportAt(index: number) {
    await weather.waitForCommit(index)
    return (await weather.get(index)).data
  }

  return lastResult(out, { index: 0, weatherIndex: 1, celsius: 0 }).pipe(
    switchMap(last => {
      let { weatherIndex } = last

      async function project({ index, data }: Entry<Flight>) {
        // Only a report from after the departure proves that the one before it is the right one.
        while ((await reportAt(weatherIndex + 1)).time <= data.departed) weatherIndex++
        const { celsius } = await reportAt(weatherIndex)
        return { index, weatherIndex, celsius }
      }
      return observe(flights, { from: last.index + 1, project })
    }),
    appendTo(out),
  )
}

export function checkedDelay(flights: Wal<Flight>, out: Wal<Total & { id: string }>) {
  return lastResult(out, { index: 0, delay: 0, id: '' }).pipe(
    concatMap(async ({ id, ...last }) => {
      if (last.index === 0 || id === (await flights.entryId(last.index))) return last
      throw new Error('The input has changed. Compute the results again into a new log.')
    }),
    switchMap(last =>
      observe(flights, { from: last.index + 1 }).pipe(
        scan((total, { index, data }) => ({ index, delay: total.delay + data.delay }), last),
      ),
    ),
    concatMap(async total => ({ ...total, id: await flights.entryId(total.index) })),
    appendTo(out),
  )
}
