import type { ModelEntry } from '../../../helpers/model/oracle.js'
import { EAGER_FILTERS } from '../../../helpers/tuning.js'
import { checkIds } from '../check-ids.js'
import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Long enough for the missing filters to be merged and written. */
const MERGE_TURNS = 60

/**
 * Each entry has a key of its own, as with `uniqueBy`, so a merged filter lacks most keys. The filters then meet a
 * truncation, an erasure and a restart.
 */
export const ids: Workload = {
  name: 'ids',
  sizes: EAGER_FILTERS,
  options: () => ({ rotation: { maxEntries: 2 } }),
  async run(harness: Harness): Promise<void> {
    const used: string[] = []
    const accepted = new Map<number, ModelEntry>()
    const appendAndCheck = async (count: number) => {
      for (let i = 0; i < count; i++) {
        // Rising ids would need no filter.
        used.push(`id-${99 - used.length}`)
        harness.keyedBatch(1, undefined, undefined, used.at(-1))
      }
      for (const entry of harness.oracle.current.entries) accepted.set(entry.index, entry)
      await harness.settle()
      await checkIds(harness, used, accepted)
      await harness.yieldTurns(MERGE_TURNS)
    }

    await harness.open()
    await appendAndCheck(9)
    await appendAndCheck(2)
    await harness.truncateAfter(harness.last - 4)
    await appendAndCheck(3)

    harness.keyedBatch(1, undefined, 0, used[2])
    await harness.settle()
    harness.compact()
    await harness.settle()
    await harness.close()
    await harness.open()
    harness.truncateBefore(harness.first + 2)
    await appendAndCheck(1)
    await appendAndCheck(1)
  },
}
