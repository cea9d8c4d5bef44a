import type { Harness } from '../harness.js'
import type { Workload } from '../workload.js'

/** Online backups concurrent with appends, a rotation and a truncation. */
export const backup: Workload = {
  name: 'backup',
  options: () => ({ rotation: { maxEntries: 4 } }),
  async run(harness: Harness): Promise<void> {
    await harness.open()
    harness.append(3)
    harness.batch(3)
    await harness.settle()
    harness.backup('/first')
    harness.append(2)
    await harness.yieldTurns(3)
    harness.batch(2)
    await harness.settle()
    harness.truncateBefore(harness.first + 4)
    harness.append()
    await harness.settle()
    harness.backup('/second')
    harness.rotate()
    harness.append(2)
    await harness.settle()
  },
}
