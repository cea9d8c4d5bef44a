// Spreading an array into call arguments overflows the stack above roughly 125,000 elements. Use these functions for
// arrays that grow with the number of segments, epochs, findings or rows.

/** Like `Math.min(...values)`. */
export function minimum(values: readonly number[]): number {
  return values.reduce((min, value) => Math.min(min, value), Infinity)
}

/** Like `Math.max(...values)`. */
export function maximum(values: readonly number[]): number {
  return values.reduce((max, value) => Math.max(max, value), -Infinity)
}

/** Like `target.push(...items)`. */
export function pushAll<T>(target: T[], items: Iterable<T>): void {
  for (const item of items) target.push(item)
}

/** Returns the first position from `start` for which `isReached` is true, or `end`. It must be true for all later ones. */
export function bisect(start: number, end: number, isReached: (position: number) => boolean): number {
  let low = start
  let high = end
  while (low < high) {
    const middle = (low + high) >>> 1
    if (isReached(middle)) high = middle
    else low = middle + 1
  }
  return low
}
