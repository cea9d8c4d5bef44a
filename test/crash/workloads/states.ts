import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** The stored states of aggregates(), whose writes overlap with deletions, compactions, truncations and close(). */
export const states: Workload = {
  name: 'states',
  async run(harness: Harness): Promise<void> {
    const appendAndLoad = async (count: number) => {
      harness.keyedBatch(count)
      await harness.settle()
      await harness.loadStates()
      await harness.advanceClock(300)
    }

    await harness.open()
    await appendAndLoad(6)
    // Makes the first files durable, so that power loss can undo their removal.
    harness.compact()
    await harness.settle()
    harness.keyedBatch(3, undefined, harness.random.below(2))
    await harness.settle()
    harness.compact()
    await harness.settle()

    // The same indexes again, some of them with the same keys and versions.
    await appendAndLoad(5)
    await harness.truncateAfter(harness.last - 2)
    await appendAndLoad(2)
    await harness.close()
  },
}
