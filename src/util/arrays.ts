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
