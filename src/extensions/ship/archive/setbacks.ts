/*
 * Recorded times never decrease, so that restore and pruning can search by time. If a shipper's clock is behind the
 * newest recorded time, either that clock or an earlier one is wrong, and the shipper cannot tell which. It records each
 * restore point one millisecond after the previous one, and notes its own clock readings in a setback. Every later
 * point repeats the setbacks, so that a restore knows which times are ambiguous.
 */
import { WalError } from '../../../common/errors.js'
import type { Archive } from './archive.js'
import type { RestorePoint, Setback } from './object.js'

/** Smaller differences count as skew between hosts. Recorded times then stay constant until the clock catches up. */
export const MAX_CLOCK_SKEW_MS = 10_000
const MAX_SETBACKS = 16

export const iso = (time: number) => new Date(time).toISOString()

/** Adds a restore point that is recorded as `time` while the clock shows `reading`. */
export function addToSetbacks(setbacks: readonly Setback[], time: number, reading: number): Setback[] {
  const last = setbacks.at(-1)
  if (last?.lastTime === time - 1 && reading >= last.lastReading - MAX_CLOCK_SKEW_MS)
    return setbacks.with(-1, { ...last, lastTime: time, lastReading: Math.max(reading, last.lastReading) })
  const all = [...setbacks, { firstTime: time, lastTime: time, firstReading: reading, lastReading: reading }]
  if (all.length <= MAX_SETBACKS) return all
  // Merging can make more times ambiguous, but never fewer.
  const [a, b, ...rest] = all as [Setback, Setback, ...Setback[]]
  const firstReading = Math.min(a.firstReading, b.firstReading)
  return [{ ...b, firstTime: a.firstTime, firstReading, lastReading: Math.max(a.lastReading, b.lastReading) }, ...rest]
}

/** The shipper's clock reading for a point that belongs to a setback. */
export function readingOf({ setbacks }: RestorePoint): number {
  return setbacks.at(-1)!.lastReading
}

interface TimeSearch {
  /** The requested time. */
  at: number
  /** The recorded times on either side of it. `after` is undefined past the newest state. */
  before: number
  after: number | undefined
  oldestAt: number
  /** The clock of the process that restores. */
  now: number
}

/**
 * Checks the result of a search by recorded time. Resolves to undefined if it is reliable, or to the restore point to use
 * instead. Rejects if the state at that time depends on which clock was right.
 */
export async function checkClocks(
  archive: Archive,
  newest: RestorePoint,
  { at, before, after = -Infinity, oldestAt, now }: TimeSearch,
): Promise<RestorePoint | undefined> {
  // This keeps every state restorable, whatever the clocks did.
  if (at === before) return undefined
  const isFuture = (time: number) => time > now + MAX_CLOCK_SKEW_MS
  const conflicts = newest.setbacks.filter(({ firstTime, lastTime, firstReading, lastReading }) =>
    // Readings that predate the whole archive, such as 1970 after a boot, say nothing about earlier states.
    before < firstTime ? after > firstReading && lastReading >= oldestAt : before <= lastTime,
  )
  const [setback] = conflicts
  if (setback === undefined && (isFuture(at) || !isFuture(after))) return undefined

  // If this process also finds the recorded times in the future, two clocks agree, and the readings are right.
  if (setback !== undefined && setback === newest.setbacks.at(-1) && isFuture(setback.firstTime) && !isFuture(at)) {
    const { firstTime, lastTime } = setback
    const point = await archive.findPoint(
      newest.sequence,
      'backward',
      point => !point.partial && (point.time < firstTime || (point.time <= lastTime && readingOf(point) <= at)),
    )
    // A point after the setback was recorded by a clock that was ahead again, so its real time is unknown.
    const isCurrent = point !== undefined && (point.time < lastTime || newest.time === lastTime)
    if (isCurrent && point.time >= firstTime && readingOf(point) >= before) return point
  }
  const later =
    setback === undefined
      ? `The next state is recorded as ${iso(after)}, which is in the future.`
      : `The states shipped while the clock was behind are recorded 1 ms apart, as ${iso(setback.firstTime)} to ${iso(setback.lastTime)}.`
  const message = `Cannot restore ${archive.name} to ${iso(at)}: a wrong clock makes that time ambiguous. The last state recorded before it is ${iso(before)}. ${later} Pass one of these times exactly, or restore by index.`
  throw new WalError('WAL_NOT_FOUND', message)
}
