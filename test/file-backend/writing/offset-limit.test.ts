import { describe, expect, it } from 'vitest'
import { resize } from '../../../src/common/tuning.js'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { useTuning } from '../../helpers/use-tuning.js'

const payload = (i: number) => `${i}:`.padEnd(900, 'x')

describe.each(['binary', 'ndjson'] as const)('the maximum offset of an offset table, %s', format => {
  useTuning({ maxOffsets: format === 'binary' ? 4096 : 32_768 })

  it('forces a rotation below segmentMaxBytes', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { format })
    for (let i = 1; i <= 100; i++) await wal.append(payload(i))
    expect(wal.segments().length).toBeGreaterThan(2)
    for (let i = 1; i <= 100; i++) expect(wal.getSync(i).data).toBe(payload(i))
    await wal.close()
    expect(await verifyWal(directory, { fileSystem: fs })).toMatchObject({ ok: true, entries: 100 })
  })
})

describe('a batch that exceeds the maximum offset only with its entry headers', () => {
  it('is rejected without appending anything', async () => {
    const wal = await openLog()
    const restore = resize({ maxOffsets: 20_000 })
    try {
      const rejected = wal.appendBatch(Array.from({ length: 400 }, () => 'x'))
      await expect(rejected).rejects.toMatchObject({ code: 'WAL_BATCH_TOO_LARGE' })
      expect((await wal.appendBatch(['a', 'b'])).lastIndex).toBe(2)
    } finally {
      restore()
    }
    await wal.close()
  })
})
