import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { internalsOf } from '../../src/common/internals.js'
import { inspectWal } from '../../src/extensions/admin/index.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { json, openWal, type Wal } from '../../src/index.js'
import { withClosing } from '../../src/util/promises.js'
import { fileContents, indexes, useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { openLog } from '../helpers/open-log.js'

useWorkingDirectory()
afterEach(() => void vi.restoreAllMocks())

const CANARY = 'canary@example.org'

async function withLog<R>(use: (wal: Wal<string>) => Promise<R>, directory = 'log'): Promise<R> {
  return withClosing(await openLog(directory, { rotation: { maxEntries: 3 } }), use)
}

// The segments have the entries 1 to 3, and 4.
beforeEach(() =>
  withLog(async wal => {
    await wal.append(CANARY, { key: 'person' })
    for (const n of [2, 3, 4]) await wal.append(`entry ${n}`)
  }),
)

const hasCanary = async (directory: string) => (await walrus(['verify-erased', CANARY, directory])).status === 3

async function expectRefusal(command: string, text: string): Promise<void> {
  expect(await walrus(command)).toMatchObject({ status: 1, err: expect.stringContaining(text) })
  expect(readdirSync('.').filter(name => name.startsWith('copy'))).toEqual([])
}

async function corrupt(directory: string, text: string): Promise<void> {
  const { path } = (await inspectWal(directory)).segments.find(({ path }) => readFileSync(path).includes(text))!
  const bytes = readFileSync(path)
  bytes[bytes.indexOf(text)]! ^= 1
  writeFileSync(path, bytes)
}

/** Stores in 'crashed' what the open log would leave if it were killed before it could replace `watermark`. */
function crashWith(watermark: Buffer): void {
  // The writer publishes its caches in the background, and can rename a temporary file during the copy.
  cpSync('log', 'crashed', { recursive: true, filter: path => !path.endsWith('.tmp') && !/lock[^\\/]*$/.test(path) })
  writeFileSync('crashed/watermark', watermark)
  writeFileSync('crashed/lock', '')
}

/** Runs `action` before the command's first lock, which is that of its source. */
function beforeLock(action: () => Promise<unknown>): void {
  const { lock } = nodeFileSystem
  vi.spyOn(nodeFileSystem, 'lock').mockImplementationOnce(async (...args) => {
    await action()
    return lock(...args)
  })
}

/** Runs `action` once the entries are staged, before the copy has a manifest. */
function onceStaged(action: () => unknown): void {
  const { open } = nodeFileSystem
  const spy = vi.spyOn(nodeFileSystem, 'open').mockImplementation(async (path, ...rest) => {
    if (path.includes('copy.tmp/manifest')) {
      spy.mockRestore()
      await action()
    }
    return open(path, ...rest)
  })
}

it('keeps the entry ids of every epoch', async () => {
  const ids = (wal: Wal<string>) => Promise.all([2, 4, 5].map(index => wal.entryId(index)))
  await withLog(wal => wal.deleteKey('person', ''))
  await walrus('copy log copy')
  expect(await withLog(ids, 'copy')).toEqual(await withLog(ids))
})

it('tells a startIndex from omitted entries, also if the first writer appended nothing', async () => {
  await (await openLog('late', { startIndex: 100 })).close()
  await withLog(wal => wal.appendBatch(['entry 100', 'entry 101']), 'late')
  await walrus('copy late whole')
  await walrus('copy late rest --from 101')

  const hasFirstEntry = async (wal: Wal<string>) => internalsOf(wal)!.history.hasFirstEntry
  expect(await withLog(hasFirstEntry, 'whole')).toBe(true)
  expect(await withLog(hasFirstEntry, 'rest')).toBe(false)
})

it("compares a producer's resent chunk only if the encoding is unchanged", async () => {
  function send<T>(wal: Wal<T>, chunks: T[]): Promise<void> {
    let sequence = 0
    return pipeline(chunks, wal.writable({ producer: { id: 'p', sequence: () => ++sequence } }))
  }
  await withLog(wal => send(wal, ['{"a": 1}']), 'lines')
  await walrus('copy lines same')
  await walrus('copy lines parsed --encoding json')

  await expect(withLog(wal => send(wal, ['{"a":1}']), 'same')).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
  await withClosing(await openWal('parsed', { encoding: json<{ a: number }>() }), wal =>
    send(wal, [{ a: 1 }, { a: 2 }]),
  )
  expect(await indexes('cat parsed')).toEqual([1, 2])
})

it('refuses a source that has a writer', () => withLog(() => expectRefusal('copy log copy', 'WAL_LOCKED')))

it('fails if a deletion replaces the last entry before the source is locked', async () => {
  beforeLock(() => withLog(wal => wal.truncateAfter(3).then(() => wal.deleteKey('person', ''))))
  await expectRefusal('copy log copy', 'has changed during the copy')
})

it('starts over after a kill, and omits what was deleted since', async () => {
  onceStaged(() => cpSync('copy.tmp', 'killed', { recursive: true }))
  await walrus('copy log copy')
  rmSync('copy', { recursive: true })
  cpSync('killed', 'copy.tmp', { recursive: true })
  expect(await hasCanary('copy.tmp')).toBe(true)

  await withLog(wal => wal.deleteKey('person', ''))
  await walrus('copy log copy')
  expect(await indexes('cat copy')).toEqual([2, 3, 4, 5])
  expect([await hasCanary('copy'), existsSync('copy.tmp')]).toEqual([false, false])
})

it('names the copy if its staging path is occupied', async () => {
  writeFileSync('copy.tmp', '')
  expect((await walrus('copy log copy')).err).toContain('Cannot stage the copy')
})

it('ignores damage only in the segments before --from', async () => {
  await corrupt('log', 'entry 2')
  await expectRefusal('copy log copy', 'WAL_CORRUPT')
  await expectRefusal('copy log copy --from 3', 'WAL_CORRUPT')
  await walrus('copy log copy --from 4')
  expect(await indexes('cat copy')).toEqual([4])
})

it("applies a crashed writer's last deletion, reports its torn write, and does not recover the source", async () => {
  await withLog(async wal => {
    await wal.rotate()
    const watermark = readFileSync('log/watermark')
    await wal.deleteKey('person', '')
    await wal.append('entry 6')
    crashWith(watermark)
  })
  await corrupt('crashed', 'entry 6')
  const source = () => fileContents().filter(([path]) => path.startsWith('crashed'))
  const before = source()

  expect(await walrus('copy crashed copy')).toMatchObject({ status: 0, err: expect.stringContaining('torn write') })
  expect(await indexes('cat copy')).toEqual([2, 3, 4, 5])
  expect(source()).toEqual(before)
})

describe('while the command holds the lock', () => {
  it("cat and ship --once find a crashed writer's last entry", async () => {
    await withLog(async wal => {
      await wal.rotate()
      const watermark = readFileSync('log/watermark')
      await wal.append('entry 5')
      crashWith(watermark)
    })
    mkdirSync('archive')

    const seen: unknown[] = []
    onceStaged(async () => seen.push(await indexes('cat crashed'), (await walrus('ship crashed archive --once')).err))
    await walrus('copy crashed copy')
    expect(seen).toEqual([[1, 2, 3, 4, 5], expect.stringContaining('Shipped up to index 5')])
  })

  it('a closed log is reported as closed, and refuses a writer', async () => {
    const seen: unknown[] = []
    onceStaged(async () => seen.push((await inspectWal('log')).writer, await openLog('log').catch(error => error.code)))
    await walrus('copy log copy')
    expect(seen).toEqual([{ state: 'closed' }, 'WAL_LOCKED'])
  })
})

describe('a source that the command can only read', () => {
  const denyLock = () => beforeLock(() => Promise.reject(Object.assign(new Error(), { code: 'EROFS', errno: -30 })))

  it('is copied', async () => {
    denyLock()
    await walrus('copy log copy')
    expect(await indexes('cat copy')).toEqual([1, 2, 3, 4])
  })

  it('is refused while it has a writer', async () => {
    await using _writer = await openLog('log')
    denyLock()
    await expectRefusal('copy log copy', 'Stop the writer')
  })

  it('is refused if a writer has appended and closed during the copy', async () => {
    denyLock()
    onceStaged(() => withLog(wal => wal.append('late')))
    await expectRefusal('copy log copy', 'has changed during the copy')
  })
})
