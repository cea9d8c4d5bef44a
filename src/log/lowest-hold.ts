import type { LowestHold, RetentionHold } from '../core/backend.js'
import { holdsFor, type ResolvedRetention } from '../core/options.js'

/** Ignores consumers that `retention.holdForConsumers` excludes. */
export function lowestHold(
  holds: Iterable<RetentionHold>,
  retention: ResolvedRetention | undefined,
): LowestHold | undefined {
  let lowest: LowestHold | undefined
  for (const hold of holds) {
    if (retention !== undefined && !hold.always && !holdsFor(retention, hold.name)) continue
    const from = hold.heldFrom() ?? Infinity
    if (from < (lowest?.from ?? Infinity)) lowest = { name: hold.name, from }
  }
  return lowest
}
