/*
 * What the log knows about a built-in encoding. The traits are on its functions, so `{ ...json(), encode }` loses only
 * those of the function that it replaces. A custom function has none.
 */
import type { Encoding, EntryMetadata, StandardSchema } from '../../common/types/entries.js'
import type { Defaults } from './missing-fields.js'
import type { Validate } from './verbatim.js'

/** Stands for bytes(), text(), json() and structured(). */
type Form = 'bytes' | 'text' | 'json' | 'clone'

export interface EncoderTraits {
  /** Each of these checks the depth of a value itself, or takes no containers. */
  readonly input?: Form
  /** Each call returns a new buffer. */
  readonly ownsOutput?: boolean
  /** Returns the string to store. Only text() and json() have it, and only they can store a VerbatimLine. */
  readonly toText?: (data: never, maxEntryBytes?: number) => string
  readonly lossy?: boolean
  readonly schema?: StandardSchema<unknown> | undefined
  /** Returns the schema's output, and throws if it rejects the value. */
  readonly parse?: ((value: unknown) => unknown) | undefined
  /** Applies the schema to a line. */
  readonly validate?: Validate | undefined
  readonly defaults?: (() => Defaults) | undefined
}

export interface DecoderTraits {
  /** None of these changes its input, and only 'bytes' returns a view of it. */
  readonly output?: Form
  /** Decodes a string, instead of its UTF-8 bytes. */
  readonly fromText?: (stored: string, entry: EntryMetadata) => unknown
  /** Only json() has these. */
  readonly hasUpcast?: boolean
  readonly validatesOnRead?: boolean
  readonly lossy?: boolean
}

/** An encoding and its log may come from the ESM and the CommonJS build. Raise the number when a member changes. */
const TRAITS: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.encodingTraits.1')
const NONE = {}

export function withTraits<Owner extends object>(owner: Owner, traits: EncoderTraits | DecoderTraits): Owner {
  return Object.assign(owner, { [TRAITS]: { ...traits, owner } })
}

/** A wrapper can copy the properties of a function, as a spy does. It gets no traits, or the log would bypass it. */
export function traitsOf(owner: object): EncoderTraits & DecoderTraits {
  const traits = (owner as { [TRAITS]?: EncoderTraits & { owner: object } })[TRAITS]
  return traits !== undefined && traits.owner === owner ? traits : NONE
}

export function encoderTraits({ encode }: Encoding<never, unknown>): EncoderTraits {
  return traitsOf(encode)
}

export function decoderTraits({ decode }: Encoding<never, unknown>): DecoderTraits {
  return traitsOf(decode)
}

/** Whether the encoder is that of text() or json(). */
export function storesText(encoding: Encoding<never, unknown>): boolean {
  return encoderTraits(encoding).toText !== undefined
}
