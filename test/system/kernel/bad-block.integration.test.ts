// Btrfs checksums its data, so a byte that changes on the device makes a real kernel answer EIO for that block.
import { mkdirSync, readFileSync } from 'node:fs'
import { expect, it, onTestFinished } from 'vitest'
import { repairWal } from '../../../src/extensions/admin/index.js'
import { directoryStore, restoreWal, shipWal } from '../../../src/extensions/ship/index.js'
import { openWal, text } from '../../../src/index.js'
import { walrus } from '../../helpers/cli/in-process.js'
import { Mount } from '../../helpers/kernel/fixtures.js'
import { requireRoot } from '../../helpers/machine.js'

it('loses only the entries of a bad block on Btrfs, and none through the archive', async () => {
  requireRoot('mkfs.btrfs', 'mount')
  const volume = Mount.image('btrfs')
  onTestFinished(() => volume.remove())
  const [log, archive, restored] = [`${volume.path}/log`, `${volume.path}/archive`, `${volume.path}/restored`]
  mkdirSync(archive)

  const wal = await openWal(log, { encoding: text() })
  for (let first = 1; first <= 5000; first += 100) {
    await wal.appendBatch(Array.from({ length: 100 }, (_, i) => `<${first + i}>`.padEnd(200, '.')))
    // Compressed, so that the text below is only in the segment.
    if (first === 3901) await (await shipWal(wal, directoryStore(archive), { compression: 'brotli' })).close()
  }
  const { path } = wal.segments()[0]!
  await wal.close()
  await volume.corrupt('<3950>...')
  expect(() => readFileSync(path)).toThrow('EIO')

  const { keptEntries, lostRanges } = await repairWal(log, { strategy: 'salvage', dryRun: false })
  expect(lostRanges).toHaveLength(1)
  expect(lostRanges[0]!.count).toBe(5000 - keptEntries)
  expect(lostRanges[0]!.count).toBeLessThanOrEqual(20)

  expect(await walrus(['ship', log, archive, '--once'])).toMatchObject({ status: 0 })
  expect(await restoreWal(directoryStore(archive), restored, { promote: true })).toMatchObject({ lastIndex: 5000 })
})
