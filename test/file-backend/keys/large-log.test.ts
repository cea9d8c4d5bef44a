import { describe, expect, it } from 'vitest'
import { finishBlock } from '../../../src/codec/metadata/block.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { openLog } from '../../helpers/open-log.js'

describe('opening a keyed log with many segments', () => {
  async function manySegments(count: number): Promise<SimulatedFileSystem> {
    const fs = new SimulatedFileSystem()
    await using wal = await openLog(fs)
    for (let i = 0; i < count; i++) {
      await wal.append('x', { key: `${i}` })
      await wal.rotate()
    }
    return fs
  }

  it('does not wait for old key tables, and still checks versions against them', async () => {
    const bytes = []
    for (const count of [20, 40]) {
      const counting = new CountingFileSystem(await manySegments(count))
      await using wal = await openLog(counting.fileSystem)
      bytes.push(counting.bytes(/^read.*\.keys$/))
      await expect(wal.append('y', { key: '0', expectedVersion: 0 })).rejects.toMatchObject({ actual: 1 })
    }
    expect(bytes[0]).toBeGreaterThan(0)
    expect(bytes[1]).toBe(bytes[0])
  })

  it('rebuilds a missing old table, so that no append has to', async () => {
    const fs = await manySegments(20)
    const { path } = await openLog(fs).then(wal => wal.close().then(() => wal.segments()[0]!))
    await fs.unlink(path.replace('.wal', '.keys'))
    const counting = new CountingFileSystem(fs)
    await using wal = await openLog(counting.fileSystem)
    counting.clear()
    const appended = wal.append('y', { key: '0', expectedVersion: 1 })
    expect(counting.bytes(/^read.* segment/)).toBe(0)
    await appended
  })

  it.each(['0.4.0', 'this release'])('rebuilds the tables that %s wrote after a restored backup', async writer => {
    const fs = await manySegments(20)
    {
      await using wal = await openLog(fs)
      await wal.backup('/backup')
      for (const key of ['0', '19']) await wal.deleteKey(key, 'y')
      await wal.compact()
    }
    for (const name of writer === '0.4.0' ? fs.listSync('/log').filter(name => name.endsWith('.keys')) : []) {
      const table = Buffer.from(fs.contents(`/log/${name}`)).fill(0, 84, 88)
      finishBlock(table.subarray(0, 96), 'WALRUSKT')
      fs.place(`/log/${name}`, table)
    }
    for (const name of fs.listSync('/log')) if (!name.endsWith('.keys')) fs.remove(`/log/${name}`)
    for (const name of fs.listSync('/backup')) fs.place(`/log/${name}`, fs.contents(`/backup/${name}`))

    const counting = new CountingFileSystem(fs)
    await using wal = await openLog(counting.fileSystem)
    counting.clear()
    const appended = wal.append('y', { key: '0', expectedVersion: 1 })
    expect(counting.bytes(/^read.* segment/)).toBe(0)
    await appended
  })
})

it('stores the tables of the older segments when a log gets its first key', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  for (let i = 0; i < 3; i++) {
    await wal.append('x')
    await wal.rotate()
  }
  const tables = async () => (await fs.list(wal.directory)).filter(name => name.endsWith('.keys'))
  await wal.compact()
  expect(await tables()).toEqual([])

  await wal.append('y', { key: 'first' })
  await wal.close()
  expect(await tables()).toHaveLength(3)
})
