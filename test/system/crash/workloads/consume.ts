import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** A named consumer that checkpoints and resumes after a restart, while retention deletes what it has consumed. */
export const consume: Workload = {
  name: 'consume',
  headMayAdvance: true,
  options: () => ({ rotation: { maxEntries: 6 }, retention: { deleteConsumed: true, holdForConsumers: ['view'] } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    for (let round = 0; round < 5; round++) {
      harness.append(2)
      harness.batch(2)
      await harness.settle()
      await harness.consume()
      await harness.advanceClock(round % 2 === 0 ? 150 : 20)
      if (round === 2) {
        await harness.close()
        await harness.open()
      }
    }
    await harness.settle()
  },
}
