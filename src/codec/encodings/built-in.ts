import type { Encoding } from '../../common/types/entries.js'
import { BUILT_IN_ENCODER, bytes, json, lineInputOf, text } from './encoding.js'
import { structured } from './structured.js'
import { isStructured } from './structured-names.js'

const BUILT_IN = { text, json, bytes, structured } as unknown as Record<string, () => Encoding<unknown, unknown>>

/** Stored names of the built-in encodings. */
export const BUILT_IN_NAMES: readonly string[] = Object.keys(BUILT_IN)

/** Returns the built-in encoding for this name, or undefined for a custom one. The name of `structured()` may differ. */
export function builtIn(name: string): Encoding<unknown, unknown> | undefined {
  if (isStructured(name)) return structured()
  return Object.hasOwn(BUILT_IN, name) ? BUILT_IN[name]!() : undefined
}

/** The name is not enough, because `{ ...json(), encode, decode }` keeps it. */
export function isBuiltIn(encoding: Encoding<never, unknown>): boolean {
  if (builtIn(encoding.name) === undefined) return false
  return BUILT_IN_ENCODER in encoding.encode || lineInputOf(encoding) !== undefined
}
