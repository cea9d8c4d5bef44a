import type { RotationValue } from '../../common/backend/admission.js'
import { refusedResult, refusePromise } from '../../common/callbacks.js'
import { show } from '../../common/validate.js'
import { sourceValue } from '../producer/producer.js'

/** Call it once for each valid chunk. An error is a fault of the program, so it must not reach `onInvalid`. */
export type RotateBy = (chunk: unknown) => RotationValue

export function checkedRotateBy(rotateBy: (record: never) => RotationValue): RotateBy {
  return chunk => {
    const value = refusePromise('rotateBy', rotateBy(sourceValue(chunk) as never))
    if (typeof value === 'string' || Number.isFinite(value)) return value
    throw refusedResult(`rotateBy() must return a string or a finite number, got ${show(value)}`)
  }
}
