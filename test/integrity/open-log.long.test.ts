import { describe, expect, it } from 'vitest'
import type { WalError } from '../../src/index.js'
import { openBytes } from '../helpers/open-log.js'
import { closedImage, restore } from '../helpers/segments/image.js'
import { flipBit, readAll } from '../helpers/small-log.js'
import { IS_SOAK } from '../helpers/tier.js'

const HEADER_BYTES = 4096
/** Odd, so that every bit position is covered. */
const STRIDE = IS_SOAK ? 1 : 29

/** Whether the error's index range, if any, includes `index`. */
function covers(error: WalError, index: number): boolean {
  return (error.firstIndex ?? index) <= index && index <= (error.lastIndex ?? index)
}

describe('a bit flip while the log is open', () => {
  it('fails only reads of the affected entries', async () => {
    const image = await closedImage()
    let rejected = 0
    for (const [i, path] of image.segments.entries()) {
      const { firstIndex, lastIndex } = image.infos[i]!
      for (let bit = HEADER_BYTES * 8; bit < image.files.get(path)!.length * 8; bit += STRIDE) {
        const fs = await restore(image.files)
        const wal = await openBytes(fs)
        flipBit(fs, path, bit >> 3, bit & 7)
        await expect(readAll(wal)).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: path })
        for (const { index, data } of image.entries) {
          const got = await wal.get(index).catch((error: WalError) => error)
          if (!('code' in got)) expect(String(got.data)).toBe(data)
          else {
            expect(got).toMatchObject({ code: 'WAL_CORRUPT', segment: path })
            expect([firstIndex <= index && index <= lastIndex, covers(got, index)]).toEqual([true, true])
            rejected++
          }
        }
        expect((await wal.verify()).ok).toBe(false)
        await wal.append('still writable')
        await wal.close()
      }
    }
    expect(rejected).toBeGreaterThan(100)
  })

  it('is detected in entries that were already read once', async () => {
    const image = await closedImage()
    const fs = await restore(image.files)
    const wal = await openBytes(fs)
    expect(await readAll(wal)).toEqual(image.entries)
    for (const { index } of image.entries) await wal.get(index)
    for (const path of image.segments) flipBit(fs, path, HEADER_BYTES + 48 + 20)
    for (const { firstIndex } of image.infos) {
      await expect(wal.get(firstIndex)).rejects.toMatchObject({ code: 'WAL_CORRUPT', index: firstIndex })
      expect(() => wal.getSync(firstIndex)).toThrow(expect.objectContaining({ code: 'WAL_CORRUPT' }))
    }
    await wal.close()
  })
})
