import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** An import with a numbered producer, whose lines span commits and segments, and which resumes after a cut and a restart. */
export const lines: Workload = {
  name: 'lines',
  options: () => ({ rotation: { maxEntries: 7 } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    for (let round = 0; round < 3; round++) {
      harness.importLines(6)
      harness.append()
      await harness.yieldTurns(harness.random.below(4))
      harness.importLines(4, 700)
      if (round === 0) await harness.truncateAfter(harness.last - 2)
      await harness.settle()
      if (round !== 1) continue
      await harness.close()
      await harness.open()
    }
  },
}
