/* Copies and compares the values that a schema takes and returns. As in JSON, an undefined field counts as absent. */

import { builtin } from '../../util/builtins.js'
import { isObject, isPlainObject } from '../../util/plain-object.js'

export type Path = readonly (string | number)[]
type Container = Record<string | number, unknown>

/** The result of attempt() if its function throws. */
export const FAILED: unique symbol = Symbol('failed')

export function attempt(run: () => unknown): unknown {
  try {
    return run()
  } catch {
    return FAILED
  }
}

/** A plain object or an array. This runs for every record, and reading `constructor` is cheaper than getPrototypeOf(). */
export function isContainer(value: unknown): value is Container {
  return isObject(value) && (value.constructor === Object || Array.isArray(value) || isPlainObject(value))
}

/** Copies the containers, and shares all other values. Returns a cyclic value itself, which overflows the stack. */
export function copyOf(value: unknown): unknown {
  try {
    return copyContainers(value)
  } catch {
    return value
  }
}

function copyContainers(value: unknown): unknown {
  if (!isContainer(value)) return value
  if (Array.isArray(value)) return value.map(copyContainers)
  const copy = { ...value }
  for (const key in copy) if (isObject(copy[key])) copy[key] = copyContainers(copy[key])
  return copy
}

/** What a reader would get, or FAILED. */
export function asJson(value: unknown): unknown {
  return attempt(() => JSON.parse(JSON.stringify(value)))
}

export function valueAt(root: unknown, path: Path): unknown {
  return path.reduce(fieldOf, root)
}

function fieldOf(value: unknown, key: string | number): unknown {
  if (!isObject(value)) return undefined
  return Object.hasOwn(value, key) || !isContainer(value) ? value[key] : undefined
}

/** Modifies and returns `root`, unless the path is empty. Undefined deletes the field. The parent must be a container. */
function setAt(root: unknown, path: Path, value: unknown): unknown {
  const key = path.at(-1)
  if (key === undefined) return value
  const parent = valueAt(root, path.slice(0, -1)) as Container
  if (value === undefined) delete parent[key]
  // An assignment to __proto__ would replace the prototype.
  else Object.defineProperty(parent, key, { value, enumerable: true, writable: true, configurable: true })
  return root
}

/** Copies `record`, with the values that `from` has at these paths. */
export function withValues(record: unknown, paths: readonly Path[], from: unknown): unknown {
  let copy = copyOf(record)
  for (const path of paths)
    if (path.length === 0 || isContainer(valueAt(copy, path.slice(0, -1))))
      copy = setAt(copy, path, valueAt(from, path))
  return copy
}

/** Returns the path of each scalar, instance or whole container that differs. */
export function differences(a: unknown, b: unknown): Path[] {
  const found: Path[] = []
  const path: (string | number)[] = []
  function visit(a: unknown, b: unknown): void {
    if (a === b) return
    if (!isContainer(a) || !isContainer(b) || lengthOf(a) !== lengthOf(b)) {
      const isEqual = isObject(a) && isObject(b) ? builtin('util').isDeepStrictEqual(a, b) : Object.is(a, b)
      if (!isEqual) found.push([...path])
      return
    }
    for (const key of Array.isArray(a) ? a.keys() : Object.keys({ ...a, ...b })) {
      path.push(key)
      visit(fieldOf(a, key), fieldOf(b, key))
      path.pop()
    }
  }
  visit(a, b)
  return found
}

export function isSame(a: unknown, b: unknown): boolean {
  return differences(a, b).length === 0
}

export function isSameAt(path: Path, a: unknown, b: unknown): boolean {
  return isSame(valueAt(a, path), valueAt(b, path))
}

function lengthOf(value: object): number {
  return Array.isArray(value) ? value.length : -1
}

/** What a schema has done. An output that holds a Date or another instance counts as converted. */
export type Change = 'none' | 'dropped' | 'converted'

/** Decides the common cases without allocating. */
export function changeOf(input: unknown, output: unknown): Change {
  if (!isObject(output)) return Object.is(input, output) ? 'none' : 'converted'
  if (!isContainer(output) || !isObject(input) || lengthOf(input) !== lengthOf(output)) return 'converted'

  let change: Change = 'none'
  if (Array.isArray(output)) {
    for (let i = 0; i < output.length && change !== 'converted'; i++) {
      const inner = changeOf(input[i], output[i])
      if (inner !== 'none') change = inner
    }
    return change
  }

  let fields = 0
  for (const key in output) {
    if (output[key] !== undefined) fields++
    const inner = changeOf(input[key], output[key])
    if (inner === 'converted') return inner
    if (inner === 'dropped') change = inner
  }
  for (const key in input) if (input[key] !== undefined) fields--
  // The output has the values of an instance's getters, and JSON would not.
  return fields === 0 && isContainer(input) ? change : 'dropped'
}
