import { nextTurn } from './timers.js'

/** Strings that are sorted or merged between two event loop iterations. */
const SLICE = 16_384

/** The first `limit` strings in the order of `Array.prototype.sort()`. A merge sort that yields to the event loop. */
export async function sortedPrefix(values: readonly string[], limit: number): Promise<string[]> {
  if (values.length <= SLICE) return values.toSorted().slice(0, limit)
  const middle = values.length >>> 1
  const left = await sortedPrefix(values.slice(0, middle), limit)
  await nextTurn()
  const right = await sortedPrefix(values.slice(middle), limit)
  const merged: string[] = []
  const length = Math.min(limit, left.length + right.length)
  for (let l = 0, r = 0; merged.length < length; ) {
    if (merged.length % SLICE === 0) await nextTurn()
    merged.push(r === right.length || (l < left.length && left[l]! <= right[r]!) ? left[l++]! : right[r++]!)
  }
  return merged
}
