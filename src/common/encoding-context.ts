/*
 * What the running call of encode() or decode() is for. This is no argument, because a custom encoding may wrap a built-in
 * one, and many library functions would take a second argument for options or a length. Both calls are synchronous.
 */
import type { EntryMetadata } from './types/entries.js'

/**
 * How json() reads a payload:
 * - 'record' applies `upcast`, the schema's defaults and `validateOnRead`.
 * - 'without-defaults' is for a state, which a schema only validates.
 * - 'as-stored' applies nothing. An upcast could make different records look equal, or equal ones different.
 */
export type Reading = 'record' | 'without-defaults' | 'as-stored'

interface EncodingContext {
  /** The value is not new, as when it was read from a log. It has no limit of depth, and a schema only validates it. */
  isCopy: boolean
  /** The value is a state. It may be nested more deeply, and a schema only validates it, or it would change at a restart. */
  isState: boolean
  /** structured() refuses what plainStructured() does, because a view's encoding may forget to convert an instance. */
  isPlainOnly: boolean
  /** Rises with each record that a schema does not store as it came, so that the caller of any encoder can tell. */
  conversions: number
  /** The entry that is being decoded, for `upcast`. */
  entry: EntryMetadata | undefined
  reading: Reading
}

/** An encoding and its log may come from the ESM and the CommonJS build. Raise the number when a member changes. */
const CONTEXT: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.encodingContext.1')

export const context: EncodingContext = /* @__PURE__ */ sharedContext()

function sharedContext(): EncodingContext {
  const scope = globalThis as { [CONTEXT]?: EncodingContext }
  scope[CONTEXT] ??= {
    isCopy: false,
    isState: false,
    isPlainOnly: false,
    conversions: 0,
    entry: undefined,
    reading: 'record',
  }
  return scope[CONTEXT]
}

/** Sets the flag while `encode` runs. */
export function encodeWith<Result>(flag: 'isCopy' | 'isState' | 'isPlainOnly', encode: () => Result): Result {
  const outer = context[flag]
  context[flag] = true
  try {
    return encode()
  } finally {
    context[flag] = outer
  }
}

export function asCopy<Result>(encode: () => Result): Result {
  return encodeWith('isCopy', encode)
}
