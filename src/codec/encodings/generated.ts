/* Tells the values that a schema generates, such as an id or the time, from those that it takes or derives from a record. */

import { attempt, copyOf, differences, FAILED, isSameAt, type Path, setAt, valueAt } from './json-tree.js'

/**
 * Whether `stored` and `sent` came from the same record. `given` is the record that became `sent`, and `rerun` returns what
 * the log would store for a record. A constant default must be equal, because the first record may have had another value.
 */
export function differOnlyInGenerated(
  stored: unknown,
  sent: unknown,
  given: unknown,
  rerun: (record: unknown) => unknown,
): boolean {
  const run = (record: unknown) => attempt(() => rerun(copyOf(record)))
  const wasNotGiven = (path: Path) => valueAt(given, path) === undefined
  let paths = differences(sent, stored)

  // Entries that were stored before the schema dropped a field still have it.
  const isDropped = (path: Path) => valueAt(sent, path) === undefined && isSameAt(path, stored, given)
  if (paths.some(isDropped)) {
    const storedToday = run(stored)
    paths = paths.filter(path => !isDropped(path) || storedToday === FAILED || valueAt(storedToday, path) !== undefined)
  }
  if (paths.length === 0) return true

  // `given` is JSON, which a schema rejects if it takes a Date. Without a dropped field, nothing can have been renamed.
  const again = run(given)
  if (again === FAILED)
    return paths.every(wasNotGiven) && differences(given, sent).every(path => valueAt(sent, path) !== undefined)
  paths = paths.filter(path => isSameAt(path, sent, again))
  if (paths.length === 0) return true

  // What remains is the same in two runs. That may be a time, or a default that is newer than the entry.
  const mayBeDefault = (path: Path) =>
    valueAt(stored, path) === undefined || (isTime(valueAt(stored, path)) && isTime(valueAt(sent, path)))
  if (!paths.every(mayBeDefault)) return false
  if (paths.every(wasNotGiven)) {
    const refilled = run(paths.reduce((record, path) => setAt(record, path, undefined), copyOf(sent)))
    if (paths.every(path => isSameAt(path, sent, refilled))) return true
  }

  // A schema that renames a field cannot refill its own output.
  if (!paths.every(path => isTime(valueAt(sent, path))) || paths.some(path => !wasNotGiven(path))) return false
  waitForClock()
  const later = run(given)
  return later !== FAILED && paths.every(path => !isSameAt(path, sent, later))
}

/** September 2001 in seconds. */
const MIN_TIME = 1e9

function isTime(value: unknown): boolean {
  if (typeof value === 'number') return value >= MIN_TIME
  return typeof value === 'string' && /\d{4}/.test(value) && !Number.isNaN(Date.parse(value))
}

const CLOCK_STEP_MS = 2

/** Blocks until Date.now() has changed, because encoding is synchronous. Callers keep this rare. */
export function waitForClock(): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, CLOCK_STEP_MS)
}
