import { execFileSync, spawnSync } from 'node:child_process'
import { closeSync, mkdirSync, openSync, readFileSync, statfsSync, writeFileSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { trimWal } from '../../src/admin/trim.js'
import { verifyWal } from '../../src/integrity/verify.js'
import { rootWith } from '../helpers/machine.js'
import { type BytesWal, openBytes } from '../helpers/open-log.js'
import { runNode } from '../helpers/process.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { snippetsOf } from '../helpers/snippets.js'
import { until, walError } from '../helpers/waiting.js'
import { Mount } from './scene.js'

const canMount = rootWith(['mount', 'mkfs.ext4', 'mkfs.xfs', 'mkfs.btrfs', 'fallocate'])
if (!canMount) console.log('Full disks are left out where root, mount or mkfs is missing.')

type Kind = 'ext4' | 'xfs' | 'btrfs' | 'tmpfs'
const LEFT_BYTES = 6 << 20
const options = { segmentMaxBytes: 256 << 10, resumeRetryMs: 0 }

let disk: Mount
let directory: string
let eater: string

/** A disk with so little room left that a log fills it in a moment. */
function makeDisk(kind: Kind): void {
  disk = kind === 'tmpfs' ? Mount.memory('6M') : Mount.image(kind)
  directory = join(disk.path, 'log')
  eater = join(disk.path, 'eater')
  writeFileSync(eater, 'x')
  if (kind === 'tmpfs') return
  const { bavail, bsize } = statfsSync(disk.path)
  execFileSync('fallocate', ['-l', String(bavail * bsize - LEFT_BYTES), join(disk.path, 'filler')])
}

/** Takes every byte that is free. */
function eat(): void {
  const fd = openSync(eater, 'a')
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
  while (wal.status === 'open') await Promise.race([paused, wal.append(Buffer.alloc(20_000, 7)).catch(() => undefined)])
  expect(wal.status).toBe('paused')
  eat()
}

describe.runIf(canMount).each(['ext4', 'xfs', 'btrfs', 'tmpfs'] as const)('on a full %s', kind => {
  beforeEach(() => makeDisk(kind))
  afterEach(() => disk.remove())

  it('truncateBefore makes room and the log goes on; it closes, opens again, and does so once more', async () => {
    const wal = await openBytes(directory, options)
    for (let round = 0; round < 2; round++) {
      await fill(wal)
      await wal.truncateBefore(wal.committedIndex - 10)
      expect([wal.status, wal.firstIndex > 1]).toEqual(['open', true])
    }
    await fill(wal)
    const { committedIndex } = wal
    await wal.close()
    eat()
    const again = await openBytes(directory, options)
    expect([again.recoveryReport.clean, again.lastIndex]).toEqual([true, committedIndex])
    await again.truncateBefore(again.lastIndex)
    expect(await again.append('on')).toBe(committedIndex + 1)
    await again.close()
    expect((await verifyWal(directory)).findings).toEqual([])
  })

  it('retention makes room by itself', async () => {
    const wal = await openBytes(directory, options)
    await fill(wal)
    await wal.close()
    eat()
    const kept = await openBytes(directory, { ...options, retention: { maxBytes: 1 << 20 } })
    await until(() => kept.firstIndex > 1)
    expect(await kept.append('on')).toBe(kept.lastIndex)
    await kept.close()
  })

  it('a killed writer leaves a log that opens, with everything it acknowledged', async () => {
    for (let round = 0; round < 2; round++) {
      const { signal, stdout } = spawnSync(
        process.execPath,
        [fromRoot('test/kernel/full-writer.mjs'), directory, eater],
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

  it('trimWal makes room offline', async () => {
    const wal = await openBytes(directory, options)
    await fill(wal)
    const { committedIndex } = wal
    await wal.close()
    eat()
    const report = await trimWal(directory, { keepBytes: 1 << 20 })
    expect(report.freedBytes).toBeGreaterThan(1 << 20)
    const again = await openBytes(directory, options)
    expect([again.firstIndex, again.lastIndex]).toEqual([report.firstIndex, committedIndex])
    expect(await again.append('on')).toBe(committedIndex + 1)
    await again.close()
  })
})

describe.runIf(canMount)('what recovery has to copy', () => {
  beforeEach(() => makeDisk('tmpfs'))
  afterEach(() => disk.remove())

  it('is told, in bytes, where it does not fit', async () => {
    const { signal } = spawnSync(process.execPath, [fromRoot('test/kernel/full-writer.mjs'), directory, eater])
    expect(signal).toBe('SIGKILL')
    for (const name of [1, 2, 3, 4]) writeFileSync(join(directory, `reserve-${name}`), '')
    eat()
    const error = await walError(openBytes(directory, options), 'WAL_NO_SPACE')
    const [, bytes] = /recovery needs (\d+) bytes/.exec(error.message) ?? []
    expect(Number(bytes)).toBeGreaterThanOrEqual(4096)
    const { firstIndex } = await trimWal(directory, { keepBytes: 2 << 20 })
    const wal = await openBytes(directory, options)
    expect(wal.firstIndex).toBe(firstIndex)
    await wal.close()
  })
})

describe.runIf(canMount)("the guide's way out of a full disk", () => {
  beforeAll(assertBuildIsFresh)
  beforeEach(() => makeDisk('tmpfs'))
  afterEach(() => disk.remove())

  it('keeps a writer going that writes more than the disk holds', async () => {
    const guide = readFileSync(fromRoot('docs/guides/writing-and-reading.md'), 'utf8')
    const block = snippetsOf('GUIDE.md', guide).find(({ code }) => code.includes("wal.on('pause'"))
    const driver = `
      for (let i = 0; i < 1000; i++) {
        await wal.append(Buffer.alloc(20_000, 7)).catch(async error => {
          if (error.code !== 'WAL_NO_SPACE') throw error
          await wal.drained()
        })
      }
      if (wal.firstIndex === 1) throw new Error('nothing was removed')
      await wal.close()`
    mkdirSync(fromRoot('build/full-disk'), { recursive: true })
    const program = fromRoot('build/full-disk/guide.mjs')
    writeFileSync(program, block!.code + driver)
    const { ended, output } = await runNode([program], { cwd: disk.path, timeoutMs: 60_000 })
    expect(ended, output).toBe(0)
  })
})
