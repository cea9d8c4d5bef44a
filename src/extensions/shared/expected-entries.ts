/* Only the owner assigns indexes and versions, and only the client has the trial of an `upcast`. So the client predicts them. */

import { expectedMetadata, trialOf } from '../../codec/encodings/upcast-trial.js'
import type { ConditionalEntryOptions } from '../../common/types/entries.js'
import { systemClock } from '../../util/clock.js'

/**
 * Throws if readers would not get a record of the batch back. `firstIndex` is the lowest index that it can get.
 * `condition` is that of the whole batch.
 *
 * The metadata is a prediction: the index can be too low, and the term is 0 unless one is given. Without `expectedVersion`,
 * the `upcast` must accept either version 1, or a version as high as the index.
 */
export function tryUpcasts(
  payloads: readonly Uint8Array[],
  firstIndex: number,
  entries: readonly ConditionalEntryOptions[] = [],
  condition: ConditionalEntryOptions = {},
): void {
  if (!payloads.some(trialOf)) return

  const versions = new Map([[condition.key, condition.expectedVersion]])
  for (const [i, payload] of payloads.entries()) {
    const options = entries[i] ?? {}
    const known = options.expectedVersion ?? versions.get(options.key)
    if (known !== undefined) versions.set(options.key, known + 1)

    const next = { index: firstIndex + i, term: 0, timestamp: systemClock.now() }
    const tryVersion = (version: number) => trialOf(payload)?.(expectedMetadata(options, next, version))
    try {
      tryVersion((known ?? 0) + 1)
    } catch (error) {
      if (known !== undefined) throw error
      // Any of the earlier entries may have this key.
      tryVersion(Math.max(2, firstIndex + i))
    }
  }
}
