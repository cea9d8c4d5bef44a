import { MAX_DEPTH } from '../../core/depth.js'
import { WalError } from '../../core/errors.js'
import { show } from '../../core/validate.js'
import { isPlainObject } from '../../util/plain-object.js'

/** What a key is set to. */
export interface Item {
  /** Frozen. */
  readonly value: unknown
  /** Estimates the length of the key and the value as JSON. In bytes, they take at most six times as much. */
  readonly size: number
}

/** A number, a boolean or null. */
const SCALAR_SIZE = 8
/** Two quotes or brackets, and a separator. */
const PUNCTUATION_SIZE = 3

/** A WeakMap slows down sharply at about two million keys. */
const MAX_REUSED = 500_000

/**
 * The objects that have been part of more than one value, such as the items of a list that grows. Each was valid at
 * `depth`, and is frozen. Most objects are set only once, and would only waste memory here.
 */
let reused = new WeakMap<object, { readonly size: number; readonly depth: number }>()
let reusedCount = 0

/** Thrown from within a value. The path is added on the way out, so that a valid value costs no string. */
class NotJson extends Error {
  path = ''
}

/**
 * Freezes and measures a value. This is stricter than json(), because a step must not be able to tell whether a value
 * has been read back from the changelog: a Date would be a Date until the next restart, and a string after it.
 */
export function toItem(key: string, value: unknown): Item {
  try {
    return { value, size: key.length + PUNCTUATION_SIZE + freeze(value, 0) }
  } catch (error) {
    if (!(error instanceof NotJson)) throw error
    const message = `Cannot set '${key}': value${error.path.slice(0, 100)} ${error.message}. A state store keeps only plain JSON: objects, arrays, strings, finite numbers, booleans and null.`
    throw new WalError('WAL_INVALID_ENTRY', message, { key })
  }
}

/** The size of setting a key to `item`, or of deleting it. */
export function sizeOf(key: string, item: Item | undefined): number {
  return item?.size ?? key.length + PUNCTUATION_SIZE
}

/** Returns the size. */
function freeze(value: unknown, depth: number): number {
  if (typeof value === 'string') return value.length + PUNCTUATION_SIZE
  if (Number.isFinite(value) || typeof value === 'boolean' || value === null) return SCALAR_SIZE
  if (typeof value !== 'object') throw new NotJson(`is ${show(value)}`)
  if (depth === MAX_DEPTH) throw new NotJson(`is circular, or more than ${MAX_DEPTH} levels deep`)
  const known = reused.get(value)
  if (known !== undefined && depth <= known.depth) return known.size

  const size = PUNCTUATION_SIZE + (Array.isArray(value) ? freezeElements(value, depth) : freezeProperties(value, depth))
  if (Object.isFrozen(value)) remember(value, size, depth)
  else Object.freeze(value)
  return size
}

function remember(value: object, size: number, depth: number): void {
  if (++reusedCount % MAX_REUSED === 0) reused = new WeakMap()
  reused.set(value, { size, depth })
}

function freezeElements(array: unknown[], depth: number): number {
  // Array.prototype is itself an array in every realm, and the prototype of a subclass is not.
  if (!Array.isArray(Object.getPrototypeOf(array))) throw new NotJson('is an instance of a subclass of Array')
  if (Object.values(array).length > array.length) throw new NotJson('is an array with named properties')

  let size = 0
  for (let i = 0; i < array.length; i++) size += freezeChild(i, array[i], depth)
  return size
}

function freezeProperties(object: object, depth: number): number {
  if (!isPlainObject(object)) throw new NotJson(`is ${show(object)}`)
  // After a restart, it would inherit properties such as 'constructor'.
  if (!('hasOwnProperty' in object)) throw new NotJson('has no prototype (copy it with { ...object })')

  let size = 0
  for (const name of Object.getOwnPropertyNames(object)) {
    const { value, get, enumerable } = Object.getOwnPropertyDescriptor(object, name)!
    if (get !== undefined || !enumerable) throw new NotJson(`has the getter or non-enumerable property '${name}'`)
    size += name.length + PUNCTUATION_SIZE + freezeChild(name, value, depth)
  }
  return size
}

function freezeChild(name: string | number, child: unknown, depth: number): number {
  try {
    return freeze(child, depth + 1)
  } catch (error) {
    if (error instanceof NotJson) error.path = (typeof name === 'number' ? `[${name}]` : `.${name}`) + error.path
    throw error
  }
}
