import { once } from 'node:events'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { bytes } from '../../src/codec/encodings/encoding.js'
import type { WalOptions } from '../../src/common/types/opening.js'
import type { SimulatedFixture, SimulatedFixtureFactory } from '../helpers/log-fixture.js'
import { fileLogTest } from '../helpers/log-fixture.js'
import type { BytesWal } from '../helpers/open-log.js'
import { turns, until, walError } from '../helpers/waiting.js'

const KIB = 1024
/** Allowance for commit and entry overhead, which counts toward the high-water mark. */
const OVERHEAD_BYTES = 256

function openSmall(fixture: SimulatedFixture, options: WalOptions = {}): Promise<BytesWal> {
  return fixture.openAs(bytes(), { highWaterMark: 100 * KIB, ...options })
}

/** Makes every write and sync of a segment take `ms` milliseconds of real time. */
function slowDown({ fs }: SimulatedFixture, ms: number): void {
  fs.slow = ({ kind, path }) =>
    path.endsWith('.wal') && (kind === 'write' || kind === 'sync')
      ? new Promise(resolve => setTimeout(resolve, ms))
      : undefined
}

export function backpressureSuite(createFixture: SimulatedFixtureFactory): void {
  const fileTest = fileLogTest(createFixture)

  describe('backpressure', () => {
    test('submit() throws above the high-water mark, and drained() resolves at half of it', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture)
      fixture.setDisk('held')
      // JSON, which takes about the same space in either format.
      const chunk = Buffer.from(JSON.stringify('x'.repeat(10 * KIB - 2)))
      let accepted = 0
      while (!wal.writableNeedDrain) accepted = wal.submit(chunk)
      expect(accepted).toBeGreaterThan(5)
      const rejected = () => wal.submit(chunk)
      expect(rejected).toThrow(expect.objectContaining({ code: 'WAL_BACKPRESSURE' }))
      expect([wal.lastIndex, wal.stats().pendingEntries]).toEqual([accepted, accepted])
      expect(wal.stats().pendingBytes).toBeGreaterThan(100 * KIB)
      let drained = false
      const wait = wal.drained().then(() => (drained = true))
      await turns()
      expect(drained).toBe(false)
      fixture.setDisk('ok')
      await wait
      expect(wal.stats().pendingBytes).toBeLessThanOrEqual(50 * KIB)
      expect([wal.writableNeedDrain, wal.submit(chunk)]).toEqual([false, accepted + 1])
      await wal.waitForCommit(accepted + 1)
      expect(wal.stats()).toMatchObject({ pendingBytes: 0, pendingEntries: 0 })
    })

    test('one submit() may exceed the high-water mark, and append() ignores it', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture)
      fixture.setDisk('held')
      expect(wal.submit(Buffer.alloc(500 * KIB))).toBe(1)
      const [one, batch] = [wal.append('a'), wal.appendBatch(['b', 'c'])]
      expect(wal.lastIndex).toBe(4)
      fixture.setDisk('ok')
      expect([await one, (await batch).lastIndex]).toEqual([2, 4])
    })

    test("emits 'drain' once each time the backlog exceeds the high-water mark and clears", async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture)
      let drains = 0
      wal.on('drain', () => drains++)
      await wal.drained()
      await wal.append('little')
      await turns()
      expect(drains).toBe(0)
      for (let round = 1; round <= 3; round++) {
        fixture.setDisk('held')
        while (!wal.writableNeedDrain) wal.submit(Buffer.alloc(10 * KIB))
        fixture.setDisk('ok')
        await wal.drained()
        await wal.sync()
        await until(() => drains === round)
      }
    })

    test('many small commits ask for a drain, also after a full disk and a truncation, but submit() accepts them', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture)
      let drains = 0
      wal.on('drain', () => drains++)

      for (const disk of ['full', 'held'] as const) {
        fixture.setDisk(disk)
        const tasks: Promise<unknown>[] = []
        while (!wal.writableNeedDrain && tasks.length < 100) {
          wal.submit('a')
          // A queued truncation ends the commit.
          tasks.push(wal.truncateBefore(1))
        }
        expect(tasks).toHaveLength(65)
        wal.submit('a')
        if (disk === 'full') await until(() => wal.status === 'paused')

        const drainsBefore = drains
        fixture.setDisk('ok')
        await wal.resume()
        await Promise.all([wal.drained(), ...tasks, wal.sync()])
        await until(() => drains === drainsBefore + 1)
        await wal.truncateAfter(1)
        await until(() => drains === drainsBefore + 2)
      }
    })

    test('drained() rejects when the log fails', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture)
      fixture.setDisk('held')
      // This is a single write under any tuning. It is in flight when the disk fails, so only later writes fail.
      const first = wal.append(Buffer.alloc(100))
      // The first write is preceded by an ownership check.
      await turns(100)
      const second = walError(wal.append(Buffer.alloc(400 * KIB)), 'WAL_FAILED')
      const wait = walError(wal.drained(), 'WAL_FAILED')
      fixture.setDisk('broken')
      await Promise.all([first, second, wait])
    })

    test('drained() rejects when the log is closed', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture)
      fixture.setDisk('held')
      wal.submit(Buffer.alloc(200 * KIB))
      const wait = walError(wal.drained(), 'WAL_CLOSED')
      const closing = wal.close()
      await wait
      fixture.setDisk('ok')
      await closing
    })

    test('drained() waits until a paused log resumes', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture)
      fixture.setDisk('full')
      const pending = wal.append('a')
      await until(() => wal.status === 'paused')
      let drained = false
      const wait = wal.drained().then(() => (drained = true))
      await turns()
      expect(drained).toBe(false)
      fixture.setDisk('ok')
      await wal.resume()
      await Promise.all([wait, pending])
    })
  })

  describe('a pipeline into a slow disk', () => {
    fileTest('exceeds the high-water mark by at most one chunk', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture)
      slowDown(fixture, 1)
      const chunkBytes = 8 * KIB
      let max = 0
      let taken = 0
      function* source() {
        for (; taken < 500; taken++) {
          max = Math.max(max, wal.stats().pendingBytes)
          yield Buffer.alloc(chunkBytes, taken)
        }
      }
      const stream = wal.writable()
      await pipeline(Readable.from(source()), stream)
      expect(wal.durableIndex).toBe(500)
      expect(max).toBeGreaterThan(50 * KIB)
      expect(max).toBeLessThanOrEqual(100 * KIB + chunkBytes + OVERHEAD_BYTES)
    })

    test('applies the same limit to corked writes', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture)
      fixture.setDisk('held')
      const stream = wal.writable()
      stream.cork()
      for (let i = 0; i < 50; i++) stream.write(Buffer.alloc(8 * KIB))
      stream.uncork()
      await turns()
      expect(wal.stats().pendingBytes).toBeLessThanOrEqual(108 * KIB + OVERHEAD_BYTES)
      fixture.setDisk('ok')
      stream.end()
      await once(stream, 'finish')
      expect(wal.durableIndex).toBe(50)
    })

    test('uses bounded memory', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture, { highWaterMark: 1024 * KIB })
      fixture.setDisk('held')
      const chunk = 64 * KIB
      let produced = 0
      const source = new Readable({
        highWaterMark: chunk,
        read() {
          produced += chunk
          this.push(produced > 256 * 1024 * KIB ? null : Buffer.alloc(chunk))
        },
      })
      const before = process.memoryUsage().arrayBuffers
      const running = pipeline(source, wal.writable()).catch(() => undefined)
      await turns(300)
      // The high-water mark, plus the buffers of both streams and the commits being serialized (1 MiB each).
      expect(produced).toBeLessThanOrEqual(1024 * KIB + 24 * chunk)
      expect(process.memoryUsage().arrayBuffers - before).toBeLessThan(16 * 1024 * KIB)
      source.destroy()
      fixture.setDisk('ok')
      await running
    })

    fileTest("emits 'finish' once the entries are durable, unless sync is 'never'", async () => {
      for (const sync of ['always', { intervalMs: 1000 }] as const) {
        const fixture = createFixture()
        const wal = await openSmall(fixture, { sync })
        const stream = wal.writable()
        stream.end('a')
        await once(stream, 'finish')
        expect(wal.durableIndex).toBe(1)
      }
      const wal = await openSmall(createFixture(), { sync: 'never' })
      const stream = wal.writable()
      stream.end('a')
      await once(stream, 'finish')
      expect([wal.committedIndex, wal.durableIndex]).toEqual([1, 0])
    })

    test('an error on either side leaves the log usable and the other side destroyed', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture)
      const source = Readable.from([Buffer.from('a'), 7, Buffer.from('c')])
      await pipeline(source, wal.writable()).then(
        () => expect.unreachable(),
        error => expect(error).toBeInstanceOf(TypeError),
      )
      expect(source.destroyed).toBe(true)
      const writable = wal.writable()
      const broken = new Readable({ read: () => broken.destroy(new Error('source')) })
      await expect(pipeline(broken, writable)).rejects.toThrow('source')
      expect(writable.destroyed).toBe(true)
      expect(await wal.append('b')).toBe(2)
    })

    test('streams and direct appends share commits', async () => {
      const fixture = createFixture()
      const wal = await openSmall(fixture, { highWaterMark: 8192 * KIB })
      fixture.setDisk('held')
      const first = wal.append('first')
      await turns()
      const [writable, transform] = [wal.writable(), wal.transform()]
      for (let n = 0; n < 30; n++) {
        writable.write('w')
        transform.write('t')
        void wal.append('a')
      }
      await turns()
      fixture.setDisk('ok')
      await first
      await wal.waitForCommit(91)
      expect(wal.stats().commits).toBe(2)
      transform.destroy()
      writable.destroy()
    })
  })
}
