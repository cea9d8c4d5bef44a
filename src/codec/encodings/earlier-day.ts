/**
 * 400 days and 01:01:01.001, so that each part of a date differs. The day is earlier, because a generator of rising ids
 * would remember a later time.
 */
const SHIFT_MS = 400 * 86_400_000 + 3_661_001

/** Replaces the global `Date` during one synchronous call. Nothing else tells a clock that is cut to days from a constant. */
export function onEarlierDay<Result>(run: () => Result): Result {
  const original = Date
  // A module that is loaded during the call may keep the replacement.
  const now = () => original.now() - (globalThis.Date === original ? 0 : SHIFT_MS)
  globalThis.Date = new Proxy(original, {
    construct: (_, values) => Reflect.construct(original, values.length > 0 ? values : [now()]),
    get: (_, name) => (name === 'now' ? now : Reflect.get(original, name)),
  })
  try {
    return run()
  } finally {
    globalThis.Date = original
  }
}
