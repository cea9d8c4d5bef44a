import { describe, expect, test } from 'vitest'
import { bytes, json, text } from '../../src/codec/encodings/encoding.js'
import type { WalErrorCode } from '../../src/common/errors.js'
import type { WalOptions } from '../../src/common/types/opening.js'
import type { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { TWO_SLOT_FILE_BYTES } from '../../src/file-system/two-slot-file.js'
import {
  collectData,
  collectIndexes,
  type Fixture,
  fill,
  range,
  type SimulatedFixture,
  type SimulatedFixtureFactory,
} from '../helpers/log-fixture.js'
import { openBytes } from '../helpers/open-log.js'
import { rejection, walError } from '../helpers/waiting.js'

/** Captures the contents of all files, to check later that none changed. */
async function snapshotFiles(fixture: Fixture): Promise<Record<string, string>> {
  const names = (await fixture.names()).filter(name => name !== 'lock')
  return Object.fromEntries(names.map(name => [name, fixture.read(name).toString('hex')]))
}

async function expectOpenFails(fixture: Fixture, code: WalErrorCode, options?: WalOptions) {
  const before = await snapshotFiles(fixture)
  const error = await walError(fixture.open(options), code)
  expect(await snapshotFiles(fixture)).toEqual(before)
  return error
}

const segmentName = (id: number, firstIndex: number) =>
  `${String(id).padStart(16, '0')}-${String(firstIndex).padStart(16, '0')}.wal`

export function openSuite(createFixture: SimulatedFixtureFactory): void {
  /** A cleanly closed log with segments for entries 1-10, 11-20 and 21-25. */
  async function threeSegments(): Promise<SimulatedFixture & { ends: number[] }> {
    const fixture = createFixture()
    const wal = await fixture.open({ rotation: { maxEntries: 10 } })
    await fill(wal, 25)
    const ends = wal.segments().map(segment => segment.bytes)
    await wal.close()
    return { ...fixture, ends }
  }
  type ThreeSegments = Awaited<ReturnType<typeof threeSegments>>
  /** An offset inside the last commit of a segment. */
  const offsetInLastCommit = (fixture: ThreeSegments, id: number) => (fixture.ends[id - 1] ?? 0) - 30
  const [first, second, third] = [segmentName(1, 1), segmentName(2, 11), segmentName(3, 21)]

  describe('options', () => {
    const wrong: [string, object][] = [
      ['segmentMaxBytes', { segmentMaxBytes: '1' }],
      ['highWaterMark', { highWaterMark: null }],
      ['maxEntryBytes', { maxEntryBytes: 1n }],
      ['maxBatchBytes', { maxBatchBytes: {} }],
      ['startIndex', { startIndex: '7' }],
      ['createIfMissing', { createIfMissing: 1 }],
      ['sync', { sync: 7 }],
      ['sync', { sync: null }],
      ['sync.intervalMs', { sync: { intervalMs: '5' } }],
      ['recovery', { recovery: true }],
      ['rotation', { rotation: 5 }],
      ['rotation.maxEntries', { rotation: { maxEntries: '5' } }],
      ['rotation.maxAgeMs', { rotation: { maxAgeMs: new Date() } }],
      ['rotation.trigger', { rotation: { trigger: () => 1 } }],
      ['rotation.trigger', { rotation: { trigger: null } }],
      ['transaction', { transaction: 1 }],
      ['transaction.timeoutMs', { transaction: { timeoutMs: '1' } }],
      ['lock', { lock: () => 1 }],
      ['logger', { logger: { info() {} } }],
      ['encoding', { encoding: 'text' }],
      ['encoding', { encoding: { name: 'x', encode() {} } }],
    ]
    const openWithAny = (fixture: Fixture, { encoding = text(), ...others }: { encoding?: unknown }) =>
      fixture.openAs(encoding as never, others)
    test.each(wrong)('rejects a wrong type for %s with a TypeError and creates nothing', async (name, options) => {
      const fixture = createFixture()
      const error = await rejection(openWithAny(fixture, options))
      expect(error).toBeInstanceOf(TypeError)
      expect((error as Error).message).toMatch(name.split('.')[0] as string)
      expect(await fixture.fs.stat(fixture.directory)).toBe(undefined)
    })

    const invalid: [string, object][] = [
      ['segmentMaxByte', { segmentMaxByte: 1 }],
      ['toString', { toString: 1 }],
      ['segmentMaxBytes', { segmentMaxBytes: 0 }],
      ['segmentMaxBytes', { segmentMaxBytes: 1.5 }],
      ['highWaterMark', { highWaterMark: -1 }],
      ['maxEntryBytes', { maxEntryBytes: Number.NaN }],
      ['startIndex', { startIndex: 0 }],
      ['startIndex', { startIndex: Number.MAX_SAFE_INTEGER }],
      ['sync', { sync: 'sometimes' }],
      ['sync.intervalMs', { sync: { intervalMs: 0 } }],
      ['sync.interval', { sync: { interval: 5 } }],
      ['recovery', { recovery: 'lenient' }],
      ['rotation.maxEntry', { rotation: { maxEntry: 5 } }],
      ['rotation.maxEntries', { rotation: { maxEntries: 0 } }],
      ['transaction.timeout', { transaction: { timeout: 5 } }],
      ['encoding.name', { encoding: { ...text(), name: '' } }],
      ['encoding.name', { encoding: { ...text(), name: 'x'.repeat(65) } }],
    ]
    test.each(invalid)('rejects an invalid %s with WAL_INVALID_OPTION and creates nothing', async (name, options) => {
      const fixture = createFixture()
      expect((await walError(openWithAny(fixture, options), 'WAL_INVALID_OPTION')).message).toMatch(`${name}`)
      expect(await fixture.fs.stat(fixture.directory)).toBe(undefined)
    })

    test('treats undefined as the default', async () => {
      const wal = await createFixture().open({ sync: undefined, rotation: undefined, startIndex: undefined } as never)
      expect(await wal.append('a')).toBe(1)
    })
  })

  describe('creating', () => {
    test('createIfMissing: false opens only an existing log', async () => {
      const fixture = createFixture()
      await walError(fixture.open({ createIfMissing: false }), 'WAL_NOT_FOUND')
      expect(await fixture.fs.stat(fixture.directory)).toBe(undefined)
      await fixture.fs.createDirectory(fixture.directory)
      await walError(fixture.open({ createIfMissing: false }), 'WAL_NOT_FOUND')
      expect((await fixture.names()).filter(name => name !== 'lock')).toEqual([])
      await (await fixture.open()).close()
      expect((await fixture.open({ createIfMissing: false })).lastIndex).toBe(0)
    })

    test('two logs can concurrently create a shared parent directory', async () => {
      const { fs } = createFixture()
      const paths = ['/new/deep/a', '/new/deep/b']
      const openAll = (fileSystem: SimulatedFileSystem) =>
        Promise.all(paths.map(path => openBytes(fileSystem, { directory: path })))
      const logs = await openAll(fs)
      expect(await Promise.all(logs.map(wal => wal.append('a')))).toEqual([1, 1])
      expect((await openAll(fs.crash({ seed: 0 }))).map(wal => wal.lastIndex)).toEqual([1, 1])
    })

    test('a new log survives a power loss right after openWal()', async () => {
      const fixture = createFixture()
      await fixture.open()
      const after = await fixture.open({ fileSystem: fixture.fs.crashImage({ seed: 0 }), createIfMissing: false })
      expect(after.lastIndex).toBe(0)
    })
  })

  describe('stored settings', () => {
    test('rejects a different encoding with WAL_MISMATCH', async () => {
      const fixture = await threeSegments()
      const before = await snapshotFiles(fixture)
      for (const other of [bytes(), json(), { ...text(), name: 'mine' }]) {
        const error = await walError(fixture.openAs<unknown, unknown>(other as never), 'WAL_MISMATCH')
        expect(error.message).toMatch(/'text'/)
        expect(error.message).toMatch(`'${other.name}'`)
      }
      expect(await snapshotFiles(fixture)).toEqual(before)
      expect((await fixture.open()).lastIndex).toBe(25)
    })

    test('a changed maxEntryBytes applies only to new entries', async () => {
      const fixture = createFixture()
      const small = await fixture.open({ maxEntryBytes: 100 })
      await walError(small.append('x'.repeat(101)), 'WAL_ENTRY_TOO_LARGE')
      await small.append('x'.repeat(100))
      await small.close()
      const large = await fixture.open({ maxEntryBytes: 1000 })
      await large.append('y'.repeat(1000))
      expect(large.segments()).toHaveLength(2)
      await large.close()
      const tiny = await fixture.open({ maxEntryBytes: 10 })
      await walError(tiny.append('z'.repeat(11)), 'WAL_ENTRY_TOO_LARGE')
      await tiny.append('z'.repeat(10))
      const lengths = async () => (await collectData(tiny.replay())).map(data => data.length)
      expect(await lengths()).toEqual([100, 1000, 10])
      expect((await tiny.get(2)).data).toHaveLength(1000)
      await tiny.close()
      expect((await fixture.open()).lastIndex).toBe(3)
    })
  })

  describe('extra files in the directory', () => {
    test('logs and preserves unknown files, including similarly named ones', async () => {
      const fixture = await threeSegments()
      const names = ['notes.txt', '1-1.wal', `${first}.bak`, 'data[1]', 'new\nline', '.hidden', 'mine.tmp']
      for (const name of names) await fixture.write(name, Buffer.from('mine'))
      await fixture.fs.createDirectory(`${fixture.directory}/folder`)
      const reported: unknown[] = []
      const quiet = () => undefined
      const logger = { debug: quiet, warn: quiet, error: quiet, info: (obj: object) => reported.push(obj) }
      const wal = await fixture.open({ logger })
      expect(await collectIndexes(wal.replay())).toEqual(range(1, 25))
      await wal.close()
      for (const name of names) expect(fixture.read(name).toString()).toBe('mine')
      const found = reported.flatMap(obj => (obj as { name?: string }).name ?? [])
      expect(found.sort()).toEqual([...names, 'folder'].sort())
    })

    test('removes and reports orphan temporary files', async () => {
      const fixture = await threeSegments()
      for (const name of ['next.tmp', 'manifest.tmp', 'watermark.tmp']) await fixture.write(name, Buffer.alloc(100))
      const wal = await fixture.open()
      expect(wal.recoveryReport).toMatchObject({
        clean: true,
        removedFiles: ['next.tmp', 'manifest.tmp', 'watermark.tmp'].map(name => `${fixture.directory}/${name}`),
      })
      expect((await fixture.names()).filter(name => name.endsWith('.tmp'))).toEqual([])
    })
  })

  describe('inconsistent segments cause WAL_CORRUPT', () => {
    const cases: [string, (fixture: ThreeSegments) => Promise<void> | void, object][] = [
      ['a missing middle segment', fixture => fixture.remove(second), { kind: 'missing', lastIndex: 20 }],
      ['a missing first segment', fixture => fixture.remove(first), { kind: 'missing', lastIndex: 10 }],
      ['a missing last segment', fixture => fixture.remove(third), { kind: 'missing' }],
      ['all segments missing', fixture => [first, second, third].forEach(fixture.remove), { kind: 'missing' }],
      [
        'a segment copied to the next name',
        fixture => fixture.write(segmentName(4, 26), fixture.read(third)),
        { kind: 'duplicate', segment: `/log/${segmentName(4, 26)}` },
      ],
      [
        'two segments with the same id',
        fixture => fixture.write(segmentName(2, 15), fixture.read(second)),
        { kind: 'duplicate', segment: `/log/${segmentName(2, 15)}` },
      ],
      [
        'a renamed segment',
        async fixture => {
          await fixture.write(segmentName(2, 12), fixture.read(second))
          fixture.remove(second)
        },
        { kind: 'duplicate' },
      ],
      [
        'a segment from another log',
        async fixture => fixture.write(second, (await threeSegments()).read(second)),
        { kind: 'foreign', segment: `/log/${second}` },
      ],
      [
        'a corrupt segment header',
        fixture => fixture.write(second, flipped(fixture.read(second), 100)),
        { kind: 'corrupt', segment: `/log/${second}`, offset: 0 },
      ],
      [
        'an empty file as the last segment',
        fixture => fixture.write(third, Buffer.alloc(0)),
        { kind: 'corrupt', segment: `/log/${third}`, offset: 0 },
      ],
      [
        'a segment shorter than its successor records',
        fixture => fixture.write(first, fixture.read(first).subarray(0, offsetInLastCommit(fixture, 1))),
        { kind: 'corrupt', segment: `/log/${first}`, firstIndex: 1, lastIndex: 10 },
      ],
      [
        'a last segment shorter than the manifest records',
        fixture => fixture.write(third, fixture.read(third).subarray(0, offsetInLastCommit(fixture, 3))),
        { kind: 'corrupt', segment: `/log/${third}`, firstIndex: 21, lastIndex: 25 },
      ],
      [
        'a bit flip in the last segment after a clean shutdown',
        fixture => fixture.write(third, flipped(fixture.read(third), offsetInLastCommit(fixture, 3))),
        { kind: 'corrupt', segment: `/log/${third}`, offset: expect.any(Number), firstIndex: 21, lastIndex: 25 },
      ],
    ]
    test.each(cases)('%s', async (_what, corrupt, expected) => {
      const fixture = await threeSegments()
      await corrupt(fixture)
      const error = await expectOpenFails(fixture, 'WAL_CORRUPT')
      expect(error).toMatchObject(expected)
      expect(error.message.length).toBeGreaterThan(40)
    })

    test('an older copy of the newest segment', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await fill(wal, 10)
      await wal.close()
      const older = fixture.read(segmentName(1, 1))
      const reopened = await fixture.open()
      await fill(reopened, 10)
      await reopened.close()
      await fixture.write(segmentName(1, 1), older)
      expect(await expectOpenFails(fixture, 'WAL_CORRUPT')).toMatchObject({
        kind: 'corrupt',
        firstIndex: 11,
        lastIndex: 20,
      })
    })

    test('a bit flip in a sealed segment, reported on read with its location', async () => {
      const fixture = await threeSegments()
      await fixture.write(second, flipped(fixture.read(second), offsetInLastCommit(fixture, 2)))
      const wal = await fixture.open()
      const expected = { kind: 'corrupt', segment: `/log/${second}`, offset: expect.any(Number), lastIndex: 20 }
      for (const read of [collectIndexes(wal.replay()), collectIndexes(wal.replay(12))])
        expect(await walError(read, 'WAL_CORRUPT')).toMatchObject(expected)
      expect((await wal.get(10)).data).toBe('entry 10')
      expect(await collectIndexes(wal.replay(21))).toEqual(range(21, 25))
      expect(await wal.append('on')).toBe(26)
    })

    test('a sealed segment deleted while the log is open, reported on read', async () => {
      const fixture = await threeSegments()
      const wal = await fixture.open()
      fixture.remove(first)
      expect(await walError(collectIndexes(wal.replay()), 'WAL_CORRUPT')).toMatchObject({
        kind: 'missing',
        segment: `/log/${first}`,
        firstIndex: 1,
        lastIndex: 10,
      })
      expect(await wal.append('on')).toBe(26)
    })
  })

  describe('the manifest', () => {
    test('causes WAL_CORRUPT if it is missing or both slots are corrupt', async () => {
      for (const corrupt of [
        (fixture: SimulatedFixture) => fixture.write('manifest', Buffer.alloc(TWO_SLOT_FILE_BYTES, 7)),
        (fixture: SimulatedFixture) => fixture.write('manifest', Buffer.alloc(0)),
        (fixture: SimulatedFixture) => fixture.remove('manifest'),
      ]) {
        const fixture = await threeSegments()
        await corrupt(fixture)
        expect(await expectOpenFails(fixture, 'WAL_CORRUPT')).toMatchObject({ kind: 'manifest' })
      }
    })

    test('tolerates one corrupt slot', async () => {
      for (const at of [200, 4096 + 200]) {
        const fixture = await threeSegments()
        await fixture.write('manifest', flipped(fixture.read('manifest'), at))
        const wal = await fixture.open()
        expect(await collectIndexes(wal.replay())).toEqual(range(1, 25))
        expect(await wal.append('on')).toBe(26)
      }
    })

    test('causes WAL_CORRUPT if it belongs to another log', async () => {
      const fixture = await threeSegments()
      await fixture.write('manifest', (await threeSegments()).read('manifest'))
      expect(await expectOpenFails(fixture, 'WAL_CORRUPT')).toMatchObject({ kind: 'foreign' })
    })

    test('suffices if the watermark file is missing, corrupt or from another log', async () => {
      const foreign = (await threeSegments()).read('watermark')
      for (const watermark of [undefined, Buffer.alloc(10), Buffer.alloc(TWO_SLOT_FILE_BYTES, 3), foreign]) {
        const fixture = await threeSegments()
        if (watermark === undefined) fixture.remove('watermark')
        else await fixture.write('watermark', watermark)
        expect((await fixture.open()).lastIndex).toBe(25)
      }
    })
  })

  describe('recovery', () => {
    /** A log whose writer was killed, with `tail` appended after its last commit. */
    async function killedWith(tail: Uint8Array): Promise<SimulatedFixture> {
      const fixture = createFixture()
      const wal = await fixture.open({ dsync: false })
      await fill(wal, 5)
      const killed = fixture.fs.kill({ seed: 1 })
      const bytes = killed.contents(`/log/${first}`)
      killed.place(`/log/${first}`, Buffer.concat([bytes, tail]))
      const next = createFixture()
      for (const name of await killed.list('/log')) {
        if (!['lock', 'consumers'].includes(name)) await next.write(name, killed.contents(`/log/${name}`))
      }
      return next
    }

    test('excludes and reports a torn tail without modifying the file', async () => {
      const fixture = await killedWith(Buffer.from('torn bytes of a commit'))
      const torn = fixture.read(first)
      const wal = await fixture.open()
      expect(wal.recoveryReport).toMatchObject({
        clean: false,
        discardedBytes: 22,
        discardedFromIndex: 6,
        tornSegmentPath: `/log/${first}`,
        removedFiles: [],
        durationMs: expect.any(Number),
      })
      expect(fixture.read(first)).toEqual(torn)
      expect(await collectIndexes(wal.replay())).toEqual(range(1, 5))
      expect(await wal.append('on')).toBe(6)
      await wal.close()
      const reopened = await fixture.open()
      expect([reopened.recoveryReport.clean, reopened.lastIndex]).toEqual([true, 6])
    })

    test('does not treat trailing zeros or an unclean shutdown as corruption', async () => {
      for (const tail of [Buffer.alloc(0), Buffer.alloc(10_000)]) {
        const fixture = await killedWith(tail)
        const wal = await fixture.open({ recovery: 'strict' })
        expect(wal.recoveryReport).toMatchObject({ clean: false, discardedBytes: 0 })
        expect(wal.recoveryReport).not.toHaveProperty('discardedFromIndex')
        expect(await collectIndexes(wal.replay())).toEqual(range(1, 5))
      }
    })

    test("'strict' rejects a torn tail and modifies nothing", async () => {
      const fixture = await killedWith(Buffer.from('torn'))
      const error = await expectOpenFails(fixture, 'WAL_CORRUPT', { recovery: 'strict' })
      expect(error).toMatchObject({ kind: 'torn', segment: `/log/${first}`, firstIndex: 6 })
      expect(error.message).toMatch('tolerate-torn-tail')
      expect((await fixture.open()).lastIndex).toBe(5)
    })

    test('reports I/O errors as WAL_IO or WAL_NO_SPACE, and succeeds on retry', async () => {
      const errors = ['EIO', 'ENOSPC', 'EACCES', 'EROFS', 'EMFILE'] as const
      for (let nth = 1; nth <= 50; nth++) {
        const error = errors[nth % errors.length] as (typeof errors)[number]
        const fixture = await killedWith(Buffer.from('torn'))
        fixture.fs.failNth(nth, { error, filter: ({ kind }) => kind !== 'lock' && kind !== 'list' })
        const outcome = await fixture.open().catch(failure => failure)
        fixture.fs.clearFaults()
        if (outcome instanceof Error) {
          const code = error === 'ENOSPC' ? 'WAL_NO_SPACE' : 'WAL_IO'
          expect(outcome).toMatchObject({ code, cause: { code: error } })
        } else await outcome.close()
        const wal = await fixture.open()
        expect(await collectIndexes(wal.replay())).toEqual(range(1, 5))
        await wal.close()
      }
    })
  })

  describe('the lock', () => {
    test('rejects a second writer with WAL_LOCKED until the first closes', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      expect((await walError(fixture.open(), 'WAL_LOCKED')).message).toMatch(`process ${process.pid}`)
      await wal.append('a')
      await wal.close()
      expect((await fixture.open()).lastIndex).toBe(1)
    })

    test('is released after a failed openWal()', async () => {
      const fixture = await threeSegments()
      await walError(fixture.openAs(bytes()), 'WAL_MISMATCH')
      expect((await fixture.open()).lastIndex).toBe(25)
    })

    test('can be a custom one, which is always released and whose errors propagate', async () => {
      const fixture = createFixture()
      const calls: string[] = []
      const lock = {
        acquire: async (path: string) => {
          calls.push(`acquire ${path}`)
          return { release: async () => void calls.push('release') }
        },
      }
      const wal = await fixture.open({ lock })
      await wal.close()
      await walError(fixture.openAs(bytes(), { lock }), 'WAL_MISMATCH')
      expect(calls).toEqual(['acquire /log/lock', 'release', 'acquire /log/lock', 'release'])
      const lockError = new Error('mine')
      expect(await rejection(fixture.open({ lock: { acquire: () => Promise.reject(lockError) } }))).toBe(lockError)
    })
  })
}

function flipped(bytes: Buffer, at: number): Buffer {
  const copy = Buffer.from(bytes)
  copy[at] = (copy[at] ?? 0) ^ 1
  return copy
}
