import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** The stored states of aggregates(), through a truncation that reuses their versions, and through an erasure. */
export const states: Workload = {
  name: 'states',
  async run(harness: Harness): Promise<void> {
    const appendAndLoad = async (count: number, kept?: number) => {
      harness.keyedBatch(count, undefined, kept, 'a')
      await harness.settle()
      await harness.loadStates()
    }

    await harness.open()
    await appendAndLoad(3)
    await harness.advanceClock(300)
    await harness.truncateAfter(harness.last - 1)
    await appendAndLoad(1)
    await harness.advanceClock(300)

    // Once the file has been written back, power loss can undo its removal or replacement.
    if (!harness.mayFail) harness.fs.syncAll()
    await appendAndLoad(3, harness.random.below(2))
    harness.compact()
    await harness.settle()
  },
}
