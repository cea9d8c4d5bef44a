/* A follower verifies only the slots that have changed since its last read. */

import { expect, test } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { TWO_SLOT_FILE_BYTES, TwoSlotFile, TwoSlotReader } from '../../../src/file-system/two-slot-file.js'
import fc from '../../helpers/fast-check.js'

const MAGIC = 'WALRUSMF'
const step = fc.record({
  which: fc.nat(1),
  change: fc.constantFrom('none', 'write', 'synced write', 'flip', 'shorten', 'delete', 'replace'),
  payload: fc.uint8Array(),
  at: fc.nat(TWO_SLOT_FILE_BYTES - 1),
})

test('a reader that remembers its slots gets what a new read gets, also from corrupt and replaced files', async () => {
  const property = fc.asyncProperty(fc.array(step, { minLength: 20 }), async steps => {
    const fs = new SimulatedFileSystem()
    const readers = ['/a', '/b'].map(path => new TwoSlotReader(fs, path, MAGIC))
    const writers: (TwoSlotFile | undefined)[] = []
    for (const { which, change, payload, at } of steps) {
      const reader = readers[which]!
      const create = () => TwoSlotFile.create(fs, reader.path, MAGIC, payload, { sync: false })
      const writer = (writers[which] ??= await create())
      if (change.endsWith('write')) await writer.write(payload, { sync: change !== 'write' })
      if (change === 'flip') await writer.file.write(Uint8Array.of(0xa5), 0, 1, at)
      if (change === 'shorten') await writer.file.truncate(at)
      if (change === 'delete' || change === 'replace') {
        await writer.close()
        await fs.unlink(reader.path)
        writers[which] = change === 'replace' ? await create() : undefined
      }
      expect(reader.readSync()).toEqual(await reader.read())
    }
  })
  await fc.assert(property, { numRuns: 60 })
})

test('a slot that has not changed is decoded once', async () => {
  const fs = new SimulatedFileSystem()
  await TwoSlotFile.create(fs, '/a', MAGIC, Uint8Array.of(1), { sync: false })
  const reader = new TwoSlotReader(fs, '/a', MAGIC)
  const [first, second] = [reader.readSync(), reader.readSync()].map(read => read.kind === 'ok' && read.payload)
  expect(first).toHaveLength(1)
  expect(second).toBe(first)
})
