import { types } from 'node:util'

/**
 * What JSON text would not give back: the first thing in `data` that JSON.stringify changes or drops without a word, as a sentence;
 * undefined when there is none. Members that are undefined are left out, as everybody expects of JSON, and what has a `toJSON` (a Date)
 * speaks for itself. `data` must have been stringified before: then it holds no circle.
 */
export function jsonLoss(data: unknown): string | undefined {
  return keepsAll(data) ? undefined : lossOf(data, 'data')
}

/** Most data lose nothing: whether they do is found out without making a sentence of the way there. */
function keepsAll(data: unknown): boolean {
  switch (typeof data) {
    case 'number':
      return Number.isFinite(data)
    case 'object':
      return data === null || objectKeepsAll(data)
    default:
      return typeof data !== 'function' && typeof data !== 'symbol'
  }
}

function objectKeepsAll(data: object): boolean {
  if (Array.isArray(data)) return arrayKeepsAll(data)
  const prototype: unknown = Object.getPrototypeOf(data)
  const isPlain = prototype === Object.prototype && typeof (data as { toJSON?: unknown }).toJSON !== 'function'
  if (!isPlain) return lossOfObject(data, 'data') === undefined
  for (const key in data) {
    const value = (data as Record<string, unknown>)[key]
    // Whose member it is matters only of what may lose something, and asking costs more than all else here.
    if (isKept(value) || !Object.hasOwn(data, key) || keepsAll(value)) continue
    return false
  }
  return true
}

/** What most members are, and no object. */
function isKept(value: unknown): boolean {
  return typeof value === 'string' || Number.isFinite(value) || typeof value === 'boolean' || value === undefined
}

function arrayKeepsAll(data: readonly unknown[]): boolean {
  for (let i = 0; i < data.length; i++) {
    const value = data[i]
    if (typeof value !== 'string' && (value === undefined || !keepsAll(value))) return false
  }
  return true
}

function lossOf(data: unknown, path: string): string | undefined {
  switch (typeof data) {
    case 'number':
      return Number.isFinite(data) ? undefined : `${path} is ${data}, which JSON turns into null`
    case 'function':
    case 'symbol':
      return `${path} is a ${typeof data}, which JSON leaves out`
    case 'object':
      return data === null ? undefined : lossOfObject(data, path)
    default:
      return undefined
  }
}

function lossOfObject(data: object, path: string): string | undefined {
  if (Array.isArray(data)) return lossOfArray(data, path)
  if (types.isDate(data)) return Number.isNaN(data.getTime()) ? `${path} is an invalid Date` : undefined
  if (ArrayBuffer.isView(data) || types.isAnyArrayBuffer(data)) return unlike(data, path)
  if (typeof (data as { toJSON?: unknown }).toJSON === 'function') return undefined
  const prototype = Object.getPrototypeOf(data)
  if (prototype !== Object.prototype && prototype !== null && hasHiddenContent(data)) return unlike(data, path)
  for (const key in data) {
    if (!Object.hasOwn(data, key)) continue
    const value = (data as Record<string, unknown>)[key]
    // Strings, booleans and undefined members are what most members are.
    if (typeof value === 'string' || value === undefined || typeof value === 'boolean') continue
    const loss = lossOf(value, `${path}.${key}`)
    if (loss !== undefined) return loss
  }
  return undefined
}

function lossOfArray(data: readonly unknown[], path: string): string | undefined {
  for (let i = 0; i < data.length; i++) {
    const loss =
      data[i] === undefined
        ? `${path}[${i}] is undefined, which JSON turns into null`
        : lossOf(data[i], `${path}[${i}]`)
    if (loss !== undefined) return loss
  }
  return undefined
}

/** What keeps its content elsewhere than in members of its own. */
function hasHiddenContent(data: object): boolean {
  const isKnown =
    types.isMap(data) ||
    types.isSet(data) ||
    types.isWeakMap(data) ||
    types.isWeakSet(data) ||
    types.isRegExp(data) ||
    types.isNativeError(data) ||
    types.isPromise(data)
  return isKnown || (Object.keys(data).length === 0 && !types.isBoxedPrimitive(data) && isOfClass(data))
}

/** A Blob, or what has private members only. An empty object of another realm (jest, vm) is plain: nothing is above its prototype. */
function isOfClass(data: object): boolean {
  return Symbol.iterator in data || Object.getPrototypeOf(Object.getPrototypeOf(data)) !== null
}

function unlike(data: object, path: string): string {
  return `${path} is an instance of ${data.constructor?.name ?? 'Object'}, whose content JSON does not keep`
}
