/* Tells the values that a schema generates, such as an id or the time, from those that it takes or derives from a record. */

import { aligned } from './aligned.js'
import { attempt, copyOf, differences, FAILED, isContainer, isSameAt, type Path, setAt, valueAt } from './json-tree.js'

/**
 * Whether `stored` and `sent` came from the same record. `given` is the record that became `sent`, and `rerun` returns what
 * the log would store for a record. A constant default must be equal, because the first record may have had another value.
 * `clockFields` belongs to one encoding, and remembers what the wait for the clock has shown.
 */
export function differOnlyInGenerated(
  stored: unknown,
  sent: unknown,
  given: unknown,
  rerun: (record: unknown) => unknown,
  clockFields: Map<string, boolean>,
): boolean {
  const run = (record: unknown) => attempt(() => rerun(copyOf(record)))
  const source = aligned(given, sent)

  // The entry may be from an earlier schema, which did not drop or convert a field.
  const storedToday = run(stored)
  const paths = differences(sent, stored).filter(path => storedToday === FAILED || !isSameAt(path, sent, storedToday))
  if (paths.length === 0) return true
  if (paths.some(path => valueAt(source, path) !== undefined || valueAt(sent, path) === undefined)) return false

  // `given` is JSON, which a schema rejects if it takes a Date. Without a dropped field, nothing can have been renamed.
  const again = run(given)
  if (again === FAILED) return differences(source, sent).every(path => valueAt(sent, path) !== undefined)

  // The schema must fill the fields without the ones that it has dropped. A salted hash of those also differs at each run.
  const refilled = run(withValues(sent, paths, undefined))
  const isRefilled = paths.every(path => valueAt(refilled, path) !== undefined)

  // After a rename, the schema rejects its output. But a default gives way to a given value, and a hash does not.
  if (!isRefilled) {
    const withStored = run(withValues(source, paths, stored))
    if (!paths.every(path => isSameAt(path, stored, withStored))) return false
  }

  // What is the same in two runs may be a time, or a default that is newer than the entry.
  const isDefault = (path: Path) => isRefilled && isSameAt(path, sent, refilled)
  const isTimeOrNew = (path: Path) =>
    valueAt(stored, path) === undefined || (isTime(valueAt(stored, path)) && isTime(valueAt(sent, path)))
  const steady = paths.filter(path => isSameAt(path, sent, again) && !(isDefault(path) && isTimeOrNew(path)))
  if (steady.length === 0) return true

  // Anything else must come from the clock. Without a wait, the answer would depend on whether it ticked between the runs.
  const claim = JSON.stringify([steady, steady.every(isDefault) ? [] : convertedFields(source, sent)])
  return remembered(clockFields, claim, () => {
    waitForClock()
    const later = run(given)
    return later !== FAILED && steady.every(path => !isSameAt(path, sent, later))
  })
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

/** Copies `record`, with the values that `from` has at these paths. */
function withValues(record: unknown, paths: readonly Path[], from: unknown): unknown {
  let copy = copyOf(record)
  for (const path of paths)
    if (isContainer(valueAt(copy, path.slice(0, -1)))) copy = setAt(copy, path, valueAt(from, path))
  return copy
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
