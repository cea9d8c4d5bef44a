import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** appendSync() mixed with async appends, rotations, a truncation and a restart. */
export const appendSync: Workload = {
  name: 'append-sync',
  options: () => ({ segmentMaxBytes: 6000, rotation: { maxEntries: 9 } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    harness.appendSync()
    for (let round = 0; round < 4; round++) {
      harness.appendSync()
      harness.append(harness.random.below(3))
      harness.appendSync(round === 1 ? 7000 : undefined)
      await harness.yieldTurns(harness.random.below(4))
      harness.append()
      harness.appendSync(300)
      if (round === 1) harness.truncateAfter(harness.last - 1)
      harness.appendSync()
      await harness.settle()
      harness.appendSync(1500)
      if (round % 2 === 0) await harness.advanceClock(60)
      if (round !== 2) continue
      await harness.close()
      await harness.open()
      harness.appendSync()
    }
    await harness.settle()
    await harness.readAll()
  },
}
