import { WalError } from '../../common/errors.js'
import type { FollowEncoding } from '../../common/options.js'
import type { Encoding } from '../../common/types/entries.js'
import { bytes, json, text } from './encoding.js'
import { structured } from './structured.js'
import { isStructured, runtimeAdvice } from './structured-names.js'
import { encoderTraits } from './traits.js'

const BUILT_IN = { text, json, bytes, structured } as unknown as Record<string, () => Encoding<unknown, unknown>>

/** Stored names of the built-in encodings. */
export const BUILT_IN_NAMES: readonly string[] = Object.keys(BUILT_IN)

/** Returns the built-in encoding for this name, or undefined for a custom one. The name of `structured()` may differ. */
export function builtIn(name: string): Encoding<unknown, unknown> | undefined {
  if (isStructured(name)) return structured()
  return Object.hasOwn(BUILT_IN, name) ? BUILT_IN[name]!() : undefined
}

/** The encoding with which a follower reads a log that was written with `stored`. Throws WAL_MISMATCH. */
export function encodingToFollow(log: string, stored: string, requested: FollowEncoding): Encoding<never, unknown> {
  const encoding = requested === 'stored' ? builtIn(stored) : requested
  if (encoding?.name === stored || encoding?.name === bytes().name) return encoding

  const problem = encoding ? `not '${encoding.name}'` : `which is not built in (${BUILT_IN_NAMES.join(', ')})`
  const advice = (encoding && runtimeAdvice(stored, encoding.name)) ?? 'Pass that encoding or bytes()'
  throw new WalError('WAL_MISMATCH', `The log in ${log} was written with encoding '${stored}', ${problem}. ${advice}.`)
}

/** The name is not enough, because `{ ...json(), encode, decode }` keeps it. */
export function isBuiltIn(encoding: Encoding<never, unknown>): boolean {
  return builtIn(encoding.name) !== undefined && encoderTraits(encoding).input !== undefined
}
