/* Pairs the elements of a list with those that a schema has sorted. The caller must check the result with the schema. */

import { isObject } from '../../util/plain-object.js'
import { isContainer, valueAt } from './json-tree.js'

/** Returns `input` with each list of objects in the order that it has in `output`, where a field shows that order. */
export function aligned(input: unknown, output: unknown): unknown {
  if (!isContainer(input) || !isContainer(output)) return input
  if (!Array.isArray(input))
    return Object.fromEntries(
      Object.entries(input).map(([name, field]) => [name, aligned(field, valueAt(output, [name]))]),
    )
  if (!Array.isArray(output) || input.length !== output.length) return input
  return reordered(input, output).map((item, i) => aligned(item, output[i]))
}

/** Uses the unconverted field that tells the most elements apart. Equal elements keep their order, as in a stable sort. */
function reordered(input: unknown[], output: unknown[]): unknown[] {
  let best = { items: input, distinct: 1 }
  for (const name of isContainer(output[0]) ? Object.keys(output[0]).slice(0, MAX_FIELDS) : []) {
    const groups = new Map<unknown, unknown[]>()
    for (const item of input.toReversed()) {
      const value = valueAt(item, [name])
      if (!groups.has(value)) groups.set(value, [])
      groups.get(value)!.push(item)
    }
    const items = output.map(item => groups.get(valueAt(item, [name]))?.pop())
    if (groups.size > best.distinct && items.every(isObject)) best = { items, distinct: groups.size }
  }
  return best.items
}

/** Keeps the cost linear if the first element has many fields and the others have few. */
const MAX_FIELDS = 16
