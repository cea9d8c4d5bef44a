import { access, mkdir, readdir, rm, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it, onTestFinished } from 'vitest'
import type { FileSystem } from '../../src/common/backend/file-system.js'
import { internalsOf } from '../../src/common/internals.js'
import { backupWal } from '../../src/extensions/admin/backup.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { writeFully } from '../../src/file-system/transfer.js'
import type { Progress, WalFollower, WalOptions } from '../../src/index.js'
import { type BytesWal, closeAfterEach, openBytes } from '../helpers/open-log.js'
import { linkDirectory } from '../helpers/platform.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { rejection, turns, until, walError } from '../helpers/waiting.js'

const track = closeAfterEach()

let format: WalOptions['format'] = 'binary'

const openIn = async (directory: string, options: WalOptions = {}) =>
  track(await openBytes(directory, { format, ...options }))

/** Appends `count` entries and seals a segment after every third. */
async function fill(wal: BytesWal, count: number): Promise<void> {
  for (let i = 0; i < count; i++) {
    const index = await wal.append(`entry ${wal.lastIndex + 1}`)
    if (index % 3 === 0) await wal.rotate()
  }
}

async function contents(wal: WalFollower<Buffer>): Promise<string[]> {
  const entries: string[] = []
  for await (const { index, data } of wal.replay()) entries.push(`${index} ${data.toString()}`)
  return entries
}

const expected = (from: number, to: number) =>
  Array.from({ length: to - from + 1 }, (_, i) => `${from + i} entry ${from + i}`)

/** Sorted directory listing, or undefined if the directory does not exist. */
const names = async (fs: FileSystem, path: string) => ((await fs.stat(path)) ? (await fs.list(path)).sort() : undefined)

describe.each(['ndjson', 'binary'] as const)('a backup of a log in %s', testedFormat => {
  beforeEach(() => {
    format = testedFormat
  })

  it('opens as an independent log with all durable entries', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 8)
    const report = await wal.backup('/copy')
    expect(report).toMatchObject({
      directory: '/copy',
      firstIndex: 1,
      lastIndex: 8,
      linkedSegments: 0,
      copiedSegments: 3,
    })
    expect(report.bytes).toBe(wal.stats().usedBytes)
    await fill(wal, 2)
    const copy = await openIn('/copy', { fileSystem: fs })
    expect(copy.recoveryReport.clean).toBe(true)
    expect(await contents(copy)).toEqual(expected(1, 8))
    expect(await names(fs, '/copy.tmp')).toBe(undefined)
  })

  it('of an empty log is an empty log with the same next index', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs, startIndex: 50 })
    expect(await wal.backup('/copy')).toMatchObject({ firstIndex: 50, lastIndex: 49, copiedSegments: 1 })
    const copy = await openIn('/copy', { fileSystem: fs })
    expect(await copy.append('x')).toBe(50)
  })

  it('preserves head truncation and tail truncation within a batch', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await wal.appendBatch(Array.from({ length: 9 }, (_, i) => `entry ${i + 1}`))
    await wal.truncateBefore(3)
    await wal.truncateAfter(7)
    await wal.backup('/copy')
    expect(await contents(await openIn('/copy', { fileSystem: fs }))).toEqual(expected(3, 7))
  })

  it.each([{ intervalMs: 3_600_000 }, 'never'] as const)(
    'with sync %j contains the acknowledged entries that are not durable yet',
    async sync => {
      const fs = new SimulatedFileSystem()
      const wal = await openIn('/log', { fileSystem: fs, sync })
      await fill(wal, 4)
      await wal.sync()
      await fill(wal, 1)
      expect(wal.durableIndex).toBe(4)
      expect(await wal.backup('/copy')).toMatchObject({ lastIndex: 5 })
      const copy = await openIn('/copy', { fileSystem: fs.crashImage({ seed: 0 }) })
      expect(copy.recoveryReport.clean).toBe(true)
      expect(await contents(copy)).toEqual(expected(1, 5))
    },
  )

  it.each([
    { durable: 4, isIntact: true, lastIndex: 5 },
    { durable: 4, isIntact: false, lastIndex: 4 },
    { durable: 3, isIntact: false, lastIndex: 3 },
  ])('of a failed log has the unsynced entries if they are intact: %j', async ({ durable, isIntact, lastIndex }) => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs, sync: 'never' })
    await fill(wal, durable)
    await wal.sync()
    await fill(wal, 1)
    fs.failNth(1, { error: 'EIO', filter: ({ kind, path }) => kind === 'write' && path.endsWith('.wal') })
    await walError(wal.append('refused'), 'WAL_FAILED')
    if (!isIntact) {
      const { path, bytes } = wal.segments().at(-1)!
      const file = await fs.open(path!, 'write')
      await writeFully(file, Buffer.alloc(32), bytes - 32).finally(() => file.close())
    }

    expect(await wal.backup('/copy')).toMatchObject({ lastIndex })
    expect(await contents(await openIn('/copy', { fileSystem: fs }))).toEqual(expected(1, lastIndex))
  })

  it('ends at the durable entries if the fsync that it waits for fails and loses the others', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs, sync: 'never' })
    await fill(wal, 4)
    await wal.sync()
    await fill(wal, 1)
    // The simulated disk keeps the pages of a failed fsync in its cache, but a kernel may drop them.
    const { path, bytes } = wal.segments().at(-1)!
    const file = await fs.open(path!, 'write')
    await writeFully(file, Buffer.alloc(32), bytes - 32).finally(() => file.close())

    fs.failNth(1, { error: 'EIO', filter: call => call.kind === 'sync' && call.path === path })
    fs.slow = call => (call.kind === 'sync' && call.path === path ? turns(100) : undefined)
    const [, report] = await Promise.all([walError(wal.sync(), 'WAL_FAILED'), wal.backup('/copy')])
    expect(report.lastIndex).toBe(4)
    expect(await contents(await openIn('/copy', { fileSystem: fs }))).toEqual(expected(1, 4))
  })

  it('reports its progress in bytes', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await wal.append(Buffer.alloc(3 << 20))
    await fill(wal, 5)
    const seen: Progress[] = []
    const { bytes } = await wal.backup('/copy', { onProgress: progress => seen.push(progress) })
    expect(seen.length).toBeGreaterThan(2)
    expect(seen.at(-1)).toEqual({ done: bytes, total: bytes, unit: 'bytes' })
    expect(seen.map(({ done }) => done)).toEqual(seen.map(({ done }) => done).toSorted((a, b) => a - b))
  })

  it('copies segments if hard links fail', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 8)
    fs.failNth(1, { error: 'EXDEV', sticky: true, filter: ({ kind }) => kind === 'link' })
    expect(await wal.backup('/copy', { hardLinks: true })).toMatchObject({ linkedSegments: 0, copiedSegments: 3 })
    fs.clearFaults()
    expect(await contents(await openIn('/copy', { fileSystem: fs }))).toEqual(expected(1, 8))
  })

  it('includes consumer checkpoints', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 2)
    fs.place('/log/consumers/billing', Buffer.alloc(8192, 7))
    await wal.backup('/copy')
    expect(fs.contents('/copy/consumers/billing')).toEqual(Buffer.alloc(8192, 7))
  })

  it('is consistent during concurrent appends and rotations', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 30)
    let stop = false
    const appending = (async () => {
      while (!stop) await fill(wal, 1)
    })()
    const reports = []
    for (let i = 0; i < 5; i++) reports.push(await wal.backup(`/copy${i}`))
    stop = true
    await appending
    for (const { directory, lastIndex } of reports) {
      const copy = await openIn(directory, { fileSystem: fs })
      expect(await contents(copy)).toEqual(expected(1, lastIndex))
    }
  })

  it('of a paused log contains the committed entries', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 4)
    fs.capacityBytes = fs.usedBytes
    const pending = wal.append(Buffer.alloc(100_000))
    await until(() => wal.status === 'paused')
    await walError(wal.backup('/copy'), 'WAL_NO_SPACE')
    expect(await names(fs, '/copy')).toBe(undefined)
    fs.capacityBytes += 100_000
    const settled = pending.catch(() => undefined)
    await wal.backup('/copy')
    expect(await contents(await openIn('/copy', { fileSystem: fs }))).toEqual(expected(1, 4))
    fs.capacityBytes += 1_000_000
    await wal.resume()
    await settled
  })

  it('completes if the log pauses while the backup is queued', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 4)
    const isSegmentWrite = ({ kind, path }: { kind: string; path: string }) =>
      kind === 'write' && /^\/log\/.*wal$/.test(path)
    fs.failNth(1, { error: 'ENOSPC', filter: isSegmentWrite, sticky: true })
    const pending = wal.append('held').catch(() => undefined)
    await wal.backup('/copy')
    expect(wal.status).toBe('paused')
    fs.clearFaults()
    expect(await contents(await openIn('/copy', { fileSystem: fs }))).toEqual(expected(1, 4))
    await wal.resume()
    await pending
  })

  it('suspends retention until it completes', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs, retention: { maxSegments: 1 } })
    let release = () => {}
    const gate = new Promise<void>(resolve => {
      release = resolve
    })
    fs.slow = ({ kind, path }) => (kind === 'createDirectory' && path === '/copy.tmp' ? gate : undefined)
    const backup = wal.backup('/copy')
    await fill(wal, 7)
    expect(wal.firstIndex).toBe(1)
    release()
    expect(await backup).toMatchObject({ firstIndex: 1, lastIndex: 7 })
    await until(() => wal.firstIndex === 7)
  })
})

describe('a backup opened for writing', () => {
  it('starts a new epoch on its first append', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 4)
    await wal.backup('/copy')
    const untouched = await openIn('/copy', { fileSystem: fs })
    const before = untouched.segments().length
    await untouched.truncateBefore(2)
    await untouched.close()
    const copy = await openIn('/copy', { fileSystem: fs })
    expect(await copy.append('entry 5')).toBe(5)
    expect(copy.segments().length).toBe(before + 1)
    await copy.close()
    const again = await openIn('/copy', { fileSystem: fs })
    await again.append('entry 6')
    expect(again.segments().length).toBe(before + 1)
    expect(await contents(again)).toEqual(expected(2, 6))
  })

  it.each(['append', 'rotate', 'truncateAfter', 'reset', 'batch'] as const)(
    'is distinguishable from the original if its first write is %s',
    async first => {
      const fs = new SimulatedFileSystem()
      const wal = await openIn('/log', { fileSystem: fs })
      await fill(wal, 5)
      await wal.backup('/copy')
      const copy = await openIn('/copy', { fileSystem: fs })
      if (first === 'append') await copy.append('other')
      if (first === 'batch') await copy.appendBatch(['other', 'more'])
      if (first === 'rotate') await copy.rotate()
      if (first === 'truncateAfter') await copy.truncateAfter(4)
      if (first === 'reset') await copy.reset(6)
      await copy.append('theirs')
      await copy.rotate()
      await copy.append('theirs')
      await wal.truncateAfter(5 - 1)
      await wal.append('ours')
      await wal.rotate()
      await wal.append('ours')
      await wal.close()
      await copy.close()
      // The logs are now in different epochs, so a segment of one must be rejected by the other.
      const newest = async (directory: string) =>
        (await names(fs, directory))?.filter(name => name.endsWith('.wal')).at(-1)
      const theirs = await newest('/copy')
      fs.place(`/log/${theirs}`, fs.contents(`/copy/${theirs}`))
      await walError(openBytes(fs), 'WAL_CORRUPT')
    },
  )

  it('accepts appends after all entries are truncated and it is rotated', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 4)
    await wal.backup('/copy')
    const copy = await openIn('/copy', { fileSystem: fs })
    await copy.truncateBefore(5)
    expect(await copy.rotate()).toBe(undefined)
    await fill(copy, 2)
    expect(await contents(copy)).toEqual(expected(5, 6))
  })

  it('pauses if there is no space for the new epoch, then resumes', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 4)
    await wal.backup('/copy')
    const copy = await openIn('/copy', { fileSystem: fs })
    fs.capacityBytes = fs.usedBytes
    const pending = copy.append('entry 5')
    await until(() => copy.status === 'paused')
    await walError(copy.append('refused'), 'WAL_NO_SPACE')
    fs.capacityBytes += 1_000_000
    await copy.resume()
    expect(await pending).toBe(5)
    await copy.close()
    const again = await openIn('/copy', { fileSystem: fs })
    expect(again.recoveryReport.clean).toBe(true)
    expect(await contents(again)).toEqual(expected(1, 5))
  })

  it('survives power loss at every operation of its first writes', async () => {
    const origin = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: origin })
    await fill(wal, 4)
    await wal.backup('/copy')
    const images: { image: SimulatedFileSystem; lastAcknowledged: number }[] = []
    let lastAcknowledged = 4
    const copy = await openIn('/copy', { fileSystem: origin })
    origin.onOperation = () => {
      for (const seed of [0, 1, 5, 9]) images.push({ image: origin.crashImage({ seed }), lastAcknowledged })
    }
    for (let i = 5; i <= 7; i++) lastAcknowledged = await copy.append(`entry ${i}`)
    origin.onOperation = undefined
    for (const { image, lastAcknowledged: acknowledged } of images) {
      const after = await openBytes(image, { directory: '/copy' })
      const found = await contents(after)
      expect(found.length).toBeGreaterThanOrEqual(acknowledged)
      expect(found).toEqual(expected(1, found.length))
      expect(await after.append('more')).toBe(found.length + 1)
      await after.close()
    }
    expect(images.length).toBeGreaterThan(40)
  })
})

describe('power loss during a backup', () => {
  it('leaves a complete backup or none, does not affect the log, and allows a retry', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 7)
    fs.place('/log/consumers/billing', Buffer.alloc(8192, 7))
    const images: SimulatedFileSystem[] = []
    fs.onOperation = () => {
      for (const seed of [0, 1, 3, 8]) images.push(fs.crashImage({ seed }))
    }
    await wal.backup('/copy')
    fs.onOperation = undefined
    images.push(fs.crashImage({ seed: 0 }))
    let complete = 0
    for (const image of images) {
      if (await names(image, '/copy')) {
        complete++
        const copy = await openBytes(image, { directory: '/copy' })
        expect(await contents(copy)).toEqual(expected(1, 7))
        await copy.close()
      } else if ((await names(image, '/copy.tmp'))?.some(name => name.endsWith('.wal'))) {
        const manifest = (await image.stat('/copy.tmp/manifest')) !== undefined
        if (!manifest)
          expect((await walError(openBytes(image, { directory: '/copy.tmp' }), 'WAL_CORRUPT')).kind).toBe('manifest')
      }
      const after = await openBytes(image)
      expect(await contents(after)).toEqual(expected(1, 7))
      if (!(await names(image, '/copy'))) await after.backup('/copy')
      await after.close()
      expect(await names(image, '/copy.tmp')).toBe(undefined)
    }
    expect(complete).toBeGreaterThan(0)
    expect(complete).toBeLessThan(images.length)
  })
})

describe('a backup is rejected', () => {
  it('if the target exists or its parent does not', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fs.createDirectory('/copy')
    expect((await walError(wal.backup('/copy'), 'WAL_IO')).message).toContain('already exists')
    expect((await walError(wal.backup('/missing/copy'), 'WAL_IO')).message).toContain('/missing')
  })

  it('if the staging directory contains unrelated files', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fs.createDirectory('/copy.tmp')
    fs.place('/copy.tmp/thesis.doc', Buffer.from('x'))
    expect((await walError(wal.backup('/copy'), 'WAL_IO')).message).toContain('thesis.doc')
    expect(await names(fs, '/copy.tmp')).toEqual(['thesis.doc'])
  })

  it('while another backup to the same target is running', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    const first = wal.backup('/copy')
    expect((await walError(wal.backup('/copy'), 'WAL_IO')).message).toContain('Another backup')
    await first
  })

  it('on open if one of its segments is missing', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 8)
    await wal.backup('/copy')
    const [, second] = (await names(fs, '/copy'))?.filter(name => name.endsWith('.wal')) ?? []
    fs.remove(`/copy/${second}`)
    expect((await walError(openBytes(fs, { directory: '/copy' }), 'WAL_CORRUPT')).kind).toBe('missing')
  })

  it('if the arguments are invalid', async () => {
    const wal = await openIn('/log', { fileSystem: new SimulatedFileSystem() })
    await walError(wal.backup('/copy', { everything: true } as object), 'WAL_INVALID_OPTION')
    expect(await rejection(wal.backup('' as string))).toBeInstanceOf(TypeError)
  })
})

describe('a running backup rejects', () => {
  async function blockSecondLink() {
    const fs = new SimulatedFileSystem()
    const wal = await openIn('/log', { fileSystem: fs })
    await fill(wal, 8)
    let release = () => {}
    const gate = new Promise<void>(resolve => {
      release = resolve
    })
    let copies = 0
    fs.slow = ({ kind, path }) => (kind === 'create' && path.endsWith('.wal') && copies++ === 0 ? gate : undefined)
    return { fs, wal, release, reached: () => copies > 0 }
  }

  it('with the abort reason and removes its files', async () => {
    const { fs, wal, release, reached } = await blockSecondLink()
    const controller = new AbortController()
    const backup = wal.backup('/copy', { signal: controller.signal })
    backup.catch(() => undefined)
    await until(reached)
    const reason = new Error('enough')
    controller.abort(reason)
    release()
    expect(await rejection(backup)).toBe(reason)
    expect(await names(fs, '/copy')).toBe(undefined)
    expect((await names(fs, '/copy.tmp')) ?? []).toEqual([])
    expect(await rejection(wal.backup('/copy', { signal: controller.signal }))).toBe(reason)
    await wal.backup('/copy')
  })

  it('with WAL_CLOSED, before close resolves', async () => {
    const { fs, wal, release, reached } = await blockSecondLink()
    const backup = wal.backup('/copy')
    backup.catch(() => undefined)
    await until(reached)
    const closing = wal.close()
    release()
    await closing
    const operations = fs.operations
    await walError(backup, 'WAL_CLOSED')
    expect(fs.operations).toBe(operations)
    expect(await names(fs, '/copy')).toBe(undefined)
    await walError(wal.backup('/copy'), 'WAL_CLOSED')
  })

  it('with WAL_TRUNCATED if a segment is deleted before it is copied', async () => {
    const { wal, release, reached } = await blockSecondLink()
    const backup = wal.backup('/copy')
    backup.catch(() => undefined)
    await until(reached)
    await wal.truncateBefore(8)
    release()
    await walError(backup, 'WAL_TRUNCATED')
  })

  it('with WAL_IO if any file operation fails, and the log stays writable', async () => {
    for (let nth = 1; ; nth++) {
      const fs = new SimulatedFileSystem()
      const wal = await openBytes(fs)
      await fill(wal, 4)
      const fault = fs.failNth(nth, { error: 'EIO', filter: ({ path }) => path.startsWith('/copy') })
      const outcome = await wal.backup('/copy').then(
        () => undefined,
        error => error,
      )
      if (fault.fired === 0) break
      if (outcome !== undefined) {
        expect(outcome).toMatchObject({ code: 'WAL_IO' })
        expect(await wal.append('x')).toBe(5)
        fs.clearFaults()
        if (!(await fs.stat('/copy'))) await wal.backup('/copy')
      }
      await wal.close()
      expect(nth).toBeLessThan(200)
    }
  })
})

describe('a backup on a real file system', () => {
  let directory = ''
  beforeEach(() => {
    directory = tempDirectory('backup')
  })
  afterEach(async () => {
    await track.closeAll()
    await rm(directory, { recursive: true })
  })

  it('hard-links sealed segments and survives their deletion from the log', async () => {
    const wal = await openIn(join(directory, 'log'))
    await fill(wal, 8)
    const report = await wal.backup(join(directory, 'copy'), { hardLinks: true })
    expect(report).toMatchObject({ linkedSegments: 2, copiedSegments: 1 })
    const shared = wal.segments()[0]?.path ?? ''
    expect((await stat(shared)).nlink).toBe(2)
    await wal.truncateBefore(8)
    await expect(access(shared)).rejects.toThrow()
    const copy = await openIn(join(directory, 'copy'))
    expect(await contents(copy)).toEqual(expected(1, 8))
    expect((await readdir(directory)).sort()).toEqual(['copy', 'log'])
  })

  it('removes the staging directory of an interrupted backup', async () => {
    let isDying = false
    const dies = () => Promise.reject(new Error('killed'))
    const fileSystem: FileSystem = {
      ...nodeFileSystem,
      rename: (from, to) => (isDying && from.endsWith('copy.tmp') ? dies() : nodeFileSystem.rename(from, to)),
      unlink: path => (isDying ? dies() : nodeFileSystem.unlink(path)),
    }
    const wal = await openIn(join(directory, 'log'), { fileSystem })
    await fill(wal, 4)
    await writeFile(join(directory, 'log', 'consumers', 'old'), 'x')
    const segment = wal.segments()[0]?.path ?? ''
    isDying = true
    await expect(wal.backup(join(directory, 'copy'))).rejects.toThrow('killed')
    expect(await readdir(join(directory, 'copy.tmp'))).toContain('manifest')
    isDying = false
    await wal.backup(join(directory, 'copy'))
    expect((await stat(segment)).nlink).toBe(1)
    expect((await readdir(directory)).sort()).toEqual(['copy', 'log'])
    expect(await readdir(join(directory, 'copy'))).not.toContain('draft.tmp')
    expect(await contents(await openIn(join(directory, 'copy')))).toEqual(expected(1, 4))
  })

  it('never deletes a complete backup or a symlink target at the staging path', async () => {
    const wal = await openIn(join(directory, 'log'))
    await fill(wal, 4)
    const [complete, linked] = [join(directory, 'a.tmp'), join(directory, 'elsewhere')]
    await wal.backup(complete)
    const before = await readdir(complete)
    const rejected = await walError(wal.backup(join(directory, 'a')), 'WAL_IO')
    expect(rejected.message).toContain('a.tmp')
    expect(await readdir(complete)).toEqual(before)
    expect(await contents(await openIn(complete))).toEqual(expected(1, 4))
    await wal.backup(linked)
    linkDirectory(linked, join(directory, 'b.tmp'))
    await walError(wal.backup(join(directory, 'b')), 'WAL_IO')
    expect(await readdir(linked)).toEqual(before)
    const empty = join(directory, 'empty')
    await mkdir(empty)
    await rm(join(directory, 'b.tmp'))
    linkDirectory(empty, join(directory, 'b.tmp'))
    await walError(wal.backup(join(directory, 'b')), 'WAL_IO')
    expect(await readdir(empty)).toEqual([])
    await mkdir(join(directory, 'c.tmp'))
    linkDirectory(linked, join(directory, 'c.tmp', 'consumers'))
    await writeFile(join(directory, 'c.tmp', 'draft.tmp'), 'walrus-wal: unfinished backup to c\n')
    await walError(wal.backup(join(directory, 'c')), 'WAL_IO')
    expect(await readdir(linked)).toEqual(before)
  })

  it('is not published if another process has taken over the staging directory', async () => {
    const wal = await openIn(join(directory, 'log'))
    await fill(wal, 4)
    const takesOver: FileSystem = {
      ...nodeFileSystem,
      async syncDirectory(path) {
        await nodeFileSystem.syncDirectory(path)
        if (path.endsWith('copy.tmp') && (await readdir(path)).includes('manifest'))
          await writeFile(join(path, 'draft.tmp'), 'walrus-wal: unfinished backup to copy\nof another process\n')
      },
    }
    const second = await openIn(join(directory, 'second'), { fileSystem: takesOver })
    await fill(second, 2)
    await walError(second.backup(join(directory, 'copy')), 'WAL_IO')
    expect(await readdir(directory)).toContain('copy.tmp')
    await expect(stat(join(directory, 'copy'))).rejects.toThrow()
  })
})

it('keeps a killed backup that it is copying through a link', async () => {
  const root = tempDirectory('backup')
  onTestFinished(() => rm(root, { recursive: true }))
  await using wal = await openBytes(join(root, 'log'))
  await fill(wal, 2)
  await wal.backup(join(root, 'monday.tmp'))
  const marker = `walrus-wal: unfinished backup to monday\n${internalsOf(wal)!.history.logId}\n`
  await writeFile(join(root, 'monday.tmp', 'draft.tmp'), marker)
  linkDirectory(join(root, 'monday.tmp'), join(root, 'latest'))

  expect(await backupWal(join(root, 'latest'), join(root, 'rescued'))).toMatchObject({ lastIndex: 2 })
  expect(await readdir(root)).toContain('monday.tmp')
})
