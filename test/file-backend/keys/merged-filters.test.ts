import { expect, it, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import type { Wal } from '../../../src/common/types/log.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { FollowLog } from '../../../src/file-backend/following/follower.js'
import { followWal, text } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { useTuning } from '../../helpers/use-tuning.js'
import { expectIndexMatchesScan } from './fixture.js'

useTuning({ probesPerMerge: 0, filterTierFactor: 2 })

const filtersIn = (fs: SimulatedFileSystem) => fs.listSync(directory).filter(name => name.endsWith('.filter'))

/** Entry n has the key `key-n`, and fills segment n. */
async function fillSegments(wal: Wal<string>, count: number): Promise<void> {
  for (let n = 1; n <= count; n++) {
    await wal.append('x', { key: `key-${n}` })
    await wal.rotate()
  }
}

async function writeSegments(fs: SimulatedFileSystem, count: number): Promise<void> {
  await using wal = await openLog(fs)
  await fillSegments(wal, count)
}

/** The key is below all others, so no ceiling answers for it. */
async function lookUpUntil(wal: Wal<string>, check: () => void): Promise<void> {
  await vi.waitFor(
    async () => {
      await wal.version('a')
      check()
    },
    { interval: 1, timeout: 30_000 },
  )
}

async function logWithFilters(): Promise<SimulatedFileSystem> {
  const fs = new SimulatedFileSystem()
  await writeSegments(fs, 8)
  await using wal = await openLog(fs)
  await lookUpUntil(wal, () => expect(filtersIn(fs)).toHaveLength(4))
  return fs
}

it('reads only the filter of the highest tier for a new key', async () => {
  const fs = await logWithFilters()
  await using follower = await followWal(directory, { fileSystem: fs, encoding: text() })
  const opened = vi.spyOn(fs, 'openSync')
  expect(await follower.version('a')).toBe(0)
  expect(opened.mock.calls.map(([path]) => path).filter(path => path.endsWith('.filter'))).toEqual([
    `${directory}/0000000000000008-0000000000000008.filter`,
  ])
  await expectIndexMatchesScan(follower)
})

it('completes one filter in close(), so that a short job stores any', async () => {
  const fs = new SimulatedFileSystem()
  await writeSegments(fs, 8)
  for (const name of filtersIn(fs)) fs.remove(`${directory}/${name}`)
  const wal = await openLog(fs)
  await Promise.all([wal.version('a'), wal.version('b'), wal.close()])
  expect(filtersIn(fs)).toEqual(['0000000000000008-0000000000000008.filter'])
  expect(fs.openFiles).toBe(0)
})

it('deletes a filter with its segment, and finds the keys of both histories after a truncation', async () => {
  const fs = await logWithFilters()
  await using wal = await openLog(fs)
  await wal.version('a')
  await wal.truncateAfter(5)
  await wal.truncateBefore(3)
  await wal.append('x', { key: 'key-7', expectedVersion: 0 })
  await wal.rotate()
  await expectIndexMatchesScan(wal)
  expect(filtersIn(fs).map(name => Number.parseInt(name, 10))).not.toContain(8)
  expect(filtersIn(fs).map(name => Number.parseInt(name, 10))).not.toContain(2)
})

it.each([
  ['filter', /\.(wal|keys|idx)$|^(manifest|watermark)$/],
  ['table', /\.(wal|idx)$|^(manifest|watermark)$/],
])('ignores a %s from after an erasure once the earlier files are restored', async (_, restoredNames) => {
  const fs = new SimulatedFileSystem()
  await writeSegments(fs, 4)
  const files = () => fs.listSync(directory).filter(name => restoredNames.test(name))
  const backup = files().map(name => [name, Buffer.from(fs.contents(`${directory}/${name}`))] as const)
  {
    await using wal = await openLog(fs)
    await wal.deleteKey('key-1', 'x')
    await wal.compact()
  }
  for (const name of filtersIn(fs)) fs.remove(`${directory}/${name}`)
  {
    await using wal = await openLog(fs)
    await lookUpUntil(wal, () => expect(filtersIn(fs)).toHaveLength(2))
  }

  for (const name of files()) fs.remove(`${directory}/${name}`)
  for (const [name, bytes] of backup) fs.place(`${directory}/${name}`, bytes)
  await using restored = await openLog(fs)
  expect(await restored.version('key-1')).toBe(1)
})

it('lets a running follower find the erased keys that a restore has brought back', async () => {
  const fs = new SimulatedFileSystem()
  {
    // All in one epoch, so that the follower takes the restore for a truncation.
    await using wal = await openLog(fs)
    await fillSegments(wal, 4)
    await wal.backup('/backup')
    await wal.deleteKey('key-1', 'x')
    await wal.compact()
  }
  for (const name of filtersIn(fs)) fs.remove(`${directory}/${name}`)
  {
    await using wal = await openLog(fs)
    await lookUpUntil(wal, () => expect(filtersIn(fs)).toHaveLength(2))
  }
  await using follower = await followWal(directory, { fileSystem: fs, encoding: text(), pollIntervalMs: 2 ** 30 })
  expect(await follower.version('a')).toBe(0)

  for (const name of fs.listSync(directory)) if (/^\d/.test(name)) fs.remove(`${directory}/${name}`)
  fs.remove(`${directory}/watermark`)
  for (const name of fs.listSync('/backup')) fs.place(`${directory}/${name}`, fs.contents(`/backup/${name}`))
  await using restored = await openLog(fs)
  await restored.append('x', { key: 'key-5' })
  // A writer publishes its watermark a moment after it acknowledges a commit.
  const log = internalsOf(follower)!.log as FollowLog<string>
  await expect.poll(() => log.refresh().then(() => follower.committedIndex)).toBe(restored.committedIndex)
  expect([await follower.version('key-5'), await follower.version('key-1')]).toEqual([1, 1])
})

it.each(['ENOSPC', 'EIO'] as const)('logs a warning and continues if writing a filter fails with %s', async error => {
  const fs = await logWithFilters()
  for (const name of filtersIn(fs)) fs.remove(`${directory}/${name}`)
  const { logger, lines } = fakeLogger()
  await using wal = await openLog(fs, { logger })
  fs.failNth(1, { error, sticky: true, filter: ({ kind, path }) => kind === 'write' && path.endsWith('keys.tmp') })
  await lookUpUntil(wal, () => expect(lines.map(line => line.message)).toContain('cannot write a key filter'))
  await expectIndexMatchesScan(wal)
  await wal.append('x', { key: 'a', expectedVersion: 0 })
  expect(filtersIn(fs)).toEqual([])
})
