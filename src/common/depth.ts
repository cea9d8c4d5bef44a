/* The limit on how deeply a new value may be nested. Without one, the size of the stack would decide what can be read. */

import { types } from '../util/builtins.js'
import { isObject, isPlainObject } from '../util/plain-object.js'
import { context } from './encoding-context.js'
import { WalError } from './errors.js'

/**
 * A scalar has depth 0, and a container is one level deeper than its deepest member. With Node's default stack,
 * v8.deserialize() and JSON.stringify() fail at a few thousand levels.
 */
export const MAX_DEPTH = 256

/** A state contains the values of entries, so with their limit, one accepted entry could keep a view from saving. */
const MAX_STATE_DEPTH = 512

/** Completes a sentence whose subject is the value. */
export const TOO_DEEP = `is nested more than ${MAX_DEPTH} levels deep. Flatten it, or store it as text or bytes`

const STATE_TOO_DEEP = `is nested more than ${MAX_STATE_DEPTH} levels deep. Keep the objects of a tree or a chain in one Map, and let them refer to each other by id`

const depthLimit = () => (context.isState ? MAX_STATE_DEPTH : MAX_DEPTH)

/** Call this for a value that is too deep. Throws WAL_INVALID_ENTRY, except within asCopy(). */
export function refuseIfNew(): void {
  if (context.isCopy) return
  throw new WalError('WAL_INVALID_ENTRY', `The value ${context.isState ? STATE_TOO_DEEP : TOO_DEEP}`)
}

/** `json` may be invalid, so that a caller can ask before it parses. */
export function isJsonTooDeep(json: string): boolean {
  if (json.length <= 2 * MAX_DEPTH || countUpToLimit(json, '{') + countUpToLimit(json, '[') <= MAX_DEPTH) return false

  const limit = depthLimit()
  let depth = 0
  for (let i = 0; i < json.length && depth <= limit; i++) {
    const character = json[i]
    if (character === '"') i = closingQuote(json, i)
    else if (character === '{' || character === '[') depth++
    else if (character === '}' || character === ']') depth--
  }
  return depth > limit
}

/** Most texts have too few brackets to be deep, and indexOf() finds that out many times faster than a loop. */
function countUpToLimit(text: string, bracket: string): number {
  let count = 0
  for (let i = text.indexOf(bracket); i >= 0 && count <= MAX_DEPTH; i = text.indexOf(bracket, i + 1)) count++
  return count
}

/** The position of the quote that ends the string which begins at `start`, or the length of `json` if there is none. */
export function closingQuote(json: string, start: number): number {
  for (let end = json.indexOf('"', start + 1); ; end = json.indexOf('"', end + 1)) {
    if (end < 0) return json.length
    let backslashes = 0
    while (json[end - 1 - backslashes] === '\\') backslashes++
    if (backslashes % 2 === 0) return end
  }
}

/** Returns what an encoding stores inside an object other than an ordinary one, or undefined if it is no container. */
type MembersOf = (value: object) => Iterable<unknown> | undefined

/** What a custom encoding stores of a class instance is unknown, and an instance may refer to half of the heap. */
export function collectionMembers(value: object): Iterable<unknown> | undefined {
  if (Array.isArray(value)) return value
  if (Object.getPrototypeOf(value) === null) return Object.values(value)
  if (types.isMap(value)) return keysAndValues(value)
  return types.isSet(value) ? value : undefined
}

/** Omits scalars, which no check looks at. Listing those of a Map of strings costs more than serializing it. */
function keysAndValues(map: ReadonlyMap<unknown, unknown>): unknown[] {
  const members: unknown[] = []
  // Unlike for-of, this allocates no pairs before it is optimized.
  map.forEach((value, key) => {
    if (isObject(key)) members.push(key)
    if (isObject(value)) members.push(value)
  })
  return members
}

/** A cycle is not deep. Unless the value is refused, `membersOf` sees every object that is not ordinary, and `fieldsOf` all others. */
export function isValueTooDeep(data: unknown, membersOf: MembersOf = collectionMembers, fieldsOf?: MembersOf): boolean {
  if (!isObject(data)) return false
  const needsWalk = fieldsOf !== undefined || countDown(data, MAX_DEPTH, membersOf) < 0
  return needsWalk && walk(data, membersOf, fieldsOf ?? objectFields)
}

/** A plain object that has a prototype. An encoding may have to note one that has none. */
function isOrdinary(value: object): value is Record<string, unknown> {
  const prototype: unknown = Object.getPrototypeOf(value)
  return prototype === Object.prototype || (prototype !== null && isPlainObject(value))
}

function objectFields(value: object): unknown[] {
  const fields: unknown[] = []
  for (const key in value) {
    const field = (value as Record<string, unknown>)[key]
    if (isObject(field)) fields.push(field)
  }
  return fields
}

/** Most values have too few containers to be deep, which this finds out without allocating. It stops below zero. */
function countDown(value: object, allowed: number, membersOf: MembersOf): number {
  let left = allowed - 1
  if (!Array.isArray(value) && isOrdinary(value)) {
    for (const key in value) {
      const member = value[key]
      if (left >= 0 && isObject(member)) left = countDown(member, left, membersOf)
    }
  } else {
    for (const member of membersOf(value) ?? [])
      if (left >= 0 && isObject(member)) left = countDown(member, left, membersOf)
  }
  return left
}

/** Keeps the order of v8.serialize(). Like that, it enters an object only the first time that it meets it. */
function walk(data: object, membersOf: MembersOf, fieldsOf: MembersOf): boolean {
  const limit = depthLimit()
  let isTooDeep = false
  const visited = new Set<object>()
  /** For each level, the objects that are still to be entered, last first. */
  const levels = [[data]]

  // As a part of the loop below, V8 sometimes deoptimized this once for each object.
  function enter(value: object): void {
    const members = isOrdinary(value) ? fieldsOf(value) : membersOf(value)
    if (members === undefined) return
    if (levels.length > limit) isTooDeep = true

    const inner: object[] = []
    for (const member of members) if (isObject(member)) inner.push(member)
    // Only an object that contains others can be part of a cycle. Most contain none, and recording them would be slow.
    if (inner.length === 0) return
    visited.add(value)
    levels.push(inner.reverse())
  }

  // A new value is refused at the first level too many. Going on would take several times the memory of the value.
  while (levels.length > 0 && (!isTooDeep || context.isCopy)) {
    const value = levels.at(-1)!.pop()
    if (value === undefined) levels.pop()
    else if (!visited.has(value)) enter(value)
  }
  return isTooDeep
}
