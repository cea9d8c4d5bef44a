import { types } from 'node:util'
import { isObject } from '../../util/plain-object.js'

/** Repeating shared objects may make the output this many times longer, or as long as `ALWAYS_ALLOWED_LENGTH`. */
const MAX_GROWTH = 10
const ALWAYS_ALLOWED_LENGTH = 4 << 20

type Container = Record<string, unknown>

/** Where an object is printed: at `container[key]`, which is a member of `parent`. */
interface Place {
  readonly value: object
  readonly container: Container
  readonly key: string
  readonly parent: Place | undefined
  readonly depth: number
}

interface Layout {
  readonly json: unknown
  /** About how many characters it prints. */
  readonly length: number
  readonly hasReferences: boolean
}

/**
 * Converts a decoded state to what JSON.stringify() prints without loss. A value that JSON lacks becomes an object with
 * one property that names its type, such as `{ "$bigint": "12" }`. docs/reference/cli.md lists them.
 *
 * An object on a cycle is printed once. Any other is printed wherever it occurs, unless the output would outgrow the
 * snapshot, as it does exponentially if shared objects share others. Then every object is printed once.
 */
export function toJsonValue(state: unknown): unknown {
  const compact = layOut(state, () => true, Infinity)!
  if (!compact.hasReferences) return compact.json

  const cyclic = objectsOnCycles(state as object)
  const maxLength = Math.max(ALWAYS_ALLOWED_LENGTH, MAX_GROWTH * compact.length)
  return (layOut(state, value => cyclic.has(value), maxLength) ?? compact).json
}

/** Goes breadth first, so an object that is printed once stands at its shortest path. Returns undefined above `maxLength`. */
function layOut(state: unknown, isPrintedOnce: (value: object) => boolean, maxLength: number): Layout | undefined {
  const queue: Place[] = []
  const homes = new Map<object, Place>()
  let length = 0
  let hasReferences = false

  function fill(container: Container, parent: Place | undefined): Container {
    const depth = (parent?.depth ?? 0) + 1
    for (const key of Object.keys(container)) {
      const value = container[key]
      length += 2 * depth + key.length + (typeof value === 'string' ? value.length : 1)
      if (isObject(value)) queue.push({ value, container, key, parent, depth })
      else container[key] = convertPrimitive(value)
    }
    return container
  }

  const root = fill({ state }, undefined)
  for (const place of queue) {
    const { value, container, key } = place
    const home = homes.get(value)
    if (home !== undefined) {
      container[key] = referenceTo(home, place)
      hasReferences = true
      continue
    }
    if (isPrintedOnce(value)) homes.set(value, place)
    container[key] = types.isBoxedPrimitive(value) ? convertPrimitive(value.valueOf()) : fill(shallowCopy(value), place)
    if (length > maxLength) return undefined
  }
  return { json: root.state, length, hasReferences }
}

function referenceTo(home: Place, from: Place): object {
  let ancestor: Place | undefined = from
  while (ancestor !== undefined && ancestor !== home) ancestor = ancestor.parent
  return { ...(ancestor !== undefined && { $cycle: true }), $ref: pointerTo(home) }
}

/** A JSON Pointer (RFC 6901) into the command's output. */
function pointerTo({ parent, key }: Place): string {
  return `${parent === undefined ? '' : pointerTo(parent)}/${key.replaceAll('~', '~0').replaceAll('/', '~1')}`
}

/** Finds the strongly connected components with Tarjan's algorithm. It recurses as deeply as the decoder has. */
function objectsOnCycles(root: object): Set<object> {
  const cyclic = new Set<object>()
  /** The objects whose component is not complete yet. */
  const open: object[] = []
  /** The position of each visited object in `open`, or Infinity once it has left. */
  const positions = new Map<object, number>()

  /** Returns the lowest position that `value` leads to. */
  function visit(value: object): number {
    const position = open.push(value) - 1
    positions.set(value, position)
    let lowest = Infinity
    for (const member of Object.values(shallowCopy(value)))
      if (isObject(member)) lowest = Math.min(lowest, positions.get(member) ?? visit(member))

    if (lowest <= position) cyclic.add(value)
    if (lowest < position) return lowest
    for (const member of open.splice(position)) positions.set(member, Infinity)
    return Infinity
  }

  visit(root)
  return cyclic
}

function convertPrimitive(value: unknown): unknown {
  if (value === undefined) return { $undefined: true }
  if (typeof value === 'bigint') return { $bigint: String(value) }
  return typeof value === 'number' && !Number.isFinite(value) ? { $number: String(value) } : value
}

/** Returns a new array or plain object, whose members are not converted yet. */
function shallowCopy(value: object): Container {
  if (types.isAnyArrayBuffer(value)) return { $base64: Buffer.from(value).toString('base64') }
  if (types.isUint8Array(value) || types.isDataView(value))
    return { $base64: Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('base64') }
  if (Array.isArray(value) || types.isTypedArray(value)) return Array.from<unknown>(value) as unknown as Container
  // Pairs, because a key can have any type, and an object would reorder numeric ones.
  if (types.isMap(value)) return { $map: Array.from(value) }
  if (types.isSet(value)) return { $set: Array.from(value) }
  if (types.isDate(value)) return { $date: value.toJSON() }
  if (types.isRegExp(value)) return { $regexp: String(value) }
  if (types.isNativeError(value)) return { $error: String(value) }
  return { ...value }
}
