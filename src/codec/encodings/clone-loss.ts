import { builtin, types } from '../../util/builtins.js'
import { isPlainObject } from '../../util/plain-object.js'

/** The names that survive cloning, from StructuredSerializeInternal in the HTML standard. Any other becomes 'Error'. */
const ERROR_NAMES = ['Error', 'EvalError', 'RangeError', 'ReferenceError', 'SyntaxError', 'TypeError', 'URIError']
const ERROR_PROPERTIES = ['name', 'message', 'stack', 'cause']

/** Describes an object in `data` from which `v8.serialize()` silently drops something, or returns undefined. */
export function cloneLoss(data: unknown): string | undefined {
  const pending: object[] = []
  const visited = new Set<object>()
  const enqueue = (member: unknown) => {
    if (typeof member === 'object' && member !== null) pending.push(member)
  }

  enqueue(data)
  while (pending.length > 0) {
    const value = pending.pop()!
    if (visited.has(value)) continue

    const pendingBefore = pending.length
    if (isPlainObject(value)) {
      // This is the common case, and for-in allocates no array.
      for (const key in value) enqueue(value[key])
    } else {
      const loss = Array.isArray(value) ? undefined : instanceLoss(value)
      if (loss !== undefined) return loss
      for (const members of membersOf(value)) for (const member of members) enqueue(member)
    }

    // Only an object that contains others can be part of a cycle. Most contain none, and recording them would be slow.
    if (pending.length > pendingBefore) visited.add(value)
  }
  return undefined
}

/** Whether V8 stores the internal content of the object, and none of its properties. */
function isBuiltInType(value: object): boolean {
  return (
    types.isDate(value) ||
    types.isMap(value) ||
    types.isSet(value) ||
    ArrayBuffer.isView(value) ||
    types.isAnyArrayBuffer(value) ||
    types.isRegExp(value) ||
    types.isBoxedPrimitive(value)
  )
}

/** The values that V8 stores with an array or an instance. */
function membersOf(value: object): Iterable<unknown>[] {
  if (Array.isArray(value)) return [Object.values(value)]
  if (types.isMap(value)) return [value.keys(), value.values()]
  if (types.isSet(value)) return [value]
  if (types.isNativeError(value)) return [[value.cause]]
  return isBuiltInType(value) ? [] : [Object.values(value)]
}

function instanceLoss(value: object): string | undefined {
  if (types.isNativeError(value)) return describeDropped(value, droppedFromError(value))
  if (isBuiltInType(value)) return describeDropped(value, droppedFromBuiltIn(value))
  if (Object.keys(value).length > 0) return undefined
  return `An instance of ${className(value)} has no enumerable properties and would be stored as {}. Convert it first`
}

function droppedFromError(error: Error): string[] {
  const dropped = Object.getOwnPropertyNames(error).filter(name => !ERROR_PROPERTIES.includes(name))

  // V8 stores the message and the cause only if they are own data properties.
  for (const name of ['message', 'cause'] as const) {
    const isSet = error[name] !== undefined && error[name] !== ''
    if (isSet && Object.getOwnPropertyDescriptor(error, name)?.value === undefined) dropped.unshift(name)
  }
  if (!ERROR_NAMES.includes(error.name)) dropped.unshift('name')
  return dropped
}

function droppedFromBuiltIn(value: object): string[] {
  if (types.isTypedArray(value)) {
    // Listing the keys creates a string for each element. For a long array, it is faster to compare it with a new view.
    const isKnownPlain = value.length > 64 && builtin('util').isDeepStrictEqual(value, value.subarray())
    return isKnownPlain ? [] : Object.keys(value).slice(value.length)
  }
  if (types.isStringObject(value)) return Object.keys(value).slice(value.length)
  if (types.isRegExp(value) && value.lastIndex !== 0) return ['lastIndex', ...Object.keys(value)]
  return Object.keys(value)
}

function describeDropped(value: object, names: string[]): string | undefined {
  if (names.length === 0) return undefined
  return `An instance of ${className(value)} would be stored without these properties: ${names.join(', ')}. Copy what you need into a plain object`
}

function className(value: object): string {
  return value.constructor?.name ?? 'a class'
}
