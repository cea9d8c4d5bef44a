import { expect, test } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { openLog } from '../../helpers/open-log.js'

test('keys() finds the keys with its prefix, and reads many buckets at once', async () => {
  const fileSystem = new SimulatedFileSystem()
  {
    await using wal = await openLog('/log', { fileSystem })
    await wal.appendEntries(Array.from({ length: 10_000 }, (_, i) => ({ data: '', key: `zürich-${i}` })))
    await wal.rotate()
  }
  const counting = new CountingFileSystem(fileSystem)
  await using wal = await openLog('/log', { fileSystem: counting.fileSystem })
  counting.clear()

  expect(await wal.keys({ keyPrefix: 'zürich-777' }).toArray()).toHaveLength(11)
  // The table has 313 buckets.
  expect(counting.calls(/^read.*\.keys$/)).toBeGreaterThan(0)
  expect(counting.calls(/^read.*\.keys$/)).toBeLessThan(40)
})
