import { types } from 'node:util'

/**
 * Converts a decoded state to what JSON.stringify() prints without loss. A value that JSON lacks becomes an object with
 * one property that names its type, such as `{ "$bigint": "12" }`. docs/reference/cli.md lists them.
 */
export function toJsonValue(value: unknown, ancestors = new Set<object>()): unknown {
  if (value === undefined) return { $undefined: true }
  if (typeof value === 'bigint') return { $bigint: String(value) }
  if (typeof value === 'number' && !Number.isFinite(value)) return { $number: String(value) }
  if (typeof value !== 'object' || value === null) return value
  if (ancestors.has(value)) return { $cycle: true }

  ancestors.add(value)
  const converted = convertObject(value, member => toJsonValue(member, ancestors))
  ancestors.delete(value)
  return converted
}

function convertObject(value: object, convert: (member: unknown) => unknown): unknown {
  if (Array.isArray(value)) return Array.from(value, convert)
  // Pairs, because a key can have any type, and an object would reorder numeric ones.
  if (types.isMap(value)) return { $map: Array.from(value, pair => pair.map(convert)) }
  if (types.isSet(value)) return { $set: Array.from(value, convert) }
  if (types.isDate(value)) return { $date: value.toJSON() }
  if (types.isRegExp(value)) return { $regexp: String(value) }
  if (types.isNativeError(value)) return { $error: String(value) }
  if (types.isBoxedPrimitive(value)) return convert(value.valueOf())
  if (types.isAnyArrayBuffer(value)) return { $base64: Buffer.from(value).toString('base64') }
  if (types.isUint8Array(value) || types.isDataView(value))
    return { $base64: Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('base64') }
  if (types.isTypedArray(value)) return Array.from<unknown, unknown>(value, convert)
  return Object.fromEntries(Object.entries(value).map(([name, member]) => [name, convert(member)]))
}
