import type { Encoding } from '../../core/types/entries.js'
import { bytes, json, text } from './encoding.js'
import { structured } from './structured.js'

const BUILT_IN = { text, json, bytes, structured } as unknown as Record<string, () => Encoding<unknown, unknown>>

/** Stored names of the built-in encodings. */
export const BUILT_IN_NAMES: readonly string[] = Object.keys(BUILT_IN)

/** Returns the built-in encoding with this name, or undefined for a custom one. */
export function builtIn(name: string): Encoding<unknown, unknown> | undefined {
  return Object.hasOwn(BUILT_IN, name) ? BUILT_IN[name]!() : undefined
}
