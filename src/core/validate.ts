import { asSentence, WalError } from './errors.js'
import type { Timestamp } from './types.js'

/** What an option's value must be. */
export interface OptionRule {
  /** In words, for the message: `must <be a number above 0>`. */
  readonly must: string
  /** False for a value of a wrong type: a TypeError. */
  readonly isType: (value: unknown) => boolean
  /** False for a value of that type that will not do: WAL_INVALID_OPTION. */
  readonly holds?: (value: unknown) => boolean
  /** Not giving it is WAL_INVALID_OPTION. */
  readonly required?: true
  /** Where the value is an object: the options it takes itself. */
  readonly options?: OptionRules
}

export type OptionRules = Readonly<Record<string, OptionRule>>

const isObject = (value: unknown) => typeof value === 'object' && value !== null
const isNumber = (value: unknown) => typeof value === 'number'
const isInteger = (value: unknown) => Number.isSafeInteger(value)
const hasMethods = (value: unknown, ...names: string[]) =>
  isObject(value) && names.every(name => typeof (value as Record<string, unknown>)[name] === 'function')

/** The rules that options of several calls share. */
export const rules = {
  boolean: { must: 'be true or false', isType: value => typeof value === 'boolean' },
  function: { must: 'be a function', isType: value => typeof value === 'function' },
  /** What `new AbortController().signal` is, on any runtime. */
  signal: {
    must: 'be an AbortSignal',
    isType: value => isObject(value) && typeof (value as AbortSignal).aborted === 'boolean',
  },
  path: { must: 'be a path', isType: value => typeof value === 'string', holds: value => value !== '' },
  /** The argument that says where a log is. */
  directory: { must: 'be the path of a directory', isType: value => typeof value === 'string' && value !== '' },
  fileSystem: {
    must: 'be a FileSystem, as walrus-wal/testing has one',
    isType: value => hasMethods(value, 'open', 'list', 'stat', 'rename', 'lock'),
  },
  // A function of its own, because a bundler that sees a member read does not leave this table out.
  array: { must: 'be an array', isType: value => Array.isArray(value) },
  number: { must: 'be a number', isType: isNumber },
  index: { must: 'be an integer', isType: isNumber, holds: isInteger },
  count: {
    must: 'be an integer of 1 or more',
    isType: isNumber,
    holds: value => isInteger(value) && Number(value) > 0,
  },
  duration: {
    must: 'be a number of milliseconds above 0',
    isType: isNumber,
    holds: value => Number.isFinite(value) && Number(value) > 0,
  },
  /** After which something is given up. */
  timeout: {
    must: 'be a number of milliseconds above 0 (Infinity: never)',
    isType: isNumber,
    holds: value => Number(value) > 0,
  },
  /** How long something is waited for. */
  patience: {
    must: 'be an integer of 0 or more (Infinity: for ever)',
    isType: isNumber,
    holds: value => value === Infinity || (isInteger(value) && Number(value) >= 0),
  },
  /** Of an entry: whether the value can be stored is for the log to say (WAL_INVALID_ENTRY). */
  term: { must: 'be a number', isType: isNumber },
  timestamp: {
    must: 'be a number, a Date or a Temporal.Instant',
    isType: value => isNumber(millisecondsOf(value as Timestamp)),
  },
  headers: { must: 'be a plain object of strings', isType: value => isObject(value) && !Array.isArray(value) },
  from: {
    must: "be 'start', 'end', an index (an integer) or { timestamp }",
    isType: value => ['string', 'number'].includes(typeof value) || isTime(value),
    holds: value => value === 'start' || value === 'end' || isInteger(value) || isTime(value, 'finite'),
  },
} satisfies Record<string, OptionRule>

export function oneOf(...values: string[]): OptionRule {
  return {
    must: `be ${values.map(value => `'${value}'`).join(' or ')}`,
    isType: value => typeof value === 'string',
    holds: value => values.includes(value as string),
  }
}

export function integerOf(min: number, max: number = Number.MAX_SAFE_INTEGER): OptionRule {
  return {
    must: max === Number.MAX_SAFE_INTEGER ? `be an integer of ${min} or more` : `be an integer from ${min} to ${max}`,
    isType: isNumber,
    holds: value => isInteger(value) && Number(value) >= min && Number(value) <= max,
  }
}

/** An object of options of its own. */
export function optionsOf(options: OptionRules): OptionRule {
  return { must: 'be an object of options', isType: value => isObject(value) && !Array.isArray(value), options }
}

export function objectWith(...methods: string[]): OptionRule {
  return {
    must: `be an object with ${methods.map(name => `${name}()`).join(', ')}`,
    isType: value => hasMethods(value, ...methods),
  }
}

/**
 * Holds an options object to its rules. WAL_INVALID_OPTION names the option that is unknown, or whose value breaks its rule, with
 * the value; a value of a wrong type, and options that are no object, are a TypeError. Undefined counts as not given.
 */
export function checkOptions(call: string, options: unknown, known: OptionRules): void {
  if (options !== undefined && (!isObject(options) || Array.isArray(options)))
    throw wrongType(`${call} takes an object of options, got ${show(options)}`)
  // Most calls are made without options, and appends are made often: they pay for nothing.
  if (options === undefined && !hasRequired(known)) return
  checkAll(call, options ?? {}, { known, parent: undefined })
}

/** By the rules of a call, which are made once: whether it has an option that must be given. */
const requiring = new WeakMap<OptionRules, boolean>()

function hasRequired(known: OptionRules): boolean {
  let found = requiring.get(known)
  if (found === undefined) {
    found = Object.values(known).some(({ required }) => required === true)
    requiring.set(known, found)
  }
  return found
}

/** As `checkOptions`, for an argument that has a place instead of a name. */
export function checkArgument(call: string, name: string, value: unknown, rule: OptionRule): void {
  const message = () => `Argument '${name}' of ${call} must ${rule.must}, got ${show(value)}`
  if (!rule.isType(value)) throw wrongType(message())
  if (rule.holds && !rule.holds(value)) throw invalidOption(message())
}

/** For options that each are fine and do not go together, or not with what is there. */
export function invalidOption(message: string): WalError {
  return new WalError('WAL_INVALID_OPTION', message)
}

/** Misuse by type, with Node's own code for it. */
export function wrongType(message: string, options?: ErrorOptions): TypeError {
  return Object.assign(new TypeError(asSentence(message), options), { code: 'ERR_INVALID_ARG_TYPE' })
}

function checkAll(
  call: string,
  options: object,
  { known, parent }: { known: OptionRules; parent: string | undefined },
): void {
  const named = (name: string) => (parent === undefined ? name : `${parent}.${name}`)
  for (const [name, value] of Object.entries(options)) {
    const rule = Object.hasOwn(known, name) ? known[name] : undefined
    const knower = parent === undefined ? 'it' : `'${parent}'`
    if (!rule)
      throw invalidOption(`${call} has no option '${named(name)}'; ${knower} knows ${Object.keys(known).join(', ')}`)
    if (value !== undefined) checkOption(call, named(name), value, rule)
  }
  for (const [name, { required, must }] of Object.entries(known)) {
    if (required && (options as Record<string, unknown>)[name] === undefined)
      throw invalidOption(`${call} needs the option '${named(name)}', which must ${must}`)
  }
}

function checkOption(call: string, name: string, value: unknown, rule: OptionRule): void {
  const message = () => `Option '${name}' of ${call} must ${rule.must}, got ${show(value)}`
  if (!rule.isType(value)) throw wrongType(message())
  if (rule.holds && !rule.holds(value)) throw invalidOption(message())
  if (rule.options && isObject(value)) checkAll(call, value as object, { known: rule.options, parent: name })
}

function isTime(value: unknown, finite?: 'finite'): boolean {
  if (!isObject(value) || Object.keys(value as object).join() !== 'timestamp') return false
  const { timestamp } = value as { timestamp: unknown }
  return (
    rules.timestamp.isType(timestamp) &&
    (finite === undefined || Number.isFinite(millisecondsOf(timestamp as Timestamp)))
  )
}

/** A value in a message. */
export function show(value: unknown): string {
  if (typeof value === 'string') return `'${value}'`
  if (typeof value === 'bigint') return `${value}n`
  if (typeof value === 'function') return 'a function'
  if (!isObject(value) || Array.isArray(value)) return Array.isArray(value) ? 'an array' : String(value)
  return `an instance of ${(value as object).constructor?.name ?? 'Object'}`
}

/** A time in milliseconds since 1970; what is no time at all comes back as it is, for whoever asks to refuse. */
export function millisecondsOf(time: Timestamp): number {
  if (typeof time !== 'object' || time === null) return time
  // Not instanceof: what fs.stat gives is no instance of the Date that jest has, and polyfills of Temporal have Instants of their own.
  if ('getTime' in time) return time.getTime()
  return typeof time.epochMilliseconds === 'number' ? time.epochMilliseconds : (time as unknown as number)
}
