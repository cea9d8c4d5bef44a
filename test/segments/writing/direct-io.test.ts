import { describe, expect, it } from 'vitest'
import { classifyDirectIo } from '../../../src/file-system/node/direct-io.js'
import { mountAt } from '../../../src/file-system/node/mounts.js'
import type { DirectIo, FileSystem } from '../../../src/file-system/types.js'
import type { WalOptions } from '../../../src/index.js'
import { SimulatedFileSystem } from '../../../src/testing/simulated.js'
import { openBytes } from '../../helpers/open-log.js'

const MOUNTS = `22 1 8:1 / / rw,relatime - ext4 /dev/sda1 rw,discard,errors=remount-ro
30 22 8:2 / /data rw - ext4 /dev/sdb1 rw,data=journal
31 22 8:3 / /data/fast\\040disk rw - ext4 /dev/sdc1 rw
40 22 0:50 / /database rw - ext4 /dev/sdd1 rw
`
const at = (magic: number, path = '/log') =>
  classifyDirectIo(
    magic,
    () => MOUNTS,
    () => path,
  )

describe('direct I/O detection', () => {
  it.each([
    ['ext4', 0xef53, 'direct'],
    ['xfs', 0x58465342, 'direct'],
    ['btrfs', 0x9123683e, 'cached'],
    ['tmpfs', 0x01021994, 'cached'],
    ['overlay', 0x794c7630, 'cached'],
    ['FUSE', 0x65735546, 'unsynced'],
    ['anything else', 0x1234, 'cached'],
  ])('classifies %s by its magic number', (_, magic, expected) => {
    expect(at(magic)).toBe(expected)
  })

  it.each([
    ['/log', 'direct'],
    ['/data/log', 'cached'],
    ['/data/fast disk/log', 'direct'],
    ['/database/log', 'direct'],
  ])('uses the ext4 mount options for %s', (path, expected) => {
    expect(at(0xef53, path)).toBe(expected)
  })

  it('uses the later of two mounts on the same mount point', () => {
    const over = `${MOUNTS}50 22 8:9 / / rw - ext4 /dev/sde1 rw,data=journal\n`
    expect(mountAt(over, '/log')?.superOptions).toContain('data=journal')
  })
})

/** Appends five entries and records the operations on segments. */
async function appendAndRecord(io: WalOptions['io'], directIo: DirectIo, fs = new SimulatedFileSystem()) {
  const fileSystem = new Proxy(fs as FileSystem, {
    get: (_, name) => (name === 'directIo' ? () => directIo : Reflect.get(fs, name)?.bind?.(fs)),
  })
  const wal = await openBytes(fileSystem, { io: io! })
  await wal.append('first')
  const calls: string[] = []
  fs.onOperation = ({ kind, path, direct }) => {
    if (path.endsWith('.wal')) calls.push(direct ? `direct ${kind}` : kind)
  }
  for (let i = 0; i < 5; i++) await wal.append('entry')
  fs.onOperation = undefined
  const stats = wal.stats().io
  return { wal, fs, io: stats, syncs: calls.filter(kind => kind === 'sync').length, calls }
}

describe('I/O mode selection', () => {
  it.each([
    ['direct', 'auto', 'direct', 0],
    ['cached', 'auto', 'buffered', 5],
    ['unsynced', 'auto', 'buffered', 5],
    ['direct', 'direct', 'direct', 0],
    ['cached', 'direct', 'buffered', 0],
    ['unsynced', 'direct', 'buffered', 5],
  ] as const)(
    'on a %s file system, io %s reports %s and uses %i fsyncs for 5 commits',
    async (directIo, io, stats, syncs) => {
      const { wal, ...found } = await appendAndRecord(io, directIo)
      expect(found).toMatchObject({ io: stats, syncs })
      await wal.close()
    },
  )

  it.each(['auto', 'direct'] as const)('stays buffered after a direct write is rejected, with io %s', async io => {
    const fs = new SimulatedFileSystem()
    const opened: boolean[] = []
    fs.failNth(1, { error: 'EINVAL', sticky: true, filter: ({ kind, direct }) => kind === 'write' && direct === true })
    const fileSystem = new Proxy(fs as FileSystem, {
      get: (_, name) => {
        if (name !== 'open') return Reflect.get(fs, name)?.bind?.(fs)
        return (...call: Parameters<FileSystem['open']>) => {
          if (call[0].endsWith('.wal') && call[1] === 'write') opened.push(call[2]?.direct === true)
          return fs.open(...call)
        }
      },
    })
    const wal = await openBytes(fileSystem, { io })
    for (let i = 0; i < 20; i++) await wal.append(`entry ${i}`)
    expect(wal.stats().io).toBe('buffered')
    expect(opened).toEqual([true, false])
    await wal.rotate()
    for (let i = 0; i < 20; i++) await wal.append(`entry ${i}`)
    expect(opened).toEqual([true, false, false])
    const recovered = await openBytes(fs.crash({ seed: 0 }))
    expect(recovered.lastIndex).toBe(40)
    await recovered.close()
  })

  it('syncs a segment before sealing it even with direct I/O', async () => {
    const { wal, fs } = await appendAndRecord('auto', 'direct')
    const synced: string[] = []
    fs.onOperation = ({ kind, path }) => {
      if (kind === 'sync') synced.push(path.split('/').at(-1)!)
    }
    const path = wal.segments().at(-1)!.path.split('/').at(-1)!
    await wal.rotate()
    fs.onOperation = undefined
    expect(synced).toContain(path)
    await wal.close()
  })
})
