import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { gunzipSync } from 'node:zlib'
import { describe, expect, it, vi } from 'vitest'
import { copyWal } from '../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../src/extensions/testing/simulation/operation.js'
import { followWal, text, type Wal, type WalFollower } from '../../src/index.js'
import { deferred } from '../../src/util/waiters.js'
import { isGzip } from '../helpers/compressed.js'
import { range } from '../helpers/consumers/logs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../helpers/open-log.js'
import { flipBit } from '../helpers/small-log.js'
import { turns, until, walError } from '../helpers/waiting.js'

const track = closeAfterEach()
const TEMPORARY = `${directory}/compact.tmp`
const event = (n: number) => `event ${n} `.padEnd(400, 'lorem ipsum ')

async function setUp(options: LogOptions = {}, fs = new SimulatedFileSystem()) {
  const { logger, lines } = fakeLogger()
  const clock = new ManualClock()
  const wal = track(await openLog(fs, { logger, clock, reserveBytes: 0, ...options }))
  const compressed = () => wal.segments().map(({ path }) => isGzip(fs.contents(path)))
  const allCompressed = () => until(() => compressed().slice(0, -1).every(Boolean))
  const warnings = () => lines.filter(({ message }) => message === 'cannot compress a segment')
  return { wal, fs, clock, compressed, allCompressed, warnings }
}

/** Appends sealed segments of 100 events over 10 keys, which take several blocks each. */
async function fill(wal: Wal<string>, segments = 1): Promise<void> {
  for (const _ of range(1, segments)) {
    await wal.appendEntries(range(1, 100).map(n => ({ key: `key-${n % 10}`, data: event(wal.lastIndex + n) })))
    await wal.rotate()
  }
}

async function expectEvents(log: WalFollower<string>, count: number): Promise<void> {
  expect((await log.replay().toArray()).map(({ data }) => data)).toEqual(range(1, count).map(event))
  expect((await log.replay({ reverse: true }).toArray()).length).toBe(count)
  expect((await log.get(count)).data).toBe(event(count))
  expect((await log.replay({ key: 'key-1' }).toArray()).at(-1)!.data).toBe(event(count - 9))
  expect((await log.verify()).findings).toEqual([])
}

/** Delays the matching operations until `release()`. */
function block(fs: SimulatedFileSystem, matches: (operation: SimulatedOperation) => boolean) {
  const { promise, resolve } = deferred<void>()
  let isReached = false
  fs.slow = operation => {
    if (!matches(operation)) return undefined
    isReached = true
    return promise
  }
  return { reached: () => until(() => isReached), release: () => resolve() }
}

const writesTemporary = ({ kind, path }: SimulatedOperation) => kind === 'write' && path === TEMPORARY

describe("compression: 'gzip'", () => {
  it.each(['binary', 'ndjson'] as const)(
    'compresses each sealed %s segment and changes no byte of it',
    async format => {
      const { wal, fs, compressed, allCompressed } = await setUp({ format, compression: 'gzip' })
      const blocked = block(fs, writesTemporary)
      await fill(wal, 2)
      const originals = wal.segments().map(({ path }) => fs.contents(path))
      blocked.release()
      await allCompressed()
      expect(compressed()).toEqual([true, true, false])
      for (const i of [0, 1]) expect(gunzipSync(fs.contents(wal.segments()[i]!.path)).equals(originals[i]!)).toBe(true)
      await expectEvents(wal, 200)
      expect(wal.getSync(150).data).toBe(event(150))
      await wal.close()
      // Reading needs no option, and no cache files.
      for (const name of await fs.list(directory)) if (/\.(idx|keys)$/.test(name)) fs.remove(`${directory}/${name}`)
      await expectEvents((await setUp({}, fs)).wal, 200)
    },
  )

  it('ignores holds, and erases neither deleted entries nor a torn write', async () => {
    const first = await setUp()
    await first.wal.consumer('late').checkpoint()
    await first.wal.append('secret', { key: 'a' })
    await first.wal.deleteKey('a', 'deleted')
    await turns(20)
    const { path, bytes } = first.wal.segments()[0]!
    const fs = first.fs.killImage({ seed: 0 })
    fs.place(path, Buffer.concat([fs.contents(path).subarray(0, bytes), Buffer.from('torn write')]))
    const original = fs.contents(path)
    const { wal, allCompressed } = await setUp({ compression: 'gzip' }, fs)
    expect(wal.recoveryReport.tornSegmentPath).toBe(path)
    await allCompressed()
    expect(gunzipSync(fs.contents(path))).toEqual(original)
    expect((await wal.get(1)).data).toBe('secret')
  })

  it('is aborted by close(), and continues after the next open', async () => {
    const { wal, fs, warnings } = await setUp({ compression: 'gzip' })
    const blocked = block(fs, writesTemporary)
    await fill(wal, 3)
    await blocked.reached()
    const paths = wal.segments().map(({ path }) => path)
    const closed = wal.close()
    blocked.release()
    await closed
    expect(paths.some(path => isGzip(fs.contents(path)))).toBe(false)
    expect([await fs.stat(TEMPORARY), fs.openFiles, warnings()]).toEqual([undefined, 0, []])
    const reopened = await setUp({ compression: 'gzip' }, fs)
    await reopened.allCompressed()
    await expectEvents(reopened.wal, 300)
  })

  it('does not rewrite a compressed segment after the next open', async () => {
    const { wal, fs, allCompressed } = await setUp({ compression: 'gzip' })
    await fill(wal, 2)
    await allCompressed()
    await wal.close()
    let renames = 0
    fs.onOperation = ({ kind, path }) => void (renames += kind === 'rename' && path === TEMPORARY ? 1 : 0)
    const reopened = await setUp({ compression: 'gzip' }, fs)
    await fill(reopened.wal)
    await reopened.allCompressed()
    expect(renames).toBe(1)
  })

  it.each(['ENOSPC', 'EIO'] as const)('leaves the log running after %s, and retries', async error => {
    const { wal, fs, clock, compressed, allCompressed, warnings } = await setUp({ compression: 'gzip' })
    fs.failNth(1, { error, filter: writesTemporary })
    await fill(wal)
    await until(() => warnings().length === 1)
    await wal.append(event(101))
    expect([wal.status, compressed(), await fs.stat(TEMPORARY)]).toEqual(['open', [false, false], undefined])
    clock.advance(1000)
    await allCompressed()
  })

  it('reports a corrupt segment once, leaves it unchanged and compresses the others', async () => {
    const first = await setUp()
    await fill(first.wal, 2)
    const { path } = first.wal.segments()[0]!
    await first.wal.close()
    flipBit(first.fs, path, 10_000)
    const { wal, compressed, warnings } = await setUp({ compression: 'gzip' }, first.fs)
    await wal.append('more')
    await wal.rotate()
    await until(() => compressed()[2] === true)
    expect([compressed(), warnings().length]).toEqual([[false, true, true, false], 1])
  })

  it('compresses a segment that a tail truncation shortens during the rewrite', async () => {
    const { wal, fs, allCompressed, warnings } = await setUp({ compression: 'gzip' })
    const blocked = block(fs, writesTemporary)
    await fill(wal, 2)
    await blocked.reached()
    await wal.truncateAfter(50)
    blocked.release()
    await allCompressed()
    await expectEvents(wal, 50)
    expect([(await fs.list(directory)).filter(name => name.endsWith('.wal')).length, warnings()]).toEqual([2, []])
  })

  it('does not bring back a segment that is deleted during the rewrite', async () => {
    const { wal, fs, allCompressed, warnings } = await setUp({ compression: 'gzip' })
    const blocked = block(fs, writesTemporary)
    await fill(wal, 3)
    await blocked.reached()
    const { path } = wal.segments()[0]!
    await wal.truncateBefore(201)
    blocked.release()
    await allCompressed()
    expect([await fs.stat(path), warnings()]).toEqual([undefined, []])
  })

  it('compresses the segment that the first write to a backup seals', async () => {
    const { wal, fs } = await setUp()
    await wal.append('old')
    await wal.backup('/copy')
    const copy = await setUp({ directory: '/copy', compression: 'gzip' }, fs)
    await copy.wal.append('new')
    await copy.allCompressed()
    expect(copy.compressed()).toEqual([true, false])
  })

  it('lets a follower read on, and close the uncompressed files', async () => {
    const { wal, fs, clock, allCompressed } = await setUp({ compression: 'gzip' })
    const blocked = block(fs, writesTemporary)
    await fill(wal, 2)
    clock.advance(100)
    const follower = track(await followWal(directory, { fileSystem: fs, encoding: text(), pollIntervalMs: 1 }))
    await follower.waitForCommit(200)
    await follower.get(1)
    blocked.release()
    await allCompressed()
    await until(() => fs.usedBytes < wal.segments()[0]!.bytes + (32 << 10))
    await expectEvents(follower, 200)
  })
})

describe('retention.maxBytes with compression', () => {
  const maxBytes = 1 << 20
  const retention = { maxBytes, deleteConsumed: true, holdForConsumers: ['uplink'] }

  it('holds more entries, and bounds the directory at every operation', async () => {
    const capacity = async (compression: 'none' | 'gzip') => {
      const { wal, fs, allCompressed } = await setUp({ retention, compression })
      let onPause = () => {}
      wal.on('pause', () => onPause())
      let peak = 0
      fs.onOperation = () => void (peak = Math.max(peak, fs.usedBytes))
      while (wal.status === 'open') {
        // A batch that fills the log stays pending.
        await new Promise<void>(resolve => {
          onPause = resolve
          wal.appendBatch(range(1, 50).map(event)).then(
            () => resolve(),
            () => resolve(),
          )
        })
        if (compression === 'gzip') await allCompressed()
      }
      expect(peak).toBeLessThanOrEqual(maxBytes + (32 << 10))
      return wal.committedIndex
    }
    expect(await capacity('gzip')).toBeGreaterThan(3 * (await capacity('none')))
  })

  it('resumes a paused writer when compression frees space', async () => {
    const { wal, fs } = await setUp({ retention, compression: 'gzip' })
    const blocked = block(fs, writesTemporary)
    const written = pipeline(Readable.from(range(1, 4000).map(event)), wal.writable())
    await until(() => wal.status === 'paused')
    blocked.release()
    await written
    expect([wal.firstIndex, wal.lastIndex, wal.status]).toEqual([1, 4000, 'open'])
  })

  it('deletes nothing after a restart although the uncompressed size exceeds the limit', async () => {
    const options: LogOptions = { retention: { maxBytes }, compression: 'gzip' }
    const { wal, fs, allCompressed } = await setUp(options)
    for (const _ of range(1, 40)) {
      await wal.appendBatch(range(1, 70).map(event))
      await allCompressed()
    }
    await wal.close()
    const reopened = await setUp(options, fs)
    await reopened.wal.truncateAfter(2790)
    await fill(reopened.wal)
    expect(reopened.wal.stats().usedBytes).toBeGreaterThan(maxBytes)
    expect(reopened.wal.firstIndex).toBe(1)
  })
})

describe('an uncompressed log above retention.maxBytes that is opened with compression', () => {
  const maxBytes = 1 << 20
  const buffer = { maxBytes, deleteConsumed: true, holdForConsumers: ['uplink'], whenFull: 'drop-oldest' } as const

  /** 5,000 entries in about 2 MiB, as a repair, restore or copy leaves them. */
  async function uncompressed(segments = 50) {
    const { wal, fs } = await setUp()
    for (const n of range(0, 49)) {
      await wal.appendBatch(range(100 * n + 1, 100 * n + 100).map(event))
      if (n < segments - 1) await wal.rotate()
    }
    const { path } = wal.segments()[0]!
    await wal.close()
    return { fs, path }
  }

  it.each([
    ['50 segments', 50, { maxBytes }],
    ["50 segments with 'drop-oldest'", 50, buffer],
    ['a single segment', 1, buffer],
  ])('loses nothing of %s, and rejects no append', async (_, segments, retention) => {
    const { wal, allCompressed } = await setUp({ compression: 'gzip', retention }, (await uncompressed(segments)).fs)
    for (const n of range(5001, 5200)) await wal.append(event(n))
    await allCompressed()
    expect([wal.firstIndex, wal.lastIndex]).toEqual([1, 5200])
  })

  it("drops a segment that cannot be read for compression, with 'drop-oldest'", async () => {
    const { fs, path } = await uncompressed(1)
    const isBad = ({ kind, path: read, position = 0, length = 0 }: SimulatedOperation) =>
      kind === 'read' && read === path && position < 500_000 && position + length > 499_000
    fs.failNth(1, { sticky: true, filter: isBad })
    const { wal, clock, warnings } = await setUp({ compression: 'gzip', retention: buffer }, fs)
    const setTimer = vi.spyOn(clock, 'setTimer')
    const appended = wal.append('late')
    await until(() => {
      clock.advance(100)
      return wal.firstIndex > 1
    })
    expect([await appended, warnings().length >= 3]).toEqual([5001, true])
    // Nothing else keeps the process alive while the append waits for the third pass.
    expect(setTimer).toHaveBeenCalledWith(expect.any(Function), 2000, { keepAlive: true })
  })

  it('pauses instead of deleting while compression keeps failing', async () => {
    const { fs } = await uncompressed(5)
    fs.failNth(1, {
      error: 'EMFILE',
      sticky: true,
      filter: ({ kind, path }) => kind === 'create' && path === TEMPORARY,
    })
    const retention = { ...buffer, whenFull: 'pause' } as const
    const { wal, clock, warnings } = await setUp({ compression: 'gzip', retention }, fs)
    const appended = wal.append('late')
    await until(() => warnings().length > 0)
    const advanceUntil = (status: string) =>
      until(() => {
        clock.advance(100)
        return wal.status === status
      })
    await advanceUntil('paused')
    await expect(wal.append('later')).rejects.toMatchObject({
      heldBy: expect.arrayContaining(['unfinished compression']),
    })
    fs.clearFaults()
    await advanceUntil('open')
    expect([await appended, wal.firstIndex]).toEqual([5001, 1])
  })

  it('names the error of the compression that it waits for, which resume() retries at once', async () => {
    const { fs } = await uncompressed(5)
    const filter = ({ kind, path }: SimulatedOperation) => kind === 'create' && path === TEMPORARY
    fs.failNth(1, { error: 'EMFILE', sticky: true, filter })
    const { wal, clock } = await setUp({ compression: 'gzip', retention: { maxBytes: buffer.maxBytes } }, fs)
    const appended = wal.append('late')
    await until(() => {
      clock.advance(100)
      return wal.status === 'paused'
    })
    const { message } = await walError(wal.resume(), 'WAL_NO_SPACE')
    expect(message).toMatch(/Compression fails: .*EMFILE/)
    expect(message).not.toContain('reader')

    fs.clearFaults()
    await wal.resume()
    expect([wal.status, await appended, wal.firstIndex]).toEqual(['open', 5001, 1])
  })

  it('does not wait for a corrupt segment', async () => {
    const { fs, path } = await uncompressed(1)
    flipBit(fs, path, 10_000)
    const { wal } = await setUp({ compression: 'gzip', retention: buffer }, fs)
    expect([await wal.append('late'), wal.firstIndex]).toEqual([5001, 5001])
  })

  it('still deletes what is consumed', async () => {
    const { fs } = await uncompressed()
    const blocked = block(fs, writesTemporary)
    const { wal } = await setUp({ compression: 'gzip', retention: buffer }, fs)
    const appended = wal.append('late')
    await wal.consumer('uplink').checkpoint(4000)
    expect([await appended, wal.firstIndex]).toEqual([5001, 4001])
    blocked.release()
  })

  it('deletes nothing on close()', async () => {
    const { fs } = await uncompressed()
    const blocked = block(fs, writesTemporary)
    const wal = await openLog(fs, { compression: 'gzip', retention: buffer })
    const appended = wal.append('late').catch(error => error.code)
    await blocked.reached()
    await turns(50)
    const closed = wal.close().catch(() => undefined)
    blocked.release()
    await closed
    expect([await appended, wal.firstIndex]).toEqual(['WAL_NO_SPACE', 1])
  })

  it('completes a backup and a compaction while a write waits', async () => {
    const { fs } = await uncompressed(5)
    const { wal: first } = await setUp({}, fs)
    await first.append('secret', { key: 'a' })
    await first.deleteKey('a', 'deleted')
    await first.close()
    const blocked = block(fs, writesTemporary)
    const { wal } = await setUp({ compression: 'gzip', retention: { maxBytes } }, fs)
    const appended = wal.append('late')
    await turns(50)
    const others = [wal.backup('/copy'), wal.compact()]
    blocked.release()
    await Promise.all([appended, ...others])
    expect(wal.firstIndex).toBe(1)
  })

  it('deletes only what compression needs on a full disk', async () => {
    const { fs } = await uncompressed()
    fs.capacityBytes = fs.usedBytes + (16 << 10)
    const { wal } = await setUp({ compression: 'gzip', retention: buffer }, fs)
    await wal.append('late')
    expect(wal.firstIndex).toBeGreaterThan(1)
    expect(wal.firstIndex).toBeLessThan(500)
  })
})

it("keeps compressing on a full disk with 'drop-oldest'", async () => {
  const fs = new SimulatedFileSystem({ capacityBytes: 512 << 10 })
  const retention = { deleteConsumed: true, holdForConsumers: ['uplink'], whenFull: 'drop-oldest' } as const
  const { wal, allCompressed } = await setUp({ compression: 'gzip', retention, segmentMaxBytes: 64 << 10 }, fs)
  while (wal.firstIndex < 3000) {
    await wal.appendBatch(range(1, 70).map(event))
    await allCompressed()
  }
  expect(wal.stats().usedBytes).toBeGreaterThan(2 * (512 << 10))
})

describe('compact()', () => {
  const deleteKeys = (wal: Wal<string>, count: number) =>
    Promise.all(range(1, count).map(n => wal.deleteKey(`key-${n}`, 'deleted')))

  it.each(['binary', 'ndjson'] as const)(
    'with compress stores every sealed %s segment compressed, once',
    async format => {
      const { wal, compressed } = await setUp({ format })
      await wal.consumer('late').checkpoint()
      await fill(wal, 2)
      expect(await wal.compact({ compress: true })).toMatchObject({ rewrittenSegments: 2, erasedEntries: 0 })
      expect(compressed()).toEqual([true, true, false])
      expect(await wal.compact({ compress: true })).toMatchObject({ rewrittenSegments: 0 })
      await expectEvents(wal, 200)
    },
  )

  it('with compress rejects on an NDJSON log that has deletions, because it cannot erase them', async () => {
    const { wal, compressed } = await setUp({ format: 'ndjson' })
    await fill(wal)
    await deleteKeys(wal, 1)
    await walError(wal.compact({ compress: true }), 'WAL_UNSUPPORTED')
    expect(compressed()).toEqual([false, false])
  })

  it('with compress accepts an NDJSON copy that has a superseded deletion, until more is deleted', async () => {
    const [{ wal: source }, { wal, compressed }] = [await setUp(), await setUp({ format: 'ndjson' })]
    await source.append('first', { key: 'gone' })
    await source.deleteKey('gone', 'superseded')
    await source.deleteKey('gone', 'latest')
    await copyWal(source, wal)
    await wal.rotate()
    await wal.compact({ compress: true })
    expect(compressed()).toEqual([true, false])
    await wal.deleteKey('gone', 'again')
    await walError(wal.compact({ compress: true }), 'WAL_UNSUPPORTED')
  })

  it('compresses a segment once erased entries make up half of it', async () => {
    const { wal, compressed } = await setUp()
    await fill(wal)
    await deleteKeys(wal, 4)
    await wal.compact()
    expect(compressed()[0]).toBe(false)
    await deleteKeys(wal, 6)
    await wal.compact()
    expect(compressed()[0]).toBe(true)
    expect((await wal.replay({ to: 100 }).toArray()).length).toBe(40)
  })

  it('erases from a compressed segment and keeps it compressed', async () => {
    const { wal, fs, allCompressed } = await setUp({ compression: 'gzip' })
    await fill(wal)
    await allCompressed()
    await deleteKeys(wal, 1)
    expect(await wal.compact()).toMatchObject({ erasedEntries: 10 })
    const content = gunzipSync(fs.contents(wal.segments()[0]!.path))
    expect([content.includes('event 11 '), content.includes('event 12 ')]).toEqual([false, true])
    await walError(wal.get(11), 'WAL_ERASED')
  })

  it('is not undone by a background compression that read the segment before', async () => {
    const { wal, fs, allCompressed } = await setUp({ compression: 'gzip' })
    const blocked = block(fs, writesTemporary)
    await fill(wal, 2)
    await blocked.reached()
    await deleteKeys(wal, 1)
    const compacted = wal.compact()
    await turns(50)
    blocked.release()
    await compacted
    await allCompressed()
    for (const { path } of wal.segments().slice(0, 2))
      expect(gunzipSync(fs.contents(path)).toString('latin1')).not.toMatch(/event \d*1 /)
  })
})

it('copyWal() copies a compressed log', async () => {
  const { wal } = await setUp()
  await fill(wal, 2)
  await wal.compact({ compress: true })
  const copy = await setUp()
  await copyWal(wal, copy.wal)
  await expectEvents(copy.wal, 200)
})
