import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Sequential and concurrent appends in one segment. */
export const append: Workload = {
  name: 'append',
  async run(harness: Harness): Promise<void> {
    await harness.open()
    harness.append()
    await harness.settle()
    for (let round = 0; round < 6; round++) {
      harness.append(1 + harness.random.below(4))
      await harness.yieldTurns(harness.random.below(4))
      harness.append(harness.random.below(3))
      if (round === 2) harness.sync()
      if (round % 2 === 1) await harness.advanceClock(60)
    }
    await harness.settle()
    await harness.readAll()
  },
}
