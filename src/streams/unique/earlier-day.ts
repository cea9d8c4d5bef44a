/** Earlier, because a generator of rising ids would remember a later time. Two days, because a local day can have 25 hours. */
const SHIFT_MS = 2 * 86_400_000

/** Replaces the global `Date` during one synchronous call. Nothing else tells a clock from a constant with today's date. */
export function onEarlierDay<Result>(run: () => Result): Result {
  const original = Date
  const now = () => original.now() - SHIFT_MS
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
