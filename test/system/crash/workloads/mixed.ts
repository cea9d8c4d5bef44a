import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** A short mix of all operations. Fault injection repeats it once per file operation. */
export const mixed: Workload = {
  name: 'mixed',
  options: () => ({ rotation: { maxEntries: 6 } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    harness.tail()
    harness.append(2, 100)
    await harness.settle()
    harness.batch(3, 600)
    harness.append(1, 40)
    harness.keyedBatch(1, 'main')
    await harness.yieldTurns(2)
    harness.append(2, 2000)
    await harness.settle()
    harness.append(1, 9000)
    await harness.settle()
    // The interval's fsync starts while this call is queued.
    harness.sync()
    await harness.advanceClock(60)
    harness.rotate()
    harness.transaction(2, 300)
    harness.truncateBefore(harness.first + 2)
    await harness.settle()
    harness.keyedBatch(2, undefined, 0)
    await harness.settle()
    harness.compact()
    await harness.settle()
    await harness.readAll()
    await harness.truncateAfter(harness.last - 1)
    harness.append(1, 10)
    await harness.settle()
    await harness.close()
    await harness.open()
    harness.append(1, 500)
    harness.sync()
    await harness.settle()
  },
}
