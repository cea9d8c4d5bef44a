import {
  asScope,
  checkOptions,
  integerOf,
  invalidOption,
  type OptionRule,
  rules,
  show,
  wrongType,
} from '../../core/validate.js'
import { isPlainObject } from '../../util/plain-object.js'
import type { KeyRange } from './types.js'

/** The keys from `start` up to, but without, `end`. */
export interface Span {
  readonly start: string
  /** Undefined if there is no upper bound. */
  readonly end: string | undefined
  readonly reverse: boolean
  /** Set only for all keys, if they may come in any order. */
  readonly isUnordered?: boolean
}

export interface Query extends Span {
  readonly limit: number
}

const bound: OptionRule = {
  must: "be a string. Pad a number to a fixed width, as in String(time).padStart(16, '0')",
  isType: value => typeof value === 'string',
}
const count = /* @__PURE__ */ integerOf(-1)
const limit: OptionRule = {
  must: 'be an integer of 0 or more, or Infinity or -1 for no limit',
  isType: count.isType,
  isValid: value => value === Infinity || count.isValid!(value),
}
const rangeRules = {
  prefix: /* @__PURE__ */ asScope(bound),
  gt: bound,
  gte: bound,
  lt: bound,
  lte: bound,
  reverse: rules.boolean,
  limit,
}

/** What entries() reads without an argument. A sweep in the order of insertion is faster, and needs nothing sorted. */
const EVERYTHING: Query = { start: '', end: undefined, reverse: false, limit: Infinity, isUnordered: true }

export function checkStateKey(key: string): string {
  if (typeof key === 'string') return key
  throw wrongType(`A key of a state store must be a string, got ${show(key)}`)
}

/** Those of keys() and entries(). An undefined one is refused, so that a missing id cannot select everyone's keys. */
export type RangeArguments = [range?: string | KeyRange]

export function toQuery(call: string, ...args: RangeArguments): Query {
  if (args.length === 0) return call === 'keys()' ? toQuery(call, '') : EVERYTHING
  const [range] = args
  if (range === undefined)
    throw invalidOption(`The prefix of ${call} is undefined. Pass a string, or omit the argument to read every key`)
  if (typeof range === 'string') return { start: range, end: endOf(range), reverse: false, limit: Infinity }
  if (!isPlainObject(range)) throw wrongType(`${call} takes a prefix or a range, got ${show(range)}`)
  checkOptions(call, range, rangeRules)

  const { prefix = '', gt, gte, lt, lte, reverse = false, limit = -1 } = range as KeyRange
  const low = gte ?? (gt === undefined ? '' : successorOf(gt))
  const high = lte === undefined ? lt : successorOf(lte)
  const prefixEnd = endOf(prefix)
  return {
    start: low > prefix ? low : prefix,
    end: high === undefined || (prefixEnd !== undefined && prefixEnd < high) ? prefixEnd : high,
    reverse,
    limit: limit === -1 ? Infinity : limit,
  }
}

/** The lowest string above `key`. */
function successorOf(key: string): string {
  return `${key}\0`
}

/** The lowest string above all that start with `prefix`, if there is one. */
function endOf(prefix: string): string | undefined {
  for (let i = prefix.length - 1; i >= 0; i--) {
    const code = prefix.charCodeAt(i)
    if (code < 0xffff) return prefix.slice(0, i) + String.fromCharCode(code + 1)
  }
  return undefined
}
