import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { directory, openBytes } from '../../helpers/open-log.js'
import { rechecksumBlock } from '../../helpers/segments/rechecksum.js'
import { readAll, segmentsIn, threeSegments } from '../../helpers/small-log.js'

const LARGEST = Number.MAX_SAFE_INTEGER - 1
const BLOCK_BYTES = 4096
const TOO_LARGE = [2n ** 53n, 2n ** 63n, 2n ** 64n - 1n]

/** Overwrites a 64-bit field and recomputes the block's checksum. */
function forge(fs: SimulatedFileSystem, path: string, offset: number, value: bigint, blocks = 1): void {
  const bytes = fs.contents(path)
  for (let i = 0; i < blocks; i++) {
    const block = bytes.subarray(i * BLOCK_BYTES, (i + 1) * BLOCK_BYTES)
    block.writeBigUInt64LE(value, offset)
    rechecksumBlock(block, 0)
  }
  fs.place(path, bytes)
}

describe('integers above Number.MAX_SAFE_INTEGER', () => {
  it.each(['binary', 'ndjson'] as const)('are never assigned as indexes with format %s', async format => {
    const fs = new SimulatedFileSystem()
    const wal = await openBytes(fs, { format, startIndex: LARGEST - 1 })
    expect([await wal.append('one'), await wal.append('two')]).toEqual([LARGEST - 1, LARGEST])
    const code = 'WAL_INDEX_OUT_OF_RANGE'
    await expect(wal.append('three')).rejects.toMatchObject({ code })
    await expect(wal.appendBatch(['three', 'four'])).rejects.toMatchObject({ code })
    await wal.close()
    const again = await openBytes(fs)
    expect((await readAll(again)).map(({ index }) => index)).toEqual([LARGEST - 1, LARGEST])
    await expect(again.append('three')).rejects.toMatchObject({ code })
  })

  it('are rejected in a segment header', async () => {
    for (const offset of [48, 56, 64, 80, 208, 216, 240, 248, 256])
      for (const value of TOO_LARGE) {
        const { fs } = await threeSegments()
        forge(fs, (await segmentsIn(fs)).at(-1)!, offset, value)
        const opening = openBytes(fs)
        await expect(opening, `${value} at ${offset}`).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
      }
  })

  it('are rejected in the manifest', async () => {
    for (const field of [96, 104, 112, 120, 128])
      for (const value of TOO_LARGE) {
        const { fs } = await threeSegments()
        forge(fs, `${directory}/manifest`, 48 + field, value, 2)
        const opening = openBytes(fs)
        await expect(opening, `${value} at ${field}`).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
      }
  })
})
