import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Batches and transactions, alone and in group commits with single entries. */
export const batch: Workload = {
  name: 'batch',
  async run(harness: Harness): Promise<void> {
    await harness.open()
    for (let round = 0; round < 5; round++) {
      harness.append()
      harness.batch(1 + harness.random.below(5))
      await harness.yieldTurns(harness.random.below(3))
      harness.transaction(1 + harness.random.below(4))
      if (round % 2 === 0) await harness.settle()
      await harness.advanceClock(20)
    }
    harness.sync()
    await harness.settle()
    await harness.readAll()
  },
}
