import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Retention by count and age, concurrent with appends and a truncation. */
export const retain: Workload = {
  name: 'retain',
  headMayAdvance: true,
  options: () => ({ reserveBytes: 8, rotation: { maxEntries: 3 }, retention: { maxSegments: 3, maxAgeMs: 500 } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    for (let round = 0; round < 6; round++) {
      harness.append(2)
      harness.keyedBatch(2, round < 2 ? 'early' : undefined)
      await harness.yieldTurns(harness.random.below(4))
      if (round === 3) await harness.truncateAfter(harness.last - 1)
      harness.append()
      await harness.settle()
      await harness.advanceClock(200)
    }
    await harness.advanceClock(2000)
    await harness.readAll()
  },
}
