import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Repeated crashes, with rotations and truncations of the recovered segments in between. */
export const restarts: Workload = {
  name: 'restarts',
  options: () => ({ segmentMaxBytes: 5000 }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    for (let run = 0; run < 5; run++) {
      harness.append(1 + harness.random.below(3))
      await harness.yieldTurns(harness.random.below(5))
      harness.batch(2)
      if (run === 1) await harness.truncateAfter(harness.last - 1)
      if (run === 2) harness.truncateBefore(harness.first + 1)
      if (run === 3) harness.rotate()
      harness.append(1, 700)
      await harness.yieldTurns(harness.random.below(8))
      if (run === 3) await harness.close()
      else await harness.crash(run % 2 === 0 ? 'power' : 'kill')
      await harness.open()
    }
    harness.append()
    await harness.settle()
    await harness.readAll()
  },
}
