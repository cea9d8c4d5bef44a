/*
 * A call and its reply, as JSON texts. A transport carries them without looking inside, and must deliver a call at most
 * once. The owner's own calls take the same form, so that they behave like those of any other process.
 */
import { reasonOf, WalError } from '../../common/errors.js'
import { show, wrongType } from '../../common/validate.js'
import { jsonChange } from './json-change.js'
import { errorFromWire, errorToWire, type WireError } from './wire-error.js'

export interface CallMessage {
  name: string
  args: unknown[]
  /** How long the caller waits for the reply. */
  timeoutMs: number
}

export interface Reply {
  value?: unknown
  error?: WireError
}

/** The size that a transport can carry. `name` tells the user where the limit comes from. */
export interface SizeLimit {
  bytes: number
  name: string
}

export const REPEAT_ADVICE = 'Repeat the call only if the function is safe to run twice.'

/** Throws a TypeError if JSON would change an argument. */
export function encodeCall(call: CallMessage): string {
  const { name, args } = call
  if (typeof name !== 'string') throw wrongType(`Argument 'name' of call() must be a string, got ${show(name)}`)

  // One by one, because the list does not count towards their depth.
  for (const [i, argument] of args.entries()) {
    const change = jsonChange(argument)
    if (change === undefined) continue
    throw wrongType(
      `JSON would change the arguments of call('${name}'): arguments[${i}]${change}. Nothing was run. Pass plain objects, arrays, strings, finite numbers, booleans or null`,
    )
  }
  return JSON.stringify(call)
}

/** Throws WAL_ENTRY_TOO_LARGE if the result of encodeCall() exceeds the limit. */
export function assertCallFits(name: string, text: string, limit: SizeLimit): void {
  const excess = describeExcess(text, limit)
  if (excess === undefined) return
  throw new WalError(
    'WAL_ENTRY_TOO_LARGE',
    `The arguments of call('${name}') are too large: ${excess}. Nothing was run.`,
  )
}

/** Never throws. A result that cannot be sent becomes an error which says that the function ran. */
export function encodeResult(name: string, value: unknown, limit: SizeLimit): string {
  return encodeOutcome(name, 'result', limit, () => {
    const change = value === undefined ? undefined : jsonChange(value)
    if (change !== undefined) throw new Error(`result${change}, which JSON would change`)
    return { value }
  })
}

/** Encodes what a function has thrown. Never throws. */
export function encodeThrown(name: string, thrown: unknown, limit: SizeLimit): string {
  return encodeOutcome(name, 'error', limit, () => {
    const { stack } = Object(thrown)
    return { error: { ...errorToWire(thrown), stack: typeof stack === 'string' ? stack : undefined } }
  })
}

/** Encodes an error that did not come from the function. */
export function encodeError(error: WalError): string {
  return JSON.stringify({ error: errorToWire(error) })
}

/** Returns the result of the function, or throws its error. */
export function unwrapReply({ value, error }: Reply): unknown {
  if (error !== undefined) throw errorFromWire(error)
  return value
}

function encodeOutcome(name: string, kind: 'result' | 'error', limit: SizeLimit, createReply: () => Reply): string {
  let problem: string | undefined
  try {
    const text = JSON.stringify(createReply())
    problem = describeExcess(text, limit)
    if (problem === undefined) return text
  } catch (error) {
    problem = reasonOf(error)
  }

  const message = `Function '${name}' ran, but its ${kind} cannot be sent: ${problem}. What it appended is stored. Change the function instead of repeating the call.`
  return encodeError(new WalError('WAL_OUTCOME_UNKNOWN', message))
}

function describeExcess(text: string, limit: SizeLimit): string | undefined {
  const bytes = Buffer.byteLength(text)
  return bytes <= limit.bytes ? undefined : `${bytes} bytes of JSON exceed ${limit.name} (${limit.bytes} bytes)`
}
