import { MAX_DEPTH } from '../../common/depth.js'
import { isPlainObject } from '../../util/plain-object.js'

/**
 * Describes the first part of `value` that would differ after JSON.stringify() and JSON.parse(), or returns undefined.
 * The description starts with the path, as in `.when is an instance of Date`.
 *
 * This is stricter than the json() encoding, which accepts a Date or a class instance. The type of a call promises that
 * the other side receives the same type. Only two changes are accepted, because `===` cannot detect them: an undefined
 * property is left out, and -0 becomes 0.
 */
export function jsonChange(value: unknown, ancestors: object[] = []): string | undefined {
  if (value === null || typeof value === 'string' || typeof value === 'boolean') return undefined
  if (typeof value === 'number') return Number.isFinite(value) ? undefined : ` is ${value}`
  if (value === undefined) return ' is undefined'
  if (typeof value !== 'object') return ` is a ${typeof value}`
  if (ancestors.includes(value)) return ' is a circular reference'
  if (ancestors.length === MAX_DEPTH) return ` is more than ${MAX_DEPTH} levels deep`

  ancestors.push(value)
  const change = Array.isArray(value) ? changeInArray(value, ancestors) : changeInObject(value, ancestors)
  ancestors.pop()
  return change
}

function changeInArray(array: readonly unknown[], ancestors: object[]): string | undefined {
  // Array.prototype is itself an array in every realm, and the prototype of a subclass is not.
  if (!Array.isArray(Object.getPrototypeOf(array))) return ` is an instance of ${array.constructor?.name || 'a class'}`

  for (let i = 0; i < array.length; i++) {
    const change = jsonChange(array[i], ancestors)
    if (change !== undefined) return `[${i}]${change}`
  }

  // The indexes come first among the keys.
  const property = Object.keys(array)[array.length]
  return property === undefined ? undefined : ` is an array with the property '${property}'`
}

function changeInObject(object: object, ancestors: object[]): string | undefined {
  if (!isPlainObject(object)) return ` is an instance of ${object.constructor?.name || 'a class'}`
  if (typeof object['toJSON'] === 'function') return ' has a toJSON() method'

  for (const key of Object.keys(object)) {
    const value = object[key]
    const change = value === undefined ? undefined : jsonChange(value, ancestors)
    if (change !== undefined) return `.${key}${change}`
  }
  return undefined
}
