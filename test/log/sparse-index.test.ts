import { describe, expect, it } from 'vitest'
import { resize } from '../../src/core/tuning.js'
import { verifyWal } from '../../src/index.js'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { directory, openLog } from '../helpers/open-log.js'
import { useTuning } from '../helpers/tuning.js'

const textOf = (i: number) => `${i}:`.padEnd(900, 'x')

describe.each(['binary', 'ndjson'] as const)('a table of offsets that has no more places, %s', format => {
  useTuning({ places: format === 'binary' ? 4096 : 32_768 })

  it('ends a segment that a loop which blocks would fill further', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { format })
    let refused = 0
    for (let i = 1; i <= 100; i++) {
      try {
        wal.appendSync(textOf(i))
      } catch (error) {
        expect(error).toMatchObject({ code: 'WAL_BACKPRESSURE' })
        refused++
        await wal.drained()
        expect(wal.appendSync(textOf(i))).toBe(i)
      }
    }
    expect(refused).toBeGreaterThan(1)
    expect(wal.segments().length).toBe(refused + 1)
    for (let i = 1; i <= 100; i++) expect(wal.getSync(i).data).toBe(textOf(i))
    await wal.close()
    expect(await verifyWal(directory, { fileSystem: fs })).toMatchObject({ ok: true, entries: 100 })
  })
})

describe('a batch whose entries fit, but not with what is stored beside them', () => {
  it('is refused, and nothing is accepted', async () => {
    const wal = await openLog()
    const restore = resize({ places: 20_000 })
    try {
      const refused = wal.appendBatch(Array.from({ length: 400 }, () => 'x'))
      await expect(refused).rejects.toMatchObject({ code: 'WAL_BATCH_TOO_LARGE' })
      expect((await wal.appendBatch(['a', 'b'])).lastIndex).toBe(2)
    } finally {
      restore()
    }
    await wal.close()
  })
})
