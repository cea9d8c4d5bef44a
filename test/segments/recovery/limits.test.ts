import { describe, expect, it } from 'vitest'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type BytesWal, directory, openBytes } from '../../helpers/open-log.js'

const SMALL = { maxEntryBytes: 100 }
const LARGE = { maxEntryBytes: 100_000 }
const large = Buffer.alloc(50_000, 'x')

async function lengths(wal: BytesWal): Promise<number[]> {
  const found: number[] = []
  for await (const { data } of wal.replay()) found.push(data.length)
  return found
}

/** Checks the entry sizes in the open log, after a kill and with verifyWal(). */
async function expectKept(fs: SimulatedFileSystem, wal: BytesWal, kept: number[]): Promise<void> {
  expect(await lengths(wal)).toEqual(kept)
  const again = await openBytes(fs.killImage({ seed: 0 }), SMALL)
  expect(await lengths(again)).toEqual(kept)
  await wal.close()
  expect(await verifyWal(directory, { fileSystem: fs })).toMatchObject({ ok: true, entries: kept.length })
}

describe.each(['binary', 'ndjson'] as const)('entries above the limit in the segment header with format %s', format => {
  const create = async (fill?: (wal: BytesWal) => Promise<unknown>) => {
    const fs = new SimulatedFileSystem()
    const wal = await openBytes(fs, { ...SMALL, format })
    await fill?.(wal)
    await wal.close()
    return fs
  }

  it.each(['always', 'never'] as const)(
    'stay readable if recovery copies them under a lower limit, with sync %s',
    async sync => {
      const fs = new SimulatedFileSystem()
      const wal = await openBytes(fs, { ...LARGE, format, sync, dsync: false })
      await wal.append(large)
      await wal.appendBatch([large, 'y'])
      const killed = fs.kill()
      const again = await openBytes(killed, SMALL)
      await again.append('z')
      await expectKept(killed, again, [50_000, 50_000, 1, 1])
    },
  )

  it('start a new segment in an empty log', async () => {
    const fs = await create()
    const wal = await openBytes(fs, LARGE)
    await wal.append(large)
    await expectKept(fs, wal, [50_000])
  })

  it('start a new segment after a rotation', async () => {
    const fs = await create(async wal => {
      await wal.append('a')
      await wal.rotate()
    })
    const wal = await openBytes(fs, LARGE)
    await wal.append(large)
    await expectKept(fs, wal, [1, 50_000])
  })

  it('pause the log if the new segment cannot be created, unlike smaller entries', async () => {
    const fs = await create(wal => wal.append('a'))
    const wal = await openBytes(fs, { ...LARGE, reserveBytes: 0 })
    const isNext = ({ kind }: { kind: string }) => kind === 'create'
    fs.failNth(1, { error: 'ENOSPC', sticky: true, filter: isNext })
    expect(await wal.append('b')).toBe(2)
    const waiting = wal.append(large)
    const paused = new Promise(resolve => wal.once('pause', () => resolve('paused')))
    expect(await Promise.race([waiting, paused])).toBe('paused')
    fs.clearFaults()
    await wal.resume()
    expect(await waiting).toBe(3)
    await expectKept(fs, wal, [1, 1, 50_000])
  })
})
