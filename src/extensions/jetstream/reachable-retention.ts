// Retention must begin to delete before its JetStream stream is full. `capacity` is the room for entries in that stream.

import type { WalOptions } from '../../common/types/opening.js'
import { invalidOption } from '../../common/validate.js'

type Retention = WalOptions['retention']

/** Retention only estimates what the server stores with each message, and tolerates an excess of up to an eighth. */
function highestLimit(capacity: number): number {
  return Math.floor((capacity * 8) / 9)
}

/** Beside another rule, `maxBytes` can be a cap that the log never needs. But only `maxBytes` triggers 'drop-oldest'. */
export function assertReachable(retention: Retention, capacity: number, howToRaise: string): void {
  const { maxBytes = Infinity, maxAgeMs = Infinity, deleteConsumed, whenFull } = retention ?? {}
  if (maxBytes === Infinity || maxBytes <= highestLimit(capacity)) return
  if ((deleteConsumed || maxAgeMs < Infinity) && whenFull !== 'drop-oldest') return
  throw invalidOption(
    `Option 'retention.maxBytes' must be at most ${highestLimit(capacity)}, got ${maxBytes}. Otherwise, the JetStream stream is full before retention deletes anything, and writes pause for good. Lower it, or ${howToRaise}`,
  )
}
