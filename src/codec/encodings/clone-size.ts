import { MAX_DEPTH } from '../../common/depth.js'
import { assertMayFit } from '../../common/entry-limit.js'
import { types } from '../../util/builtins.js'
import { isObject } from '../../util/plain-object.js'

/** A value below this count needs no second one. It is no more than the excess that assertMayFit() allows. */
const QUICK_COUNT = 1 << 20

/** Throws WAL_ENTRY_TOO_LARGE if the strings and bytes of a value show that its structured clone is far too large. */
export function assertCloneMayFit(data: unknown, maxEntryBytes: number): void {
  // V8 stores a shared object once. Recording the visited ones is slow, so the first count does without.
  if (countDown(data, QUICK_COUNT, 1, undefined) >= 0) return
  assertMayFit(-countDown(data, 0, 1, new Set()), maxEntryBytes)
}

/**
 * Subtracts the size of `value` from `left`. With `visited`, it subtracts a lower bound of the whole clone. Without, it
 * counts a shared object each time, and stops below zero or at a cycle.
 */
function countDown(value: unknown, left: number, depth: number, visited: Set<object> | undefined): number {
  if (typeof value === 'string') return left - value.length
  if (!isObject(value) || (visited === undefined ? left < 0 : visited.has(value))) return left - 1
  if (depth > MAX_DEPTH) return visited === undefined ? -1 : left
  visited?.add(value)

  let rest = left - 1
  if (Object.getPrototypeOf(value) === Object.prototype) {
    for (const key in value) rest = countDown(value[key], rest, depth + 1, visited)
  } else if (ArrayBuffer.isView(value)) {
    rest -= value.byteLength
  } else {
    for (const member of membersOf(value)) rest = countDown(member, rest, depth + 1, visited)
  }
  return rest
}

function membersOf(value: object): Iterable<unknown> {
  if (Array.isArray(value)) return Object.values(value)
  if (types.isMap(value)) return [...value.keys(), ...value.values()]
  return types.isSet(value) ? value : Object.values(value)
}
