import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Keyed batches, deletions and empty batches from producers, across rotations, truncations, a restart and a reset. */
export const keys: Workload = {
  name: 'keys',
  options: () => ({ rotation: { maxEntries: 4 } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    harness.emptyBatch('quiet')
    await harness.settle()
    harness.append()
    // This sequence must outlive its entries.
    harness.keyedBatch(2, 'early')
    for (let round = 0; round < 4; round++) {
      harness.keyedBatch(2, 'main')
      harness.emptyBatch('main')
      await harness.yieldTurns(harness.random.below(4))
      harness.keyedBatch(2, round % 2 === 0 ? 'main' : undefined, round % 3)
      if (round === 0) await harness.truncateAfter(harness.last - 1)
      if (round === 1) harness.truncateBefore(harness.last - 2)
      if (round === 2) harness.deleteProducer('main')
      if (round === 3) await harness.reset(harness.last + 1)
      harness.emptyBatch('quiet')
      harness.keyedBatch(1, undefined, round === 0 ? 0 : undefined)
      harness.emptyBatch('quiet')
      await harness.settle()
      if (round !== 1) continue
      await harness.close()
      await harness.open()
    }
  },
}
