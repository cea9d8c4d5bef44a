import { describe, expect, it } from 'vitest'
import { check, Mount, pause, Writer } from '../../helpers/kernel/fixtures.js'
import { requireRoot } from '../../helpers/machine.js'
import { IS_SOAK } from '../../helpers/tier.js'

requireRoot('mkfs.ext4', 'mkfs.xfs', 'mount', 'xfs_io')

const CYCLES = IS_SOAK ? 100 : 4
/** Maximum payload size. Large enough to trigger rotation and preallocation within a hundred entries. */
const DATA_BYTES = 2000

describe('power loss on a real file system', () => {
  it('loses unsynced entries (negative control)', async () => {
    const disk = Mount.image('ext4')
    try {
      const directory = `${disk.path}/log`
      const writer = new Writer(directory, { options: { sync: 'never' } })
      await writer.until(() => writer.acknowledged > 50)
      const { acknowledged } = writer
      disk.losePower()
      await writer.kill()
      await disk.unmount()
      disk.mount()
      await expect(check(directory, acknowledged)).rejects.toThrow('lost')
    } finally {
      await disk.remove()
    }
  })

  const cases = [
    ['ext4', 'O_DSYNC'],
    ['ext4', 'fsync'],
    ['xfs', 'O_DSYNC'],
    ['xfs', 'fsync'],
  ] as const

  it.each(cases)('loses no acknowledged entries: %s, %s', async (kind, mode) => {
    const dsync = mode === 'O_DSYNC'
    const disk = Mount.image(kind)
    try {
      const directory = `${disk.path}/log`
      let acknowledged = 0
      for (let cycle = 0; cycle < CYCLES; cycle++) {
        // Alternate between many small segments and one that is large enough for preallocation.
        const rotates = cycle % 2 === 0
        const options = { segmentMaxBytes: rotates ? 20_000 : 4_000_000 }
        const writer = new Writer(directory, { options, dsync, concurrency: 1 + ((5 * cycle) % 8), bytes: DATA_BYTES })
        const from = acknowledged
        await writer.until(() => writer.acknowledged > from + (rotates ? 20 : 100))
        await pause((cycle * 37) % 100)
        // Count only acknowledgments from before the shutdown. On ext4 an fdatasync in flight can still report success,
        // which no process would observe after real power loss.
        acknowledged = Math.max(acknowledged, writer.acknowledged)
        disk.losePower()
        await writer.kill()
        await disk.unmount()
        disk.mount()
        expect(writer.find('dsync')).toBe(dsync)
        // Unacknowledged entries that were recovered must survive from now on.
        acknowledged = await check(directory, acknowledged, DATA_BYTES)
      }
      console.log(`power losses survived: ${CYCLES} (${kind}, ${mode}), ${acknowledged} entries`)
    } finally {
      await disk.remove()
    }
  })
})
