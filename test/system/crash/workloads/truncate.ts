import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Head and tail truncations and a reset, concurrent with appends across several segments. */
export const truncate: Workload = {
  name: 'truncate',
  options: () => ({ rotation: { maxEntries: 4 } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    for (let round = 0; round < 5; round++) {
      harness.append(1 + harness.random.below(4))
      harness.batch(3)
      await harness.yieldTurns(harness.random.below(4))
      const { first, last } = harness
      await harness.truncateAfter(last - harness.random.below(Math.min(5, last - first + 2)))
      harness.append(harness.random.below(3))
      if (round % 2 === 0) await harness.settle()
      harness.truncateBefore(harness.first + harness.random.below(harness.last - harness.first + 2))
      harness.append()
      if (round === 3) await harness.reset(harness.last + 10)
      await harness.advanceClock(30)
    }
    await harness.settle()
    await harness.readAll()
  },
}
