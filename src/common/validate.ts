import { isObject } from '../util/plain-object.js'
import { printable } from '../util/printable.js'
import { asMessage, WalError } from './errors.js'
import type { Timestamp } from './types/entries.js'

/** A validation rule for one option. */
export interface OptionRule {
  /** Completes the error message "... must <text>". */
  readonly must: string
  /** A false result raises TypeError. */
  readonly isType: (value: unknown) => boolean
  /** A false result raises WAL_INVALID_OPTION. */
  readonly isValid?: (value: unknown) => boolean
  readonly required?: true
  /** The option limits which keys are read. Undefined is an error, so that a missing id cannot read everyone's. */
  readonly isScope?: true
  /** The value may hold a credential, so a message shows only its type. */
  readonly isSecret?: true
  /** Rules for nested options. */
  readonly options?: OptionRules
}

export type OptionRules = Readonly<Record<string, OptionRule>>

/** A rule for every option of `O`, so that an option without one does not compile. */
export type RulesFor<O> = OptionRules & Record<keyof NonNullable<O> & string, OptionRule>

const isNumber = (value: unknown) => typeof value === 'number'
const isInteger = (value: unknown) => Number.isSafeInteger(value)
const isLocation = (value: unknown) => typeof value === 'string' || (value instanceof URL && value.protocol === 'file:')
const hasMethods = (value: unknown, ...names: string[]) =>
  isObject(value) && names.every(name => typeof value[name] === 'function')

/** Apart from `rules`, so that a bundle of `lines()`, which needs no other, can leave them out. */
export const functionRule: OptionRule = { must: 'be a function', isType: value => typeof value === 'function' }

/** Rules shared by several calls. */
export const rules = {
  boolean: { must: 'be true or false', isType: value => typeof value === 'boolean' },
  function: functionRule,
  /** Duck-typed to accept signals from other realms and runtimes. */
  signal: {
    must: 'be an AbortSignal',
    isType: value => isObject(value) && typeof value.aborted === 'boolean',
  },
  path: { must: 'be a path or a file: URL', isType: isLocation, isValid: value => value !== '' },
  directory: {
    must: 'be the path or the file: URL of a directory',
    isType: value => isLocation(value) && value !== '',
  },
  lock: {
    must: 'be an object with acquire() and an optional kind of 1 to 64 characters',
    isSecret: true,
    isType: value => hasMethods(value, 'acquire'),
    isValid: value => {
      const { kind = 'custom' } = value as { kind?: unknown }
      return typeof kind === 'string' && /^.{1,64}$/.test(kind)
    },
  },
  fileSystem: {
    must: 'be a FileSystem from walrus-wal/testing',
    isType: value => hasMethods(value, 'open', 'list', 'stat', 'rename', 'lock'),
  },
  // Wrapped in a function because a top-level property access would prevent tree shaking.
  array: { must: 'be an array', isType: value => Array.isArray(value) },
  number: { must: 'be a number', isType: isNumber },
  index: { must: 'be an integer', isType: isNumber, isValid: isInteger },
  count: {
    must: 'be an integer of 1 or more',
    isType: isNumber,
    isValid: value => isInteger(value) && Number(value) > 0,
  },
  duration: {
    must: 'be a number of milliseconds above 0',
    isType: isNumber,
    isValid: value => Number.isFinite(value) && Number(value) > 0,
  },
  timeout: {
    must: 'be a number of milliseconds above 0, or Infinity to disable it',
    isType: isNumber,
    isValid: value => Number(value) > 0,
  },
  /** A timeout for which 0 means "do not wait". */
  waitTimeout: {
    must: 'be an integer of 0 or more, or Infinity',
    isType: isNumber,
    isValid: value => value === Infinity || (isInteger(value) && Number(value) >= 0),
  },
  timestamp: {
    must: 'be a number, a Date or a Temporal.Instant',
    isType: value => isNumber(toEpochMs(value as Timestamp)),
  },
  headers: { must: 'be a plain object of strings', isType: value => isObject(value) && !Array.isArray(value) },
} satisfies Record<string, OptionRule>

export function oneOf(...values: string[]): OptionRule {
  return {
    must: `be ${values.map(value => `'${value}'`).join(' or ')}`,
    isType: value => typeof value === 'string',
    isValid: value => values.includes(value as string),
  }
}

export function integerOf(min: number, max: number = Number.MAX_SAFE_INTEGER): OptionRule {
  return {
    must: max === Number.MAX_SAFE_INTEGER ? `be an integer of ${min} or more` : `be an integer from ${min} to ${max}`,
    isType: isNumber,
    isValid: value => isInteger(value) && Number(value) >= min && Number(value) <= max,
  }
}

export function asScope(rule: OptionRule): OptionRule {
  return { ...rule, isScope: true }
}

/** A rule for a nested options object. */
export function optionsOf(options: OptionRules): OptionRule {
  return secret({ must: 'be an options object', isType: value => isObject(value) && !Array.isArray(value), options })
}

/** Use it also where a client or an options object belongs, because a user may pass a URL or a token instead. */
export function secret(rule: OptionRule): OptionRule {
  return { ...rule, isSecret: true }
}

export function objectWith(...methods: string[]): OptionRule {
  return {
    must: `be an object with ${methods.map(name => `${name}()`).join(', ')}`,
    isType: value => hasMethods(value, ...methods),
    isSecret: true,
  }
}

/**
 * Validates an options object. Throws WAL_INVALID_OPTION for an unknown option or invalid value, and TypeError for a
 * wrong type. Undefined values are treated as absent, except for a scope.
 */
export function checkOptions<O>(call: string, options: O, ruleSet: NoInfer<RulesFor<O>>): void {
  if (options !== undefined && (!isObject(options) || Array.isArray(options)))
    throw wrongType(`${call} takes an options object, got ${showType(options)}`)
  // Fast path for appends without options.
  if (options === undefined && !hasRequired(ruleSet)) return
  checkAll(call, options ?? {}, ruleSet)
}

/** Caches whether a rule set has a required option. */
const hasRequiredCache = new WeakMap<OptionRules, boolean>()

function hasRequired(ruleSet: OptionRules): boolean {
  let found = hasRequiredCache.get(ruleSet)
  if (found === undefined) {
    found = Object.values(ruleSet).some(({ required }) => required === true)
    hasRequiredCache.set(ruleSet, found)
  }
  return found
}

/** Validates a positional argument. */
export function checkArgument(call: string, name: string, value: unknown, rule: OptionRule): void {
  const message = () => `Argument '${name}' of ${call} ${violation(value, rule)}`
  if (!rule.isType(value)) throw wrongType(message())
  if (rule.isValid && !rule.isValid(value)) throw invalidOption(message())
}

export function invalidOption(message: string): WalError {
  return new WalError('WAL_INVALID_OPTION', message)
}

/** Creates a TypeError with Node's ERR_INVALID_ARG_TYPE code. */
export function wrongType(message: string, options?: ErrorOptions): TypeError {
  return Object.assign(new TypeError(asMessage(message), options), { code: 'ERR_INVALID_ARG_TYPE' })
}

export const USE_LINES =
  "To store each line of a byte stream, pass { input: 'lines' } to writable(), transform() or appendTo()"

/** Follows a refusal of `value`. Without it, users decode the stream as text, and store its blocks as entries. */
export function adviceForBytes(value: unknown): string {
  return ArrayBuffer.isView(value) ? `. ${USE_LINES}` : ''
}

function checkAll(call: string, options: object, ruleSet: OptionRules, parent?: string): void {
  const named = (name: string) => (parent === undefined ? name : `${parent}.${name}`)
  for (const name of Object.keys(options)) {
    const value = (options as Record<string, unknown>)[name]
    const rule = Object.hasOwn(ruleSet, name) ? ruleSet[name] : undefined
    if (!rule)
      throw invalidOption(`${call} has no option '${named(name)}'. Valid options: ${Object.keys(ruleSet).join(', ')}`)
    if (value !== undefined) checkOption(call, named(name), value, rule)
    else if (rule.isScope)
      throw invalidOption(
        `Option '${name}' of ${call} is undefined. Pass a string, or omit the option to read every key`,
      )
  }
  if (!hasRequired(ruleSet)) return
  for (const [name, { required, must }] of Object.entries(ruleSet)) {
    if (required && (options as Record<string, unknown>)[name] === undefined)
      throw invalidOption(`${call} requires the option '${named(name)}', which must ${must}`)
  }
}

function checkOption(call: string, name: string, value: unknown, rule: OptionRule): void {
  const message = () => `Option '${name}' of ${call} ${violation(value, rule)}`
  if (!rule.isType(value)) throw wrongType(message())
  if (rule.isValid && !rule.isValid(value)) throw invalidOption(message())
  if (rule.options && isObject(value)) checkAll(call, value, rule.options, name)
}

function violation(value: unknown, rule: OptionRule): string {
  const { must, isSecret, isType } = rule
  if (!isSecret) return `must ${must}, got ${showRefused(value, rule)}`
  return isType(value) ? `must ${must}` : `must ${must}, got ${showType(value)}`
}

/** If the rule takes arrays, this names the item that it refuses. */
function showRefused(value: unknown, { isType, isValid }: OptionRule): string {
  const accepts = (items: unknown[]) => isType(items) && (isValid?.(items) ?? true)
  const position = Array.isArray(value) && accepts([]) ? value.findIndex(item => !accepts([item])) : -1
  return position < 0 ? show(value) : `an array with ${show((value as unknown[])[position])}`
}

/** Like show(), but without the content of a value. */
function showType(value: unknown): string {
  return ['string', 'number', 'bigint'].includes(typeof value) ? `a ${typeof value}` : show(value)
}

export function isTime(value: unknown, finite?: 'finite'): boolean {
  if (!isObject(value) || Object.keys(value).join() !== 'timestamp') return false
  const { timestamp } = value as { timestamp: unknown }
  return (
    rules.timestamp.isType(timestamp) && (finite === undefined || Number.isFinite(toEpochMs(timestamp as Timestamp)))
  )
}

/** Enough for any valid key. */
const MAX_SHOWN_LENGTH = 255

/** Formats a value for an error message. */
export function show(value: unknown): string {
  if (typeof value === 'string') return `'${printable(value, MAX_SHOWN_LENGTH)}'`
  if (typeof value === 'bigint') return `${value}n`
  if (typeof value === 'function') return 'a function'
  if (!isObject(value) || Array.isArray(value)) return Array.isArray(value) ? 'an array' : String(value)
  return `an instance of ${(value as object).constructor?.name ?? 'Object'}`
}

/** Converts to milliseconds since the Unix epoch. Returns other values unchanged for the caller to reject. */
export function toEpochMs(time: Timestamp): number {
  if (typeof time !== 'object' || time === null) return time
  // instanceof would fail for Dates from another realm (Jest) and for Temporal polyfills.
  if ('getTime' in time) return time.getTime()
  return typeof time.epochMilliseconds === 'number' ? time.epochMilliseconds : (time as unknown as number)
}

export const CONSUMER_NAME = /^[A-Za-z0-9_-][A-Za-z0-9._-]{0,127}$/
