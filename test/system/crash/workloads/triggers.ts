import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Rotation by age and by trigger, concurrent with appends. */
export const triggers: Workload = {
  name: 'triggers',
  options: harness => ({ rotation: { maxAgeMs: 100, trigger: harness.trigger } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    for (let round = 0; round < 5; round++) {
      harness.append(2)
      await harness.yieldTurns(harness.random.below(4))
      harness.fireTrigger()
      harness.batch(2)
      await harness.advanceClock(round === 2 ? 150 : 20)
      if (round === 3) harness.fireTrigger()
    }
    await harness.settle()
    await harness.readAll()
  },
}
