import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Several full segments wait in the queue, and are published together: with and without producers, keys and retention. */
export const backlog: Workload = {
  name: 'backlog',
  headMayAdvance: true,
  options: () => ({ rotation: { maxEntries: 2 }, retention: { maxSegments: 7 } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    harness.append(9)
    await harness.settle()
    harness.importLines(11, 700)
    await harness.yieldTurns(harness.random.below(4))
    harness.append(2)
    await harness.settle()
    await harness.truncateAfter(harness.last - 3)
    for (let i = 0; i < 5; i++) harness.keyedBatch(2, 'main')
    await harness.settle()
    await harness.readAll()
  },
}
