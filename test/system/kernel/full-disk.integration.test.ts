import { closeSync, openSync, statfsSync, statSync, writeFileSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { trimWal } from '../../../src/extensions/admin/trim.js'
import { verifyWal } from '../../../src/integrity/verify.js'
import { Mount } from '../../helpers/kernel/fixtures.js'
import { requireRoot } from '../../helpers/machine.js'
import { type BytesWal, openBytes } from '../../helpers/open-log.js'
import { fromRoot } from '../../helpers/project.js'
import { execFileSync, spawnSync } from '../../helpers/sync-process.js'
import { until, walError } from '../../helpers/waiting.js'

requireRoot('fallocate', 'mkfs.btrfs', 'mkfs.ext4', 'mkfs.xfs', 'mount')

type Kind = 'ext4' | 'xfs' | 'btrfs' | 'tmpfs'
const LEFT_BYTES = 6 << 20
const SEGMENTS = { segmentMaxBytes: 256 << 10 }

let disk: Mount
let directory: string
let ballast: string

/** Creates a file system with only a few megabytes free. */
function makeDisk(kind: Kind): void {
  disk = kind === 'tmpfs' ? Mount.memory('6M') : Mount.image(kind)
  directory = join(disk.path, 'log')
  ballast = join(disk.path, 'ballast')
  writeFileSync(ballast, 'x')
  if (kind === 'tmpfs') return
  const { bavail, bsize } = statfsSync(disk.path)
  execFileSync('fallocate', ['-l', String(bavail * bsize - LEFT_BYTES), join(disk.path, 'filler')])
}

/** Consumes all remaining free space. */
function consumeFreeSpace(): void {
  const fd = openSync(ballast, 'a')
  for (const bytes of [1 << 20, 1 << 16, 1 << 12]) {
    try {
      while (writeSync(fd, Buffer.alloc(bytes, 7)) === bytes);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOSPC') throw error
    }
  }
  closeSync(fd)
}

async function fill(wal: BytesWal): Promise<void> {
  const paused = new Promise(resolve => wal.once('pause', resolve))
  while (wal.status === 'open') await Promise.race([paused, wal.append(Buffer.alloc(60_000, 7)).catch(() => undefined)])
  expect(wal.status).toBe('paused')
  consumeFreeSpace()
}

const KINDS: Kind[] = ['ext4', 'xfs', 'btrfs', 'tmpfs']
const MODES = KINDS.flatMap(kind => [false, true].map(blocking => ({ kind, blocking })))

describe.each(MODES)('on a full $kind, with blocking: $blocking', ({ kind, blocking }) => {
  const options = { ...SEGMENTS, blocking }
  beforeEach(() => makeDisk(kind))
  afterEach(() => disk.remove())

  it('resumes after truncateBefore(), and can close and reopen', async () => {
    const wal = await openBytes(directory, options)
    for (let round = 0; round < 2; round++) {
      await fill(wal)
      await wal.truncateBefore(wal.committedIndex - 10)
      expect([wal.status, wal.firstIndex > 1]).toEqual(['open', true])
    }
    await fill(wal)
    const { committedIndex } = wal
    await wal.close()
    consumeFreeSpace()
    const again = await openBytes(directory, options)
    expect([again.recoveryReport.clean, again.lastIndex]).toEqual([true, committedIndex])
    await again.truncateBefore(again.lastIndex)
    expect(await again.append('on')).toBe(committedIndex + 1)
    await again.close()
    expect((await verifyWal(directory)).findings).toEqual([])
  })

  it('frees space through retention', async () => {
    const wal = await openBytes(directory, options)
    await fill(wal)
    await wal.close()
    consumeFreeSpace()
    const kept = await openBytes(directory, { ...options, retention: { maxBytes: 1 << 20 } })
    await until(() => kept.firstIndex > 1)
    expect(await kept.append('on')).toBe(kept.lastIndex)
    await kept.close()
  })

  it('recovers all acknowledged entries after a kill', async () => {
    for (let round = 0; round < 2; round++) {
      const { signal, stdout } = spawnSync(
        process.execPath,
        [fromRoot('test/system/kernel/full-writer.mjs'), directory, ballast, `${blocking}`],
        {
          encoding: 'utf8',
        },
      )
      expect(signal).toBe('SIGKILL')
      const acknowledged = Number(stdout.trim().split('\n').at(-1) ?? 0)
      const wal = await openBytes(directory, options)
      expect(wal.lastIndex).toBeGreaterThanOrEqual(acknowledged)
      await wal.truncateBefore(wal.lastIndex)
      await wal.close()
    }
  })

  it('keeps most of its reserve through a crash loop', async () => {
    const writer = fromRoot('test/system/kernel/full-writer.mjs')
    for (let round = 0; round < 6; round++) {
      const { signal, stderr } = spawnSync(process.execPath, [writer, directory, ballast, `${blocking}`])
      expect(signal, String(stderr)).toBe('SIGKILL')
    }
    const sizes = [1, 2, 3, 4].map(name => statSync(join(directory, `reserve-${name}`)).size)
    expect(sizes.reduce((sum, size) => sum + size)).toBeGreaterThan(192 << 10)

    await using wal = await openBytes(directory, options)
    await wal.truncateBefore(wal.lastIndex)
    expect(await wal.append('on')).toBe(wal.lastIndex)
  })

  it('frees space with trimWal()', async () => {
    const wal = await openBytes(directory, options)
    await fill(wal)
    const { committedIndex } = wal
    await wal.close()
    consumeFreeSpace()
    const report = await trimWal(directory, { keepBytes: 1 << 20 })
    expect(report.freedBytes).toBeGreaterThan(1 << 20)
    const again = await openBytes(directory, options)
    expect([again.firstIndex, again.lastIndex]).toEqual([report.firstIndex, committedIndex])
    expect(await again.append('on')).toBe(committedIndex + 1)
    await again.close()
  })
})

describe('recovery without enough space', () => {
  beforeEach(() => makeDisk('tmpfs'))
  afterEach(() => disk.remove())

  it('reports the required bytes and succeeds after trimWal()', async () => {
    const { signal } = spawnSync(process.execPath, [fromRoot('test/system/kernel/full-writer.mjs'), directory, ballast])
    expect(signal).toBe('SIGKILL')
    for (const name of [1, 2, 3, 4]) writeFileSync(join(directory, `reserve-${name}`), '')
    consumeFreeSpace()
    const error = await walError(openBytes(directory, SEGMENTS), 'WAL_NO_SPACE')
    const [, bytes] = /recovery needs (\d+) bytes/.exec(error.message) ?? []
    expect(Number(bytes)).toBeGreaterThanOrEqual(4096)
    const { firstIndex } = await trimWal(directory, { keepBytes: 2 << 20 })
    const wal = await openBytes(directory, SEGMENTS)
    expect(wal.firstIndex).toBe(firstIndex)
    await wal.close()
  })
})
