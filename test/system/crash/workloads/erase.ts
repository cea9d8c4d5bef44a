import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Deletions and compactions, concurrent with appends and a backup, and with truncations that remove applied deletions. */
export const erase: Workload = {
  name: 'erase',
  options: () => ({ rotation: { maxEntries: 5 } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    for (let round = 0; round < 2; round++) {
      harness.keyedBatch(3, 'main')
      harness.append()
      harness.keyedBatch(2, undefined, round % 2)
      harness.keyedBatch(1, 'main', 0)
      if (round === 0) harness.truncateBefore(harness.first + 1)
      await harness.settle()
      harness.compact()
      if (round === 0) harness.backup('/backup')
      harness.keyedBatch(1, undefined, 1)
      // The truncation follows the first compaction and interrupts the second.
      await (round === 1 ? harness.yieldTurns(harness.random.below(150)) : harness.settle())
      await harness.truncateAfter(harness.last - 2 - harness.random.below(3))
    }
    harness.keyedBatch(2, undefined, 0)
    await harness.settle()
    harness.compact()
    await harness.settle()
    await harness.readAll()
  },
}
