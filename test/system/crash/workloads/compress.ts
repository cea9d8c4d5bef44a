import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Background compression, concurrent with appends, a backup, truncations into its segments and a restart. */
export const compress: Workload = {
  name: 'compress',
  options: () => ({ compression: 'gzip', rotation: { maxEntries: 3 } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    for (let round = 0; round < 4; round++) {
      harness.append(2)
      harness.keyedBatch(2, 'main')
      await harness.settle()
      // Alternates between interrupting a rewrite and letting it finish.
      await harness.yieldTurns(round % 2 === 0 ? harness.random.below(30) : 150)
      if (round === 0) harness.backup('/backup')
      if (round === 1) await harness.truncateAfter(harness.last - 3)
      if (round === 2) harness.truncateBefore(harness.first + 4)
      harness.append()
      await harness.settle()
      if (round !== 2) continue
      await harness.close()
      await harness.open()
    }
    await harness.readAll()
  },
}
