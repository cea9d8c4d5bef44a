import { mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { backupWal, repairWal } from '../../../src/extensions/admin/index.js'
import { restoreWal, shipWal } from '../../../src/extensions/ship/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { follow } from '../../../src/file-backend/follow.js'
import { openWith } from '../../../src/file-backend/open.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import { renameDirectory, renameFile } from '../../../src/file-system/rename.js'
import { renameNoReplace } from '../../../src/file-system/rename-no-replace.js'
import { followWal, openWal, snapshotStore, text, type Wal, type WalOptions } from '../../../src/index.js'
import { type Clock, systemClock } from '../../../src/util/clock.js'
import { withOverrides } from '../../../src/util/overrides.js'
import { isGzip } from '../../helpers/compressed.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach } from '../../helpers/open-log.js'
import { MemoryStore } from '../../helpers/ship/memory-store.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { until, walError } from '../../helpers/waiting.js'
import { withWindowsRules } from '../../helpers/windows-rules.js'

const track = closeAfterEach()
const encoding = text()

/** A hundred times as fast as the real one. */
const fastClock: Clock = {
  now: systemClock.now,
  monotonic: () => 100 * systemClock.monotonic(),
  setTimer: (callback, delayMs, options) => systemClock.setTimer(callback, delayMs / 100, options),
}

function scratch(): string {
  const directory = tempDirectory('windows')
  onTestFinished(() => rmSync(directory, { recursive: true }))
  return directory
}

/** A log whose first segment is about to be sealed. It has a secret and the entry 2. */
async function logWithSecret(options: WalOptions = {}, clock = systemClock) {
  const disk = new SimulatedFileSystem()
  const fileSystem = withWindowsRules(disk)
  const { logger, lines } = fakeLogger()
  const wal = (await openWith('/log', { encoding, fileSystem, logger, ...options }, clock)) as Wal<string>
  track(wal)
  await wal.append('forget-me', { key: 'ann' })
  await wal.append('kept')
  const { path } = wal.segments()[0]!
  return { wal, fileSystem, lines, path, stored: () => disk.contents(path) }
}

describe('where an open file cannot be replaced', () => {
  it('compact() erases a segment that the writer and a follower have read', async () => {
    const { wal, fileSystem, stored } = await logWithSecret()
    // Their timers never fire, so only the rename can make them close the file.
    const clock = new ManualClock()
    await wal.rotate()
    await wal.deleteKey('ann', '')
    await wal.sync()
    const opening = follow('/log', { encoding, fileSystem }, { ...systemClock, setTimer: withoutIdleTimers(clock) })
    const { wal: follower } = await opening
    track(follower)
    await Promise.all([wal.get(2), follower.get(2)])

    expect(await wal.compact()).toMatchObject({ erasedEntries: 1 })
    expect([stored().includes('forget-me'), fileSystem.refused]).toEqual([false, []])
    expect((await follower.get(2)).data).toBe('kept')
  })

  it('compact() gets past readers in this process that never pause', async () => {
    const { wal, fileSystem, stored } = await logWithSecret({ inlineIo: false, readCacheBytes: 0 })
    await wal.rotate()
    await wal.deleteKey('ann', '')
    const follower = await followWal('/log', { encoding, fileSystem, inlineIo: false, readCacheBytes: 0 })
    track(follower)
    let isReading = true
    const reads = [() => wal.get(2), () => follower.get(2), () => wal.getSync(2)].map(async read => {
      for (; isReading; await nextTurn()) expect((await read()).data).toBe('kept')
    })

    const report = await wal.compact().finally(() => (isReading = false))
    await Promise.all(reads)
    expect([report.erasedEntries, stored().includes('forget-me')]).toEqual([1, false])
  })

  it('compact() names a segment that another process holds, and erases it on a later call', async () => {
    const { wal, fileSystem, path, stored } = await logWithSecret({}, fastClock)
    await wal.rotate()
    await wal.deleteKey('ann', '')
    const held = await fileSystem.open(path, 'read')

    const error = await walError(wal.compact(), 'WAL_IO')
    expect(error).toMatchObject({ segment: path, message: expect.stringContaining('another process') })
    expect([wal.status, stored().includes('forget-me')]).toEqual(['open', true])
    expect(await fileSystem.list('/log')).not.toContain('compact.tmp')

    await held.close()
    expect(await wal.compact()).toMatchObject({ erasedEntries: 1 })
    expect(stored().includes('forget-me')).toBe(false)
  })

  it('appends continue while compact() waits for another process', async () => {
    const { wal, fileSystem, path } = await logWithSecret()
    await wal.rotate()
    await wal.deleteKey('ann', '')
    const held = await fileSystem.open(path, 'read')
    const compacting = wal.compact()
    await until(() => fileSystem.refused.length > 0)

    await wal.append('meanwhile')
    await held.close()
    expect(await compacting).toMatchObject({ erasedEntries: 1 })
  })

  it('compression tries again until another process has closed the segment', async () => {
    const { wal, fileSystem, path, stored, lines } = await logWithSecret({ compression: 'gzip' }, fastClock)
    const held = await fileSystem.open(path, 'read')
    await wal.rotate()
    await until(() => lines.some(({ message }) => message === 'cannot compress a segment'))

    await held.close()
    await until(() => isGzip(stored()))
    expect((await wal.get(2)).data).toBe('kept')
  })

  it('an idle follower closes its segments and key tables by itself', async () => {
    const disk = new SimulatedFileSystem()
    const wal = await openWal('/log', { encoding, fileSystem: disk })
    await wal.append('entry', { key: 'ann' })
    await wal.version('ann')
    await wal.rotate()
    await wal.close()
    expect(await disk.list('/log')).toContainEqual(expect.stringMatching(/\.keys$/))
    const clock = new ManualClock()
    const { wal: follower } = await follow('/log', { encoding, fileSystem: withWindowsRules(disk) }, clock)
    track(follower)
    await follower.replay().next()
    await follower.replay({ key: 'ann' }).next()
    expect(disk.openFiles).toBeGreaterThan(0)

    clock.advance(1000)
    await until(() => disk.openFiles === 0)
    expect((await follower.get(1)).data).toBe('entry')
  })
})

/** Only the timers that a caller waits for fire. */
function withoutIdleTimers(idle: ManualClock): Clock['setTimer'] {
  return (callback, delayMs, options) => (options?.keepAlive ? systemClock : idle).setTimer(callback, delayMs, options)
}

describe('where an antivirus program holds each new file', () => {
  it('checkpoints, snapshots, backups, repairs and restores are published', async () => {
    const root = scratch()
    const fileSystem = withWindowsRules(nodeFileSystem, { scannedAttempts: 1 })
    const { logger, lines } = fakeLogger()
    const options = { encoding, fileSystem, logger }
    const store = new MemoryStore()
    const wal = await openWal(join(root, 'log'), options)
    const shipper = await shipWal(wal, store)
    await wal.append('one', { key: 'ann' })
    await wal.rotate()
    await wal.consumer('mailer').checkpoint(1)
    await snapshotStore(join(root, 'snapshots'), { fileSystem }).save(wal, 1, {})
    await shipper.flush()
    await wal.rotate()
    await wal.append('two')
    await wal.rotate()
    await shipper.close()
    await wal.backup(join(root, 'backup'))
    await wal.close()

    await backupWal(join(root, 'log'), join(root, 'offline'), { fileSystem })
    mkdirSync(join(root, 'empty'))
    await restoreWal(store, join(root, 'empty'), { fileSystem })
    rmSync(join(root, 'log', 'manifest'))
    await repairWal(join(root, 'log'), {
      strategy: 'salvage',
      dryRun: false,
      output: join(root, 'repaired'),
      fileSystem,
    })

    for (const name of ['backup', 'offline', 'empty', 'repaired']) {
      const copy = await followWal(join(root, name))
      await copy.close()
      expect([name, copy.lastIndex]).toEqual([name, 2])
    }
    expect(lines.filter(line => 'error' in line)).toEqual([])
  })

  it('a rename gives up after a bounded time', async () => {
    const fs = withWindowsRules(new SimulatedFileSystem(), { scannedAttempts: Infinity })
    const monotonic = vi.spyOn(systemClock, 'monotonic').mockImplementation(() => 2000 * fs.refused.length)
    onTestFinished(() => monotonic.mockRestore())
    await expect(renameFile(fs, '/a', '/b')).rejects.toMatchObject({ code: 'EPERM' })
    expect(fs.refused).toHaveLength(3)
  })
})

it('does not replace a directory that has contents', async () => {
  const root = scratch()
  for (const name of ['from', 'to']) mkdirSync(join(root, name))
  writeFileSync(join(root, 'to', 'file'), '')
  const renaming = renameDirectory(withWindowsRules(nodeFileSystem), join(root, 'from'), join(root, 'to'))
  await expect(renaming).rejects.toMatchObject({ code: 'ENOTEMPTY' })
  expect(readdirSync(join(root, 'to'))).toEqual(['file'])
})

it('renames instead of linking if Windows reports EISDIR, as it does on exFAT', async () => {
  const disk = new SimulatedFileSystem()
  disk.place('/a.tmp', Buffer.from('content'))
  const link = () => Promise.reject(Object.assign(new Error('EISDIR'), { code: 'EISDIR', errno: -4068 }))
  await renameNoReplace(withOverrides(disk, { link }), '/a.tmp', '/a')
  expect(await disk.list('/')).toEqual(['a'])
})

describe('the owner file of the Windows lock', () => {
  it('does not keep an unfinished backup from being cleared', async () => {
    const fileSystem = new SimulatedFileSystem()
    const wal = await openWal('/log', { fileSystem })
    track(wal)
    await fileSystem.createDirectory('/copy.tmp')
    fileSystem.place('/copy.tmp/draft.tmp', Buffer.from('walrus-wal: unfinished backup to copy\n'))
    fileSystem.place('/copy.tmp/lock-owner', Buffer.alloc(0))

    await wal.backup('/copy')
    expect(await fileSystem.list('/copy')).not.toContain('lock-owner')
  })
})
