import { describe, expect, it } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../../src/extensions/testing/simulation/operation.js'
import { mountSupportsDsync } from '../../../src/file-system/node/mount-type.js'
import { mountAt } from '../../../src/file-system/node/mounts.js'
import { withOverrides } from '../../../src/util/overrides.js'
import { type BytesWal, type LogOptions, openBytes } from '../../helpers/open-log.js'
import { until } from '../../helpers/waiting.js'

const MOUNTS = `22 1 8:1 / / rw,relatime - ext4 /dev/sda1 rw,discard,errors=remount-ro
30 22 8:2 / /data rw - ext4 /dev/sdb1 rw,data=journal
31 22 8:3 / /data/fast\\040disk rw - ext4 /dev/sdc1 rw
40 22 0:50 / /database rw - ext4 /dev/sdd1 rw
`
const at = (magic: number, path = '/log') =>
  mountSupportsDsync(
    magic,
    () => MOUNTS,
    () => path,
  )

describe('O_DSYNC detection', () => {
  it.each([
    ['ext4', 0xef53, true],
    ['xfs', 0x58465342, true],
    ['btrfs', 0x9123683e, false],
    ['tmpfs', 0x01021994, false],
    ['overlay', 0x794c7630, false],
    ['FUSE', 0x65735546, false],
    ['anything else', 0x1234, false],
  ])('classifies %s by its magic number', (_, magic, expected) => {
    expect(at(magic)).toBe(expected)
  })

  it.each([
    ['/log', true],
    ['/data/log', false],
    ['/data/fast disk/log', true],
    ['/database/log', true],
  ])('uses the ext4 mount options for %s', (path, expected) => {
    expect(at(0xef53, path)).toBe(expected)
  })

  it('uses the later of two mounts on the same mount point', () => {
    const over = `${MOUNTS}50 22 8:9 / / rw - ext4 /dev/sde1 rw,data=journal\n`
    expect(mountAt(over, '/log')?.superOptions).toContain('data=journal')
  })
})

const isSegmentWrite = ({ kind, path }: SimulatedOperation) => kind === 'write' && path.endsWith('.wal')

/** Returns the operations on segments for one append and for the rotation after it. */
async function segmentCalls(fs: SimulatedFileSystem, options: LogOptions = {}) {
  await using wal = await openBytes(fs, options)
  await wal.append('first')
  const calls: string[] = []
  fs.onOperation = ({ kind, path, dsync }) => {
    if (path.endsWith('.wal')) calls.push(dsync ? `dsync ${kind}` : kind)
  }
  await wal.append('second')
  const append = calls.splice(0)
  await wal.rotate()
  return { append, rotate: [...calls] }
}

describe('a commit', () => {
  it.each([
    ['is one O_DSYNC write by default', true, {}, ['dsync write']],
    ['is a write and an fsync if O_DSYNC is unsupported', false, {}, ['write', 'sync']],
    ['is a write and an fsync in NDJSON', true, { format: 'ndjson' }, ['write', 'sync']],
    ["is a plain write with sync 'never'", true, { sync: 'never' }, ['write']],
  ] as const)('%s', async (_, supportsDsync, options, expected) => {
    expect((await segmentCalls(new SimulatedFileSystem({ supportsDsync }), options)).append).toEqual(expected)
  })

  it('is a write and an fsync if a custom file system does not declare O_DSYNC', async () => {
    const fs = new SimulatedFileSystem()
    Object.assign(fs, { supportsDsync: undefined })
    expect((await segmentCalls(fs)).append).toEqual(['write', 'sync'])
  })

  it('is synced before its segment is sealed, even with O_DSYNC', async () => {
    expect((await segmentCalls(new SimulatedFileSystem())).rotate).toContain('sync')
  })
})

describe('a failed writeback of an O_DSYNC write', () => {
  const ENTRY = Buffer.alloc(3000, 'x')
  const tuning = { commitMaxBytes: 1 << 20, preallocation: { afterBytes: 0, maxBytes: 1 << 16 } }
  const isPreallocation = (call: SimulatedOperation) => isSegmentWrite(call) && call.length! % 4096 === 0

  /** Runs `scenario` with many outcomes of the writeback. Everything that it appends must survive power loss. */
  async function expectNoLoss(
    options: LogOptions,
    scenario: (wal: BytesWal, fs: SimulatedFileSystem) => Promise<void>,
  ) {
    for (let seed = 0; seed < 12; seed++) {
      const fs = new SimulatedFileSystem({ seed })
      await using wal = await openBytes(fs, { reserveBytes: 0, ...options })
      await wal.append(ENTRY)
      await scenario(wal, fs)
      for (let i = 0; i < 3; i++) await wal.append(ENTRY)
      await using recovered = await openBytes(fs.crashImage({ seed }), { reserveBytes: 0 })
      expect(await recovered.getRange(1, wal.lastIndex), `seed ${seed}`).toHaveLength(wal.lastIndex)
    }
  }

  async function resumeAfter(wal: BytesWal, append: Promise<number>): Promise<void> {
    await until(() => wal.status === 'paused')
    await wal.resume()
    await append
  }

  it('pauses the log on ENOSPC, and the retry makes the whole commit durable', () =>
    expectNoLoss({}, async (wal, fs) => {
      fs.failNth(1, { error: 'ENOSPC', filter: isSegmentWrite })
      await resumeAfter(wal, wal.append(ENTRY))
    }))

  it('of preallocated zeros loses no later entry', () =>
    expectNoLoss({ tuning }, async (wal, fs) => {
      fs.failNth(1, { error: 'ENOSPC', filter: isPreallocation })
      await wal.append(ENTRY)
    }))

  it('of preallocated zeros pauses the log if they cannot be truncated', () =>
    expectNoLoss({ tuning }, async (wal, fs) => {
      fs.failNth(1, { error: 'ENOSPC', filter: isPreallocation })
      fs.failNth(1, { error: 'ENOSPC', filter: ({ kind }) => kind === 'truncate' })
      await resumeAfter(wal, wal.append(ENTRY))
    }))

  it('of preallocated zeros fails the log on EIO', async () => {
    const fs = new SimulatedFileSystem()
    await using wal = await openBytes(fs, { tuning })
    await wal.append(ENTRY)
    fs.failNth(1, { error: 'EIO', filter: isPreallocation })
    await expect(wal.append(ENTRY)).rejects.toMatchObject({ code: 'WAL_FAILED' })
  })

  it('loses nothing if libuv reports it as a short write', async () => {
    for (let seed = 0; seed < 12; seed++) {
      const fs = new SimulatedFileSystem({ seed })
      let isArmed = false
      const open: FileSystem['open'] = async (...call) => {
        const file = await fs.open(...call)
        const write: typeof file.write = async (buffer, offset, length, position) => {
          if (!isArmed || !file.path.endsWith('.wal')) return file.write(buffer, offset, length, position)
          isArmed = false
          const count = await file.write(buffer, offset, 1024, position)
          fs.failNth(1, { error: 'ENOSPC', filter: isSegmentWrite })
          await file.write(buffer, offset + count, length - count, position + count).catch(() => undefined)
          return count
        }
        return withOverrides(file, { write })
      }
      await using wal = await openBytes(withOverrides<FileSystem>(fs, { open }), { reserveBytes: 0 })
      isArmed = true
      await wal.append(ENTRY)
      await using recovered = await openBytes(fs.crashImage({ seed }), { reserveBytes: 0 })
      expect(recovered.lastIndex, `seed ${seed}`).toBe(1)
    }
  })
})
