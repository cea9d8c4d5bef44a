import { beforeEach, describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type BytesWal, openBytes } from '../../helpers/open-log.js'
import { SMALL } from '../../helpers/tuning.js'
import { useTuning } from '../../helpers/use-tuning.js'

const ENTRIES = 600
const payload = (index: number) => `entry ${index} ${'x'.repeat((index * 7919) % 300)}`

/** Writes single entries and batches, then reopens the log so that reads use the index files. */
async function createLog(format: 'binary' | 'ndjson'): Promise<{ fs: SimulatedFileSystem; wal: BytesWal }> {
  const fs = new SimulatedFileSystem()
  const first = await openBytes(fs, { format, rotation: { maxEntries: 100 } })
  for (let index = 1; index <= ENTRIES; index += 8) {
    await first.append(payload(index))
    await first.appendBatch(Array.from({ length: 7 }, (_, i) => payload(index + 1 + i)))
  }
  await first.close()
  return { fs, wal: await openBytes(fs, { format, rotation: { maxEntries: 100 } }) }
}

function coalescingTests(format: 'binary' | 'ndjson'): void {
  let fs: SimulatedFileSystem
  let wal: BytesWal
  beforeEach(async () => {
    ;({ fs, wal } = await createLog(format))
  })

  it('return the requested entries in any order and with duplicates', async () => {
    for (let round = 0; round < 60; round++) {
      const from = 1 + ((round * 97) % (ENTRIES - 30))
      const near = Array.from({ length: 12 }, (_, i) => from + ((i * (1 + (round % 5))) % 30))
      const far = [ENTRIES - round, near[3]!, 1 + ((round * 311) % ENTRIES)]
      const indexes = round % 2 === 0 ? near : [...far, ...near.reverse(), ...far]
      const found = await wal.getMany(indexes)
      expect(found.map(({ index, data }) => `${index}: ${data}`)).toEqual(
        indexes.map(index => `${index}: ${payload(index)}`),
      )
      expect(new Set(found.map(({ data }) => data.buffer)).size, 'each entry has its own buffer').toBe(indexes.length)
    }
    await wal.close()
  })

  it('report the first invalid index in request order', async () => {
    await expect(wal.getMany([9, ENTRIES + 2, 0])).rejects.toMatchObject({ index: ENTRIES + 2 })
    await wal.close()
  })

  it('fail only if a requested entry is corrupt', async () => {
    const { path } = wal.segments()[1]!
    await wal.getRange(101, 110)
    const bytes = fs.contents(path)
    const payloadOffset = bytes.indexOf('entry 105 ')
    // NDJSON may store the payload as base64. Then corrupt another byte of the line.
    const at = payloadOffset > 0 ? payloadOffset : bytes.indexOf('"index":105')
    bytes[at + 8]! ^= 1
    fs.place(path, bytes)
    const again = await openBytes(fs.killImage({ seed: 0 }), { format })
    const error = await again.get(105).catch(reason => reason)
    expect(error).toMatchObject({ code: 'WAL_CORRUPT', firstIndex: 105 })
    await expect(again.getMany([103, 104, 105, 106])).rejects.toMatchObject({ code: 'WAL_CORRUPT', firstIndex: 105 })
    expect((await again.getMany([103, 104, 106, 107])).map(({ index }) => index)).toEqual([103, 104, 106, 107])
  })
}

describe.each(['binary', 'ndjson'] as const)('coalesced reads, format %s', coalescingTests)

describe.each(['binary', 'ndjson'] as const)('coalesced reads with small buffers, format %s', format => {
  useTuning(SMALL)
  coalescingTests(format)
})
