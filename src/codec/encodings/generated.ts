/* Tells the values that a schema generates, such as an id or the time, from those that it takes or derives from a record. */

import { aligned } from './aligned.js'
import { waitForClock } from './conversion.js'
import {
  attempt,
  copyOf,
  differences,
  FAILED,
  isContainer,
  isSameAt,
  type Path,
  valueAt,
  withValues,
} from './json-tree.js'
import { rejectedPaths } from './schema-issues.js'

/**
 * Whether `stored` and `sent` came from the same record. `given` is the record that became `sent`, and `rerun` returns what
 * the log would store for a record. A value counts as generated only if each run gives another, or the current time. Any
 * other default must be equal, because the first record may have had another value.
 * `clockFields` belongs to one encoding, and remembers what the wait for the clock has shown.
 *
 * An entry does not record which of its values were generated, so this has limits:
 * - A retry that omits an id which the first request gave counts as the same record.
 * - A constant default that happens to be today's date counts as the current time on that day.
 * - A retry is refused once a coarse default that is not the current time has changed, such as `'order-' + seconds`.
 */
export function differOnlyInGenerated(
  stored: unknown,
  sent: unknown,
  given: unknown,
  rerun: (record: unknown) => unknown,
  clockFields: Map<string, boolean>,
): boolean {
  const run = (record: unknown) => runWithDates(rerun, record)
  const source = aligned(given, sent)

  // The entry may be from an earlier schema, which did not drop or convert a field.
  const storedToday = run(stored)
  const paths = differences(sent, stored).filter(path => storedToday === FAILED || !isSameAt(path, sent, storedToday))
  if (paths.length === 0) return true
  const isAbsent = (path: Path) => valueAt(source, path) === undefined
  if (paths.some(path => !isAbsent(path) || valueAt(sent, path) === undefined)) return false

  const now = Date.now()
  const again = run(given)
  if (again === FAILED) return false

  // The schema must fill the fields without the ones that it has dropped. A salted hash of those also differs at each run.
  // A default can be a whole object, so each path is cut to the outermost field that the record lacks.
  const absent = paths.map(path => path.slice(0, path.findIndex((_, i) => isAbsent(path.slice(0, i + 1))) + 1))
  const refilled = run(withValues(sent, absent, undefined))
  const isRefilled = paths.every(path => valueAt(refilled, path) !== undefined)

  // After a rename, the schema rejects its output. But a default gives way to a given value, and a hash does not.
  if (!isRefilled) {
    const withStored = run(withValues(source, absent, stored))
    if (!paths.every(path => isSameAt(path, stored, withStored))) return false
  }

  // A clock that is cut to seconds or days looks constant. But a time that comes from a dropped field is no default.
  const hasDropped = differences(source, sent).some(path => valueAt(sent, path) === undefined)
  const isDefault = (path: Path) => (isRefilled ? isSameAt(path, sent, refilled) : !hasDropped)
  const isCurrentTime = (path: Path) => isDefault(path) && isTimeOf(now, valueAt(sent, path))
  const steady = paths.filter(path => isSameAt(path, sent, again) && !isCurrentTime(path))
  if (steady.length === 0) return true

  // A value such as an expiry changes only when the clock ticks. Without a wait, the answer would depend on chance.
  const claim = JSON.stringify([steady, steady.every(isDefault) ? [] : convertedFields(source, sent)])
  return remembered(clockFields, claim, () => {
    waitForClock()
    const later = run(given)
    return later !== FAILED && steady.every(path => !isSameAt(path, sent, later))
  })
}

/** The record is JSON, which a schema rejects where it takes a Date. Returns FAILED if it rejects Dates there too. */
function runWithDates(rerun: (record: unknown) => unknown, record: unknown): unknown {
  let result: unknown = FAILED
  const rejected = rejectedPaths(() => (result = rerun(copyOf(record))))
  if (rejected.length === 0) return result

  const revive = (_: string, value: unknown) =>
    typeof value === 'string' && new Date(value).toJSON() === value ? new Date(value) : value
  return attempt(() => rerun(withValues(record, rejected, JSON.parse(JSON.stringify(record), revive))))
}

/** A rerun of an import must not wait for each record. */
function remembered(answers: Map<string, boolean>, claim: string, check: () => boolean): boolean {
  const known = answers.get(claim)
  if (known !== undefined) return known

  const answer = check()
  if (answers.size >= MAX_CLOCK_FIELDS) answers.clear()
  if (claim.length <= MAX_CLAIM_LENGTH) answers.set(claim, answer)
  return answer
}

/** Senders choose the names of unlisted fields, so these bound the memory. */
const MAX_CLOCK_FIELDS = 100
const MAX_CLAIM_LENGTH = 4096

/** The given fields that the schema has dropped or changed. With other ones, it could take the time from the record. */
function convertedFields(source: unknown, sent: unknown): unknown[] {
  return differences(source, sent).map(path => {
    const value = valueAt(source, path)
    return [path, typeof value, Boolean(value)]
  })
}

/**
 * Whether a default that two runs agree on may still be generated, because it has the current time. A clock that is cut to
 * days can also give another date, such as an expiry. A stand-in such as '1970-01-01' or '9999-12-31' comes from no clock.
 */
export function mayBeFromClock(value: unknown): boolean {
  if (isContainer(value)) return Object.values(value).some(mayBeFromClock)
  return isTimeOf(Date.now(), value) || (typeof value === 'string' && /^20[2-9]\d-\d\d\b/.test(value))
}

const SECOND_MS = 1000
const MINUTE_MS = 60_000
const UNITS_MS = [1, SECOND_MS, MINUTE_MS, 60 * MINUTE_MS, 24 * 60 * MINUTE_MS]
const MAX_EXPIRY_SECONDS = 2 * 366 * 24 * 3600

/** Waits until a clock would give other `values`. An expiry in seconds looks constant until the next second. */
export function waitForClockOf(values: readonly unknown[]): void {
  const now = Date.now() / SECOND_MS
  const mayBeExpiry = values.some(value => typeof value === 'number' && Math.abs(value - now) < MAX_EXPIRY_SECONDS)
  waitForClock(mayBeExpiry ? SECOND_MS : undefined)
}

/** Whether the value is `now`, cut to a unit. It may be in seconds, in milliseconds, or a date in UTC or local time. */
function isTimeOf(now: number, value: unknown): boolean {
  if (typeof value !== 'number' && typeof value !== 'string') return false
  const times = [Number(value), Number(value) * SECOND_MS, Date.parse(`${value}`), Date.parse(`${value}Z`)]
  const localNow = now - new Date(now).getTimezoneOffset() * MINUTE_MS
  const cuts = UNITS_MS.flatMap(unit => [now - (now % unit), localNow - (localNow % unit)])
  // Seconds can also be rounded up.
  return [...cuts, Math.ceil(now / SECOND_MS) * SECOND_MS].some(time => times.includes(time))
}
