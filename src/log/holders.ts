import type { RetentionHold } from '../core/backend.js'

/** What keeps retention from freeing space, for the error of a paused log. */
export interface Holders {
  /** See `WalError.heldBy`. */
  heldBy: string[]
  /** Sentences that name the holders and say what to do, each preceded by a space. */
  advice: string
}

/** `others` are holders that are neither consumers nor shippers, such as a backup. */
export function describeHolders(
  holds: readonly Pick<RetentionHold, 'name' | 'always' | 'lacksCheckpoint'>[],
  others: readonly string[] = [],
): Holders {
  const names = holds.map(({ name, always }) => (always ? 'a shipper' : `consumer '${name}'`))
  const heldBy = [...new Set([...names, ...others])]
  if (heldBy.length === 0) return { heldBy, advice: '' }
  let advice = ` The oldest entries are held by ${heldBy.join(' and ')}. Writes resume when retention can delete them.`
  for (const { name, lacksCheckpoint } of holds)
    if (lacksCheckpoint)
      advice += ` Consumer '${name}' has no checkpoint: run it, or if it is obsolete, remove it from retention.holdForConsumers.`
  if (holds.some(({ always }) => !always))
    advice += " A holding consumer's handler must not append to this log, because it would wait for itself."
  return { heldBy, advice }
}
