import { beforeEach, describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { type BytesWal, openBytes } from '../helpers/open-log.js'
import { SMALL, useTuning } from '../helpers/tuning.js'

const ENTRIES = 600
const dataOf = (index: number) => `entry ${index} ${'x'.repeat((index * 7919) % 300)}`

/** Entries alone in their commit and in batches, in segments of a hundred; opened again, so that sealed ones are known by their index. */
async function written(format: 'binary' | 'ndjson'): Promise<{ fs: SimulatedFileSystem; wal: BytesWal }> {
  const fs = new SimulatedFileSystem()
  const first = await openBytes(fs, { format, rotation: { maxEntries: 100 } })
  for (let index = 1; index <= ENTRIES; index += 8) {
    await first.append(dataOf(index))
    await first.appendBatch(Array.from({ length: 7 }, (_, i) => dataOf(index + 1 + i)))
  }
  await first.close()
  return { fs, wal: await openBytes(fs, { format, rotation: { maxEntries: 100 } }) }
}

function entriesAreRight(format: 'binary' | 'ndjson'): void {
  let fs: SimulatedFileSystem
  let wal: BytesWal
  beforeEach(async () => {
    ;({ fs, wal } = await written(format))
  })

  it('gives what get gives, whatever is asked for together', async () => {
    for (let round = 0; round < 60; round++) {
      const from = 1 + ((round * 97) % (ENTRIES - 30))
      const near = Array.from({ length: 12 }, (_, i) => from + ((i * (1 + (round % 5))) % 30))
      const far = [ENTRIES - round, near[3]!, 1 + ((round * 311) % ENTRIES)]
      const indexes = round % 2 === 0 ? near : [...far, ...near.reverse(), ...far]
      const found = await wal.getMany(indexes)
      expect(found.map(({ index, data }) => `${index}: ${data}`)).toEqual(
        indexes.map(index => `${index}: ${dataOf(index)}`),
      )
      expect(new Set(found.map(({ data }) => data.buffer)).size, 'each has memory of its own').toBe(indexes.length)
    }
    await wal.close()
  })

  it('tells of the first that is not there, in the order in which they are asked for', async () => {
    await expect(wal.getMany([9, ENTRIES + 2, 0])).rejects.toMatchObject({ index: ENTRIES + 2 })
    await wal.close()
  })

  it('tells of damage what get tells, and gives the neighbours without it', async () => {
    const { path } = wal.segments()[1]!
    await wal.getRange(101, 110)
    const bytes = fs.contents(path)
    const rotten = bytes.indexOf('entry 105 ')
    // In ndjson such bytes may stand as base64: then any other one of the line will do.
    const at = rotten > 0 ? rotten : bytes.indexOf('"index":105')
    bytes[at + 8]! ^= 1
    fs.place(path, bytes)
    const again = await openBytes(fs.killImage({ seed: 0 }), { format })
    const error = await again.get(105).catch(reason => reason)
    expect(error).toMatchObject({ code: 'WAL_CORRUPT', firstIndex: 105 })
    await expect(again.getMany([103, 104, 105, 106])).rejects.toMatchObject({ code: 'WAL_CORRUPT', firstIndex: 105 })
    expect((await again.getMany([103, 104, 106, 107])).map(({ index }) => index)).toEqual([103, 104, 106, 107])
  })
}

describe.each(['binary', 'ndjson'] as const)('entries that lie near each other, format %s', entriesAreRight)

describe.each(['binary', 'ndjson'] as const)(
  'entries that lie near each other, in a small world, format %s',
  format => {
    useTuning(SMALL)
    entriesAreRight(format)
  },
)
