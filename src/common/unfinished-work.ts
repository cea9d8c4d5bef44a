/*
 * Recognizes work that a callback has returned instead of finishing it. An arrow function returns its last value by
 * accident, so everything else must stay allowed: a method `subscribe` or `pipe` would also match clients and loggers.
 */

import { discardIfPromise, isThenable } from '../util/promises.js'

export type WorkKind =
  | 'a promise'
  | 'a function'
  | 'an iterator'
  | 'an Observable'
  | 'a Subject'
  | 'an open Subscription'

export interface UnfinishedWork {
  readonly kind: WorkKind
  /** The whole result, as in "an array with a promise". */
  readonly description: string
}

/** The items at each end of an array that are checked in addition to one for each entry. */
const EXTRA_ITEMS = 8

/**
 * Looks at `result`, and at the items of an array. An array can be a state that grows with every call, and scanning that
 * would make a run quadratic. So only its two ends are checked, and only the first and last item of an array in it.
 */
export function findUnfinishedWork(result: unknown, entryCount = 1): UnfinishedWork | undefined {
  if (isPrimitive(result)) return undefined
  if (!isArray(result)) {
    const kind = kindOf(result)
    if (kind === 'a promise') discardIfPromise(result)
    return kind && { kind, description: kind }
  }

  const kind = findAtEnds(result, entryCount + EXTRA_ITEMS, kindOf)
  if (kind === undefined) return undefined
  // None of their rejections may end the process.
  for (const item of result.flatMap(item => (isArray(item) ? item : [item]))) {
    if (kindOf(item) === 'a promise') discardIfPromise(item)
  }
  return { kind, description: `an array with ${kind}` }
}

/** RxJS 7 gives the result of `subject.pipe()` a next() too. That is an ordinary Observable, which has an `operator`. */
export function isSubject(observable: object): boolean {
  return hasMethod(observable, 'next') && Reflect.get(observable, 'operator') === undefined
}

/** Finds an HTTP response with a status of 400 or more, in the places that findUnfinishedWork() looks at. */
export function findFailedResponse(result: unknown, entryCount = 1): object | undefined {
  return isArray(result) ? findAtEnds(result, entryCount + EXTRA_ITEMS, asFailedResponse) : asFailedResponse(result)
}

function asFailedResponse(value: unknown): object | undefined {
  if (isPrimitive(value)) return undefined
  try {
    return (httpStatusOf(value as object) ?? 0) >= 400 ? (value as object) : undefined
  } catch {
    return undefined // A revoked or strict Proxy.
  }
}

/** Recognizes the responses of fetch(), axios, node:http, got and undici's request(). Plain data with a status is none. */
export function httpStatusOf(value: object): number | undefined {
  // Unlike `instanceof`, the tag also matches the Response of a package, and does not make Node.js load its fetch().
  if (Reflect.get(value, Symbol.toStringTag) === 'Response') return (value as Response).status
  // The response of axios is a plain object, but its headers have a tag, which stored data cannot have.
  if ('status' in value && 'headers' in value && Object(value.headers)[Symbol.toStringTag] === 'AxiosHeaders')
    return value.status as number
  if (!('statusCode' in value) || typeof value.statusCode !== 'number') return undefined
  const isReadable = hasMethod(value, 'read') || hasMethod(Object(Reflect.get(value, 'body')), 'read')
  return isReadable ? value.statusCode : undefined
}

function findAtEnds<Found>(
  items: readonly unknown[],
  count: number,
  match: (item: unknown) => Found | undefined,
): Found | undefined {
  const { length } = items
  for (let i = 0; i < length; i++) {
    if (i === count) i = Math.max(i, length - count)
    const item = items[i]
    const found = isArray(item) ? (match(item[0]) ?? match(item.at(-1))) : match(item)
    if (found !== undefined) return found
  }
  return undefined
}

function kindOf(value: unknown): WorkKind | undefined {
  if (isPrimitive(value)) return undefined
  try {
    return typeof value === 'function' ? 'a function' : kindOfObject(value as object)
  } catch {
    return undefined // A revoked or strict Proxy is no work. Its error must not turn a finished call into a failure.
  }
}

function kindOfObject(object: object): WorkKind | undefined {
  if (isThenable(object)) return 'a promise'

  if (isObservable(object)) return isSubject(object) ? 'a Subject' : 'an Observable'

  if (isOpenSubscription(object)) return 'an open Subscription'

  const isIterable = Symbol.iterator in object || Symbol.asyncIterator in object
  return isIterable && hasMethod(object, 'next') ? 'an iterator' : undefined
}

function isObservable(object: object): boolean {
  // The web platform's Observable, which RxJS 9 uses, has only its tag.
  if (hasMethod(object, 'subscribe') && Reflect.get(object, Symbol.toStringTag) === 'Observable') return true

  // A polyfill can define the symbol before or after RxJS has chosen between the two names.
  const { observable } = Symbol as { observable?: symbol }
  return hasMethod(object, '@@observable') || (observable !== undefined && hasMethod(object, observable))
}

/** The client of a message broker can have `unsubscribe` and `closed` too, but it also has `subscribe`. */
function isOpenSubscription(object: object): boolean {
  return hasMethod(object, 'unsubscribe') && !('subscribe' in object) && Reflect.get(object, 'closed') === false
}

function isArray(value: unknown): value is readonly unknown[] {
  try {
    return Array.isArray(value)
  } catch {
    return false // A revoked Proxy, such as a finished draft of Immer.
  }
}

function isPrimitive(value: unknown): boolean {
  return value === null || (typeof value !== 'object' && typeof value !== 'function')
}

/** The name alone would not do, because an entry's data can have any name, and could then stop its consumer. */
function hasMethod(value: object, name: PropertyKey): boolean {
  return name in value && typeof Reflect.get(value, name) === 'function'
}
