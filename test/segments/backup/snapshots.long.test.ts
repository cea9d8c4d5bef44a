import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { backupWal, copyWal, verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { bytes, openWal, type Progress, snapshotStore } from '../../../src/index.js'
import { encodeSnapshot } from '../../../src/segments/snapshots/snapshot-file.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { flipBit } from '../../helpers/small-log.js'
import { walError } from '../../helpers/waiting.js'

const STATE = Buffer.alloc(3_500_000, 'abcdefg')

/** By default, a log whose only snapshot is the only record of its first entry. */
async function setUp({ firstIndex = 2 } = {}) {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openWal('/log', { fileSystem, logger: fakeLogger().logger })
  onTestFinished(() => wal.close())
  await wal.appendBatch([Buffer.from('a'), Buffer.from('b')])
  const saved = await snapshotStore('/log/snapshots/state', { fileSystem, encoding: bytes() }).save(wal, 1, STATE)
  await wal.truncateBefore(firstIndex)
  return { fileSystem, wal, saved }
}

function deny(fileSystem: SimulatedFileSystem, paths: RegExp): void {
  const [openSync, listSync] = [fileSystem.openSync.bind(fileSystem), fileSystem.listSync.bind(fileSystem)]
  function permitted(path: string): string {
    if (paths.test(path)) throw Object.assign(new Error('EACCES: permission denied'), { code: 'EACCES' })
    return path
  }
  vi.spyOn(fileSystem, 'openSync').mockImplementation((path, mode) => openSync(permitted(path), mode))
  vi.spyOn(fileSystem, 'listSync').mockImplementation(path => listSync(permitted(path)))
}

describe.each(['wal.backup()', 'backupWal()'])('%s', call => {
  type Options = { signal?: AbortSignal; onProgress?: (progress: Progress) => void }
  const backUp = ({ wal, fileSystem }: Awaited<ReturnType<typeof setUp>>, options: Options = {}) =>
    call === 'backupWal()' ? backupWal('/log', '/copy', { fileSystem, ...options }) : wal.backup('/copy', options)

  it('counts a snapshot in its bytes and its progress', async () => {
    const log = await setUp()
    const { wal, fileSystem, saved } = log
    const shares: number[] = []
    const report = await backUp(log, { onProgress: ({ done, total }) => shares.push(done / total) })
    expect(report).toMatchObject({ bytes: wal.segments()[0]!.bytes + saved.bytes, warnings: [] })
    expect(shares).toEqual(shares.toSorted((a, b) => a - b))
    expect(shares.filter(share => share > 0.1 && share < 0.9).length).toBeGreaterThan(3)
    expect(shares.at(-1)).toBe(1)
    expect(fileSystem.contents(saved.path.replace('/log', '/copy')).equals(fileSystem.contents(saved.path))).toBe(true)
  })

  it('can be aborted in the middle of a snapshot, and leaves nothing', async () => {
    const log = await setUp()
    const controller = new AbortController()
    const abort = vi.fn(() => controller.abort(new Error('stopped')))
    log.fileSystem.onOperation = ({ kind, path }) => {
      if (kind === 'write' && path.endsWith('.snapshot')) abort()
    }
    await expect(backUp(log, { signal: controller.signal })).rejects.toThrow('stopped')
    expect(abort).toHaveBeenCalledOnce()
    expect(log.fileSystem.listSync('/')).toEqual(['log'])
  })

  it('fails if the target has damaged an intact snapshot', async () => {
    const log = await setUp()
    const onProgress = vi.fn(({ done, total }: Progress) => {
      if (done < total / 2) return
      flipBit(log.fileSystem, log.saved.path.replace('/log', '/copy.tmp'), 2_000_000)
      onProgress.mockImplementation(() => undefined)
    })
    expect((await walError(backUp(log, { onProgress }), 'WAL_IO')).message).toContain('read back')
    expect(log.fileSystem.listSync('/')).toEqual(['log'])
  })

  it.each(['damaged', 'unreadable'])('names a store without a hold as lost if its snapshot is %s', async kind => {
    const log = await setUp()
    const { fileSystem, saved } = log
    const openSync = fileSystem.openSync.bind(fileSystem)
    if (kind === 'damaged') flipBit(fileSystem, saved.path, saved.bytes - 1)
    else
      vi.spyOn(fileSystem, 'openSync').mockImplementation((path, mode) => {
        const file = openSync(path, mode)
        if (path === saved.path) vi.spyOn(file, 'read').mockRejectedValue(new Error('EIO'))
        return file
      })
    expect(await backUp(log)).toMatchObject({ lastIndex: 2, lostViews: ['state'] })
  })

  it.each([
    { denied: /^\/log\/snapshots/, lostViews: ['*'] },
    { denied: /^\/log\/snapshots\/state/, lostViews: ['state'] },
    { denied: /^\/log\/.*\.snapshot$/, lostViews: ['state'] },
  ])('reports a loss if it cannot read $denied, although the log has every entry', async ({ denied, lostViews }) => {
    const log = await setUp({ firstIndex: 1 })
    deny(log.fileSystem, denied)
    expect(await backUp(log)).toMatchObject({ firstIndex: 1, lostViews, warnings: [expect.stringContaining('EACCES')] })
  })
})

it('reports a snapshot whose checksum is valid but whose metadata is not', async () => {
  const { fileSystem, saved } = await setUp()
  fileSystem.place(saved.path, encodeSnapshot({ logId: '', position: 'x', encoding: '', savedAt: 0 }, Buffer.alloc(0)))
  expect((await verifyWal('/log', { fileSystem })).findings[0]!.message).toContain('invalid metadata')
})

it.each([true, false])('copyWal() names a store that it leaves behind, with consumers: %s', async consumers => {
  const { fileSystem, wal } = await setUp()
  await using copy = await openWal('/copy', { fileSystem })
  expect((await copyWal(wal, copy, { consumers })).lostConsumers).toMatchObject([{ name: 'walrus.view.state' }])
})

it('copyWal() rejects if it cannot tell which stores it leaves behind', async () => {
  const { fileSystem, wal } = await setUp()
  await using copy = await openWal('/copy', { fileSystem })
  deny(fileSystem, /^\/log\/snapshots/)
  expect((await walError(copyWal(wal, copy), 'WAL_IO')).message).toContain('/log/snapshots')
})
