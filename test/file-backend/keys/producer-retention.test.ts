import { expect, it, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { range } from '../../helpers/log-fixture.js'
import { openLog } from '../../helpers/open-log.js'
import { FORMATS } from './fixture.js'

it.each(FORMATS)('deleteProducer() does not evict history under maxSegments (%s)', async format => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { format })
  await wal.append('expired')
  await wal.rotate()
  await wal.append('kept')
  for (let i = 0; i < 4; i++) {
    await wal.append('imported', { producer: { id: 'import', sequence: 1 } })
    await wal.deleteProducer('import')
  }
  await wal.close()

  await using reopened = await openLog(fs, { retention: { maxSegments: 1 } })
  await vi.waitUntil(() => reopened.firstIndex > 1, 60_000)
  expect(reopened.firstIndex).toBe(2)
})

it.each(FORMATS)('small imports stay within maxBytes (%s)', async format => {
  const maxBytes = 256 << 10
  await using wal = await openLog(undefined, { format, sync: 'never', retention: { maxBytes } })
  await Promise.all(range(1, 200).map(n => wal.append('x', { producer: { id: `device ${n}`, sequence: 1 } })))
  for (let i = 0; i < 50; i++) {
    await wal.append('imported', { producer: { id: 'import', sequence: 1 } })
    await wal.deleteProducer('import')
  }
  expect(wal.stats().usedBytes).toBeLessThan(maxBytes)
})
