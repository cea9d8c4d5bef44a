import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Rotation by size and by rotate(), and an entry larger than a segment. */
export const rotate: Workload = {
  name: 'rotate',
  options: () => ({ segmentMaxBytes: 6000 }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    for (let round = 0; round < 4; round++) {
      harness.append(2, 1500)
      await harness.yieldTurns(harness.random.below(3))
      harness.batch(2, 700)
      harness.rotate()
      harness.append()
      if (round === 1) harness.append(1, 9000)
      await harness.settle()
      await harness.advanceClock(30)
    }
    await harness.readAll()
  },
}
