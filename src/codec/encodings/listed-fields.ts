/* Standard Schema does not say which fields a schema lists. They are the ones that it reads. */

import { isObject } from '../../util/plain-object.js'
import { attempt, copyOf, FAILED, isContainer, setAt } from './json-tree.js'

interface Watched {
  /** What the schema gets. */
  readonly proxy: unknown
  /** Gains each field that the schema reads. */
  readonly read: unknown
}

/** Returns `input` without the fields that `parse` never reads, or all of it if `parse` cannot take a proxy. */
export function listedFields(input: unknown, parse: (value: unknown) => unknown): unknown {
  const listed = attempt(() => {
    const isInstance = isObject(input) && !isContainer(input) && !('toJSON' in input)
    const { proxy, read } = watch(isInstance ? { ...(input as object) } : input)
    // The copy reads what the schema passes on unchecked.
    copyOf(parse(proxy))
    return read
  })
  return listed === FAILED ? input : listed
}

function watch(value: unknown): Watched {
  if (!isContainer(value)) return { proxy: value, read: value }
  if (Array.isArray(value)) {
    const items = value.map(watch)
    return { proxy: items.map(item => item.proxy), read: items.map(item => item.read) }
  }

  const fields = new Map(Object.entries(value).map(([name, field]) => [name, watch(field)]))
  const read = {}
  const proxy = new Proxy(Object.fromEntries([...fields].map(([name, field]) => [name, field.proxy])), {
    get(target, name: string) {
      if (fields.has(name)) setAt(read, [name], fields.get(name)!.read)
      return target[name]
    },
  })
  return { proxy, read }
}
