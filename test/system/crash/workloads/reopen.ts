import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Clean shutdowns and restarts, with and without appends in between. */
export const reopen: Workload = {
  name: 'reopen',
  startIndex: 7,
  options: () => ({ rotation: { maxEntries: 5 }, startIndex: 7 }),
  async run(harness: Harness): Promise<void> {
    for (let run = 0; run < 4; run++) {
      await harness.open()
      if (run !== 1) harness.append(1 + harness.random.below(4))
      await harness.yieldTurns(harness.random.below(3))
      if (run === 2) harness.batch(3)
      if (run % 2 === 0) await harness.advanceClock(15)
      await harness.close()
    }
    await harness.open()
    await harness.readAll()
  },
}
