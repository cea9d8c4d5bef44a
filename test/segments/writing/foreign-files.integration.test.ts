import { cpSync, lstatSync, mkdirSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { Wal } from '../../../src/common/types/log.js'
import { snapshotStore } from '../../../src/event-sourcing/snapshots/store.js'
import { trimWal } from '../../../src/extensions/admin/index.js'
import { expectToolsAgree } from '../../helpers/agreement.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { execFileSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

let base: string
let directory: string
beforeEach(() => {
  base = tempDirectory('foreign')
  directory = join(base, 'log')
})
afterEach(() => rmSync(base, { recursive: true, force: true }))
const keep = closeAfterEach()

/** File types that the log never creates under its file names. */
const fileTypes: [string, (path: string) => void][] = [
  [
    'directory',
    path => {
      mkdirSync(path)
      writeFileSync(join(path, 'precious'), 'mine')
    },
  ],
  [
    'symbolic link',
    path => {
      writeFileSync(join(base, 'precious'), 'mine')
      symlinkSync(join(base, 'precious'), path)
    },
  ],
  ['dangling symbolic link', path => symlinkSync(join(base, 'nowhere'), path)],
  ['pipe', path => execFileSync('mkfifo', [path])],
]

const TEMPORARY = ['next.tmp', 'manifest.tmp', 'watermark.tmp', 'index.tmp', 'draft.tmp']
const LARGE = 'x'.repeat(5000) // Large enough for sealed segments to get an index file.

const kinds = (paths: readonly string[]) => paths.map(path => lstatSync(path).mode)

/** Copies the directory of a running writer. FIFOs are skipped because reading one would block. */
function copyTo(name: string): void {
  const filter = (from: string) => !lstatSync(from).isFIFO()
  cpSync(directory, join(base, name), { recursive: true, verbatimSymlinks: true, filter })
}

/** Runs every operation that creates a temporary file. */
async function exercise(): Promise<void> {
  const wal = keep(await openLog(directory, { rotation: { maxEntries: 3 } }))
  for (let n = 0; n < 10; n++) await wal.append(LARGE)
  const consumer = wal.consumer('view')
  await consumer.checkpoint(wal.lastIndex)
  await wal.truncateAfter(wal.lastIndex - 1)
  await wal.truncateBefore(wal.firstIndex + 4, { keepHeld: false })
  await wal.close()
}

describe.skipIf(process.platform === 'win32').each(fileTypes)('a %s at a temporary path of the log', (_kind, make) => {
  it('survives creation, reopening and recovery', async () => {
    mkdirSync(join(directory, 'consumers'), { recursive: true })
    const paths = [...TEMPORARY, 'consumers/.view.tmp'].map(name => join(directory, name))
    for (const path of paths) make(path)
    const before = kinds(paths)
    await exercise()
    await exercise()
    const wal = keep(await openLog(directory))
    await wal.append('not closed')
    copyTo('killed')
    await wal.close()
    expect(kinds(paths)).toEqual(before)
    expect(await expectToolsAgree(directory)).toMatchObject({ lastIndex: 19 })
    expect(await expectToolsAgree(join(base, 'killed'))).toMatchObject({ lastIndex: 19 })
    expect(readdirSync(directory).filter(name => name.includes('~'))).toEqual([])
  })

  it('does not prevent cleanup of orphan files with numbered names', async () => {
    await exercise()
    make(join(directory, 'next.tmp'))
    for (const name of ['next~2.tmp', 'next~3.tmp']) writeFileSync(join(directory, name), 'half a header')
    await exercise()
    expect(readdirSync(directory).filter(name => name.startsWith('next'))).toEqual(['next.tmp'])
  })

  it('survives at the index path of a deleted segment', async () => {
    await exercise()
    const indexes = () => readdirSync(directory).filter(name => name.endsWith('.idx'))
    const paths = indexes().map(name => join(directory, name))
    expect(paths.length).toBeGreaterThan(1)
    for (const path of paths) {
      rmSync(path)
      make(path)
    }
    const before = kinds(paths)
    const wal = keep(await openLog(directory))
    expect(await wal.getRange(wal.firstIndex, wal.lastIndex)).toHaveLength(wal.lastIndex - wal.firstIndex + 1)
    await wal.append('one more')
    await wal.rotate()
    await wal.truncateBefore(wal.lastIndex)
    await wal.close()
    expect(kinds(paths)).toEqual(before)
    expect(await expectToolsAgree(directory)).toMatchObject({ entries: ['one more'] })
    expect(kinds(paths)).toEqual(before)
  })

  it('survives trimWal() and snapshot pruning', async () => {
    await exercise()
    const snapshots = snapshotStore<number>(join(base, 'snapshots'))
    const wal = keep(await openLog(directory))
    await snapshots.save(wal, wal.lastIndex, 1)
    const [name] = readdirSync(snapshots.directory)
    const paths = [join(directory, 'next.tmp'), join(snapshots.directory, `${name}.tmp`)]
    for (const path of paths) make(path)
    const before = kinds(paths)
    await snapshots.prune(wal, { keep: 1 })
    await wal.close()
    expect(await trimWal(directory, { before: 8 })).toMatchObject({ firstIndex: 8 })
    expect(kinds(paths)).toEqual(before)
    expect(await expectToolsAgree(directory)).toMatchObject({ firstIndex: 8 })
  })
})

describe('a sealed segment that another process has deleted', () => {
  const segments = () => readdirSync(directory).filter(name => name.endsWith('.wal'))
  const remove = (name: string | undefined) => rmSync(join(directory, name!))

  it.each([
    ['truncateBefore', [0, 1], wal => wal.truncateBefore(10), { firstIndex: 10, lastIndex: 10 }],
    ['truncateAfter', [1, 2], wal => wal.truncateAfter(3), { firstIndex: 1, lastIndex: 3 }],
    ['reset', [0, 2], wal => wal.reset(1), { firstIndex: 1, lastIndex: 0 }],
  ] as [string, number[], (wal: Wal<string>) => Promise<void>, object][])(
    'does not fail a %s that would delete it',
    async (_call, gone, truncate, left) => {
      const wal = keep(await openLog(directory, { rotation: { maxEntries: 3 } }))
      for (let n = 1; n <= 10; n++) await wal.append(`${n}`)
      const names = segments()
      for (const n of gone) remove(names[n])
      await truncate(wal)
      expect(await wal.append('next')).toBe(wal.lastIndex)
      await wal.truncateAfter(wal.lastIndex - 1)
      await wal.close()
      expect(await expectToolsAgree(directory)).toMatchObject(left)
    },
  )

  it('does not fail retention', async () => {
    const retention = { maxSegments: 2 }
    const wal = keep(await openLog(directory, { rotation: { maxEntries: 3 }, retention }))
    for (let n = 1; n <= 10; n++) {
      await wal.append(`${n}`)
      if (n === 4) rmSync(wal.segments()[0]!.path)
    }
    await expect.poll(() => wal.firstIndex).toBe(7)
    await wal.append('11')
    await wal.close()
    expect(await expectToolsAgree(directory)).toMatchObject({ firstIndex: 7, lastIndex: 11 })
  })

  it('fails the log without touching the new directory if the directory was replaced', async () => {
    const wal = keep(await openLog(directory, { rotation: { maxEntries: 3 } }))
    for (let n = 1; n <= 10; n++) await wal.append(`${n}`)
    rmSync(directory, { recursive: true })
    mkdirSync(directory)
    writeFileSync(join(directory, 'precious'), 'mine')
    await walError(wal.truncateBefore(10), 'WAL_FAILED')
    await wal.close()
    expect(readdirSync(directory)).toEqual(['precious'])
  })
})
