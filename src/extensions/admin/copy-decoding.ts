/* Decides what copyWal() hands to the destination for each entry: the stored bytes, the stored value, or the value as read. */

import { decodeAsStored, decodeData, encodeOwned, needsOwnBytes, sharesSchema } from '../../codec/encodings/encoding.js'
import { attempt, isSame } from '../../codec/encodings/json-tree.js'
import { repeatsName } from '../../codec/encodings/repeated-name.js'
import { findRoundedNumber, findUnreadableNumber } from '../../codec/encodings/rounded-number.js'
import { decoderTraits, encoderTraits } from '../../codec/encodings/traits.js'
import { VerbatimLine } from '../../codec/encodings/verbatim.js'
import type { CursorOptions } from '../../common/backend/cursor.js'
import { asCopy } from '../../common/encoding-context.js'
import type { Encoding, EntryMetadata } from '../../common/types/entries.js'

type AnyEncoding = Encoding<never, unknown>
type Decoding = Pick<CursorOptions<unknown>, 'decode'>

/** The data of an entry that cannot be copied. That is no error if the entry is deleted, and so is left out. */
export class Uncopyable {
  readonly problem: string

  constructor(problem: string) {
    this.problem = problem
  }
}

/** A custom encoding may wrap a `json()` that has an `upcast`. */
function mayUpcast(encoding: AnyEncoding): boolean {
  return decoderTraits(encoding).hasUpcast ?? needsOwnBytes(encoding)
}

export function bothMayUpcast(from: AnyEncoding, to: AnyEncoding): boolean {
  return mayUpcast(from) && mayUpcast(to)
}

export function decodingForCopy(from: AnyEncoding, to: AnyEncoding): Decoding {
  if (bothMayUpcast(from, to)) return { decode: (stored, _, entry) => upcastOnce(from, to, stored, entry) }
  if (decoderTraits(from).hasUpcast !== false) return {}
  return { decode: (stored, index, entry) => withDigits(from, to, stored, decodeData(from, stored, index, entry)) }
}

/**
 * A copy stores the result of the source's `upcast`. If the destination has the same conversion, as of a unit, its readers
 * would get that twice. So the entry stays as it is stored if only that gives them the value that the source returns.
 */
function upcastOnce(from: AnyEncoding, to: AnyEncoding, stored: Buffer, entry: EntryMetadata): unknown {
  // Each use decodes anew, because a decoder or a schema may modify its input.
  const asRead = () => decodeData(from, Buffer.from(stored), entry.index, entry)
  const asStored = () => decodeAsStored(from, Buffer.from(stored), entry)
  const value = asRead()
  if (attempt(() => isSame(value, asStored())) !== false) return value

  const readBack = (data: unknown) => {
    const encoded = asCopy(() => encodeOwned(to, data as never))
    return decodeData(to, Buffer.from(encoded), entry.index, entry)
  }
  const preservesValue = (form: () => unknown) => attempt(() => isSame(value, readBack(form()))) === true
  if (preservesValue(asRead)) return value

  const unconverted = () =>
    decoderTraits(from).output !== 'json' ? asStored() : withDigits(from, to, stored, asStored())
  const form = unconverted()
  return preservesValue(form instanceof Uncopyable ? asStored : unconverted) ? form : value
}

/**
 * Keeps a copy of a `json()` log from changing its numbers. Another `json()` log gets the stored bytes. Any other encoding
 * gets only the decoded value, so it cannot take a number whose digits that value lacks.
 */
function withDigits(from: AnyEncoding, to: AnyEncoding, stored: Buffer, value: unknown): unknown {
  const { input, validate } = encoderTraits(to)
  if (input !== 'json') {
    const number = findRoundedNumber(stored.toString('latin1'))
    if (number === undefined) return value
    return new Uncopyable(
      `contains ${number}, which could become ${Number(number)} in a log with the encoding '${to.name}'. Use a destination with json(), or convert the number in an upcast of the source.`,
    )
  }

  if (sharesSchema(from, to)) return new VerbatimLine(Buffer.from(stored), true, value).hasPassed(validate)
  // The destination's schema must see what is copied, which lacks the defaults of the source's.
  if (validate !== undefined && encoderTraits(from).schema !== undefined) value = parseStored(stored)
  if (validate !== undefined && repeatsName(stored.toString(), value)) {
    return new Uncopyable(
      "repeats a name within an object, and the destination's schema would see only its last value. To copy it as it is, open the destination without the schema.",
    )
  }
  return new VerbatimLine(Buffer.from(stored), true, value)
}

/** Only a deletion can be empty. */
function parseStored(stored: Buffer): unknown {
  return JSON.parse(stored.toString() || 'null')
}

/** Entries are compared as decoded where that is possible, because only one of the logs may have an upcast. */
export function decodingForComparison(from: AnyEncoding, to: AnyEncoding): Decoding {
  if (decoderTraits(from).hasUpcast !== false || encoderTraits(to).input !== 'json') return {}
  return {
    decode(stored, index, entry) {
      decodeData(from, stored, index, entry) // Throws if the entry is invalid.
      const value = parseStored(stored)
      const canEncode = findUnreadableNumber(stored.toString('latin1'), true) === undefined
      return canEncode ? value : new VerbatimLine(Buffer.from(stored), true, value)
    },
  }
}
