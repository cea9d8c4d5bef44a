import { VerbatimLine } from '../../codec/encodings/verbatim.js'
import type { RotationValue } from '../../common/backend/admission.js'
import { refusedResult, refusePromise } from '../../common/callbacks.js'
import { show } from '../../common/validate.js'
import { sourceValue } from '../producer/producer.js'

/** Calls a stream's `rotateBy` once for each record, and checks the result. */
export class RotateBy {
  readonly #rotateBy: (record: never) => RotationValue
  /** A run of lines can stop before a line that it has checked. That line is then appended alone, with this value. */
  #lastLine: VerbatimLine | undefined
  #lastValue: RotationValue = 0

  constructor(rotateBy: (record: never) => RotationValue) {
    this.#rotateBy = rotateBy
  }

  /** Pass only a valid chunk. An error is a fault of the program, so it must not reach `onInvalid`. */
  valueFor(chunk: unknown): RotationValue {
    if (chunk !== undefined && chunk === this.#lastLine) return this.#lastValue

    const rotateBy = this.#rotateBy
    const value = refusePromise('rotateBy', rotateBy(sourceValue(chunk) as never))
    if (typeof value !== 'string' && !Number.isFinite(value))
      throw refusedResult(`rotateBy() must return a string or a finite number, got ${show(value)}`)

    if (chunk instanceof VerbatimLine) {
      this.#lastLine = chunk
      this.#lastValue = value
    }
    return value
  }
}
