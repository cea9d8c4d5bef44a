import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { openBytes } from '../helpers/open-log.js'
import { flipBit, readAll, segmentsIn } from '../helpers/small-log.js'

describe.each(['binary', 'ndjson'] as const)('corruption while the log is open, format %s', format => {
  async function openCorruptLog() {
    const fs = new SimulatedFileSystem()
    const wal = await openBytes(fs, { format })
    for (let n = 1; n <= 3; n++) await wal.append(`"entry ${n}"`)
    await wal.rotate()
    await wal.append('"entry 4"')
    await wal.close()
    const again = await openBytes(fs)
    const [path = ''] = await segmentsIn(fs)
    flipBit(fs, path, fs.contents(path).indexOf('entry 2'))
    return { wal: again, path }
  }

  it('fails every read method with its location and leaves other segments readable', async () => {
    const { wal, path } = await openCorruptLog()
    const corruption = {
      code: 'WAL_CORRUPT',
      segment: path,
      firstIndex: expect.any(Number),
      offset: expect.any(Number),
    }
    await expect(wal.get(2)).rejects.toMatchObject(corruption)
    expect(() => wal.getSync(2)).toThrow(expect.objectContaining(corruption))
    await expect(wal.getRange(1, 3)).rejects.toMatchObject(corruption)
    await expect(readAll(wal)).rejects.toMatchObject(corruption)
    expect(String((await wal.get(4)).data)).toBe('"entry 4"')
    expect(await wal.append('"entry 5"')).toBe(5)
    await wal.close()
  })

  it('fails a tail without delivering later entries', async () => {
    const { wal, path } = await openCorruptLog()
    const seen: number[] = []
    const reading = (async () => {
      for await (const { index } of wal.tail()) seen.push(index)
    })()
    await expect(reading).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: path })
    expect([[], [1]]).toContainEqual(seen)
    await wal.close()
  })
})
