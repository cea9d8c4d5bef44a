import { nextTurn } from './timers.js'

/** Strings that are merged between two event loop iterations. */
const SLICE = 16_384

/**
 * The first `limit` distinct strings, in the order of `Array.prototype.sort()`. No page may repeat one of its own
 * strings. A merge sort that yields to the event loop and needs memory in proportion to its result.
 */
export async function sortedDistinct(pages: AsyncIterable<string[]>, limit: number): Promise<string[]> {
  // Each run is more than twice as long as the next, so a string takes part in few merges.
  const runs: string[][] = []
  for await (const page of pages) {
    const bound = runs[0]?.[limit - 1]
    let run = (bound === undefined ? page : page.filter(value => value < bound)).sort().slice(0, limit)
    while (runs.length > 0 && runs.at(-1)!.length <= 2 * run.length) run = await merge(runs.pop()!, run, limit)
    if (run.length > 0) runs.push(run)
  }
  let sorted = runs.pop() ?? []
  while (runs.length > 0) sorted = await merge(runs.pop()!, sorted, limit)
  return sorted
}

async function merge(left: readonly string[], right: readonly string[], limit: number): Promise<string[]> {
  const merged: string[] = []
  for (let l = 0, r = 0; merged.length < limit && (l < left.length || r < right.length); ) {
    const value = r === right.length || (l < left.length && left[l]! <= right[r]!) ? left[l++]! : right[r]!
    if (r < right.length && right[r] === value) r++
    if (merged.push(value) % SLICE === 0) await nextTurn()
  }
  return merged
}
