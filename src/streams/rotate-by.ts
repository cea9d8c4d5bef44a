import { VerbatimLine } from '../codec/encodings/verbatim.js'
import type { RotationValue } from '../core/backend/admission.js'
import { refusedResult, refusePromise } from '../core/callbacks.js'
import type { Encoding } from '../core/types/entries.js'
import { show } from '../core/validate.js'
import { sourceValue } from './producer.js'
import { withStoredValues } from './stored-values.js'

/** Calls a stream's `rotateBy` once for each record, and checks the result. */
export class RotateBy {
  readonly #rotateBy: (record: never) => RotationValue
  readonly #encoding: Encoding<never, unknown>
  readonly #takesEntries: boolean
  /** A run of lines can stop before a line that it has checked. That line is then appended alone, with this value. */
  #lastLine: VerbatimLine | undefined
  #lastValue: RotationValue = 0

  constructor(rotateBy: (record: never) => RotationValue, encoding: Encoding<never, unknown>, takesEntries: boolean) {
    this.#rotateBy = rotateBy
    this.#encoding = encoding
    this.#takesEntries = takesEntries
  }

  /** Pass only a valid chunk, and its payload if a schema has converted it. */
  valueFor(chunk: unknown, converted: Uint8Array | false): RotationValue {
    if (chunk !== undefined && chunk === this.#lastLine) return this.#lastValue

    const value = this.ofRecord(
      converted ? withStoredValues(this.#encoding, chunk, converted, this.#takesEntries) : sourceValue(chunk),
    )
    if (chunk instanceof VerbatimLine) {
      this.#lastLine = chunk
      this.#lastValue = value
    }
    return value
  }

  /** An error is a fault of the program, so it must not reach `onInvalid`. */
  ofRecord(record: unknown): RotationValue {
    const rotateBy = this.#rotateBy
    const value = refusePromise('rotateBy', rotateBy(record as never))
    if (typeof value === 'string' || Number.isFinite(value)) return value
    throw refusedResult(`rotateBy() must return a string or a finite number, got ${show(value)}`)
  }
}
