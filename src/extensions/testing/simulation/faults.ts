import { refusePromise } from '../../../common/callbacks.js'
import { type ErrnoName, errnoError } from './errors.js'
import type { SimulatedOperation } from './operation.js'

/** Describes a fault for `failNth()`. */
export interface SimulatedFault {
  /**
   * An errno name, or a negative errno that Node.js has no name for (EDQUOT is -122).
   * @defaultValue `'EIO'`
   */
  error?: ErrnoName | number | undefined
  /**
   * Selects the operations that count and can fail.
   * @defaultValue All
   */
  filter?: ((operation: SimulatedOperation) => boolean) | undefined
  /**
   * Also fails every later matching operation, until `clearFaults()`.
   * @defaultValue `false`
   */
  sticky?: boolean | undefined
  /**
   * The operation takes effect despite the error, like an NFS rename whose reply is lost.
   * @defaultValue `false`
   */
  applied?: boolean | undefined
  /**
   * The failure has no side effects: after a failed fsync, the next one still persists the data.
   * @defaultValue `false`
   */
  harmless?: boolean | undefined
  /** Instead of failing, a write transfers at most this many bytes. */
  shortWrite?: number | undefined
  /** Instead of failing, a read returns at most this many bytes. */
  shortRead?: number | undefined
}

/** A fault scheduled by `failNth()`. */
export class ArmedFault {
  readonly fault: SimulatedFault
  /** Number of operations that it has affected. */
  fired = 0
  #untilNth: number

  constructor(nth: number, fault: SimulatedFault) {
    this.#untilNth = nth
    this.fault = fault
  }

  fires(operation: SimulatedOperation): boolean {
    if (this.fault.filter && !refusePromise('filter', this.fault.filter(operation))) return false
    this.#untilNth--
    const fires = this.#untilNth === 0 || (this.#untilNth < 0 && this.fault.sticky === true)
    if (fires) this.fired++
    return fires
  }

  error(operation: SimulatedOperation): Error {
    return errnoError(this.fault.error ?? 'EIO', operation.kind, operation.path)
  }
}
