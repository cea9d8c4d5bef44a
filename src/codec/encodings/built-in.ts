import type { Encoding } from '../../core/types.js'
import { bytes, json, text } from './encoding.js'
import { structured } from './structured.js'

const BUILT_IN = { text, json, bytes, structured } as unknown as Record<string, () => Encoding<unknown, unknown>>

/** The names that the encodings of this package are stored under. */
export const BUILT_IN_NAMES: readonly string[] = Object.keys(BUILT_IN)

/** The encoding of this package that is stored under that name; undefined for one of somebody's own. */
export function builtIn(name: string): Encoding<unknown, unknown> | undefined {
  return Object.hasOwn(BUILT_IN, name) ? BUILT_IN[name]!() : undefined
}
