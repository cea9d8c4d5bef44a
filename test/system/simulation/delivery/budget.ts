// The budget that retries and entries without a key share in a concurrent run.
import { clock } from '../time.js'

/** 40 failed calls a second. */
const REFUND_MS = 25

/** Counts the failures that neither a success nor time has made up for. */
export class Budget {
  /** When time alone will have made up for all of them. */
  restoredAt = -Infinity

  get spent(): number {
    return Math.max(0, Math.ceil((this.restoredAt - clock.now) / REFUND_MS))
  }

  spend(): void {
    this.restoredAt = Math.max(this.restoredAt, clock.now) + REFUND_MS
  }

  refund(): void {
    this.restoredAt -= REFUND_MS
  }
}
