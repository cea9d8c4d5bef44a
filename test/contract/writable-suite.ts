import { once } from 'node:events'
import { PassThrough, Readable, Writable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { bytes, text } from '../../src/codec/encodings/encoding.js'
import type { LogReader } from '../../src/common/backend/log.js'
import type { Entry } from '../../src/common/types/entries.js'
import { writable as localWritable } from '../../src/streams/writable.js'
import type { OpenLog } from '../helpers/controlled-log.js'
import { rejection, turns, until, walError } from '../helpers/waiting.js'
import { highWaterMarkSuite } from './high-water-mark-suite.js'

/** All committed entries of a log. */
export async function entriesOf<T>(log: LogReader<T>): Promise<Entry<T>[]> {
  const cursor = log.cursor({ live: false })
  const entries: Entry<T>[] = []
  for (let chunk = await cursor.next(); chunk; chunk = await cursor.next()) entries.push(...chunk)
  return entries
}

async function committedData<T>(log: LogReader<T>): Promise<T[]> {
  return (await entriesOf(log)).map(entry => entry.data)
}

export function writableSuite(openLog: OpenLog, writable = localWritable): void {
  const words = Array.from({ length: 1000 }, (_, i) => `word ${i}`)
  /** The third chunk exceeds the high-water mark, regardless of per-entry overhead. */
  const openSmall = () => openLog({ encoding: bytes(), highWaterMark: 10_000 })
  const chunk = Buffer.alloc(3600, 'x')

  describe('writable', () => {
    highWaterMarkSuite(openLog, writable)

    test('appends every chunk of a pipeline in order, durably', async () => {
      const { log, close } = await openLog({ encoding: text() })
      await pipeline(Readable.from(words), writable(log))
      expect(log.durableIndex).toBe(1000)
      expect(await committedData(log)).toEqual(words)
      await close()
    })

    test("a write's callback waits for the commit, and the next write does not", async () => {
      const { log, setDisk, close } = await openLog({ encoding: text() })
      const stream = writable(log)
      setDisk('held')
      const committedAtCallback: number[] = []
      for (const word of ['a', 'b']) stream.write(word, () => committedAtCallback.push(log.committedIndex))
      await until(() => log.lastIndex === 2)
      stream.end()
      await turns()
      expect([committedAtCallback, stream.writableFinished]).toEqual([[], false])
      setDisk('ok')
      await once(stream, 'finish')
      expect(committedAtCallback).toEqual([expect.toBeOneOf([1, 2]), 2])
      expect(log.durableIndex).toBe(2)
      await close()
    })

    test('an empty pipeline finishes', async () => {
      const { log, close } = await openLog({ encoding: text() })
      await pipeline(Readable.from([]), writable(log))
      expect(log.lastIndex).toBe(0)
      await close()
    })

    test("preserves term and timestamp with input: 'entry'", async () => {
      const { log, close } = await openLog({ encoding: text() })
      const stream = writable(log, { input: 'entry' })
      stream.write({ data: 'a', term: 7, timestamp: 1000.5 })
      stream.end({ data: 'b', timestamp: new Date(2000) })
      await once(stream, 'finish')
      expect(await entriesOf(log)).toMatchObject([
        { index: 1, data: 'a', term: 7, timestamp: 1000.5 },
        { index: 2, data: 'b', term: 7, timestamp: 2000 },
      ])
      await close()
    })

    test("accepts the entries of another log with input: 'entry'", async () => {
      const from = await openLog({ encoding: text() })
      const to = await openLog({ encoding: text() })
      await pipeline(Readable.from(words.slice(0, 3)), writable(from.log))
      const read = await entriesOf(from.log)
      await pipeline(Readable.from(read), writable(to.log, { input: 'entry' }))
      const keep = ({ index, term, timestamp, data }: Entry<string>) => ({ index, term, timestamp, data })
      expect((await entriesOf(to.log)).map(keep)).toEqual(read.map(keep))
      await Promise.all([from.close(), to.close()])
    })

    test('fails on an invalid chunk and keeps the earlier ones', async () => {
      const { log, close } = await openLog({ encoding: text(), maxEntryBytes: 100 })
      expect(await rejection(pipeline(Readable.from(['a', 42, 'b']), writable(log)))).toBeInstanceOf(TypeError)
      expect(await rejection(pipeline(Readable.from(['a']), writable(log, { input: 'entry' })))).toBeInstanceOf(
        TypeError,
      )
      await walError(pipeline(Readable.from(['c', 'x'.repeat(101), 'd']), writable(log)), 'WAL_ENTRY_TOO_LARGE')
      await pipeline(Readable.from(['e']), writable(log))
      expect(await committedData(log)).toEqual(['a', 'c', 'e'])
      await close()
    })

    test('rejects an unknown option or value and names it', async () => {
      const { log, close } = await openLog({ encoding: text() })
      expect(() => writable(log, { inputs: 'data' } as never)).toThrow(/no option 'inputs'/)
      expect(() => writable(log, { input: 'row' } as never)).toThrow(/'input'.*'row'/)
      await close()
    })

    test('leaves the log usable after a source error', async () => {
      const { log, close } = await openLog({ encoding: text() })
      const failing = Readable.from(
        (function* () {
          yield 'a'
          throw new Error('source')
        })(),
      )
      const stream = writable(log)
      expect(await rejection(pipeline(failing, stream))).toMatchObject({ message: 'source' })
      expect(stream.destroyed).toBe(true)
      await log.committed(log.writer.admission.accept('b'))
      expect((await committedData(log)).at(-1)).toBe('b')
      await close()
    })

    test('appends corked writes on uncork()', async () => {
      const { log, close } = await openLog({ encoding: text() })
      const stream = writable(log)
      stream.cork()
      const written = words.map(word => new Promise<void>(resolve => stream.write(word, () => resolve())))
      expect(log.lastIndex).toBe(0)
      stream.uncork()
      await Promise.all(written)
      expect(log.lastIndex).toBe(1000)
      stream.end()
      await once(stream, 'finish')
      expect(await committedData(log)).toEqual(words)
      await close()
    })
  })

  describe('writable above the high-water mark', () => {
    test('returns false from write() and delays the callback until the log drains', async () => {
      const { log, setDisk, close } = await openSmall()
      setDisk('held')
      const stream = writable(log)
      const called: number[] = []
      const results = [1, 2, 3].map(n => stream.write(chunk, () => called.push(n)))
      expect(results).toEqual([true, true, false])
      expect([stream.writableNeedDrain, log.lastIndex, log.writer.backlog.needsDrain]).toEqual([true, 3, true])
      await turns()
      expect(called).toEqual([])
      const drain = once(stream, 'drain')
      setDisk('ok')
      await drain
      await until(() => called.length === 3)
      expect(called).toEqual([1, 2, 3])
      expect(stream.writableNeedDrain).toBe(false)
      stream.destroy()
      await close()
    })

    test('stops appending even if the caller ignores the result of write()', async () => {
      const { log, setDisk, close } = await openSmall()
      setDisk('held')
      const stream = writable(log)
      for (let n = 0; n < 50; n++) stream.write(chunk)
      await turns()
      expect(log.lastIndex).toBe(3)
      setDisk('ok')
      stream.end()
      await once(stream, 'finish')
      expect(log.lastIndex).toBe(50)
      await close()
    })

    test('stops appending in the middle of corked writes', async () => {
      const { log, setDisk, close } = await openSmall()
      setDisk('held')
      const stream = writable(log)
      stream.cork()
      for (let n = 0; n < 50; n++) stream.write(chunk)
      stream.uncork()
      await turns()
      expect(log.lastIndex).toBe(3)
      setDisk('ok')
      stream.end()
      await once(stream, 'finish')
      expect(log.lastIndex).toBe(50)
      await close()
    })

    test.each([
      ['a generator', (source: Iterable<Buffer>) => source],
      ['a Readable', (source: Iterable<Buffer>) => Readable.from(source, { highWaterMark: 1 })],
    ])('stops reading from %s', async (_what, sourceOf) => {
      const { log, setDisk, close } = await openSmall()
      setDisk('held')
      let taken = 0
      function* source() {
        for (; taken < 100; taken++) yield chunk
      }
      const running = pipeline(sourceOf(source()), writable(log))
      await turns(10)
      // 3 in the log, 1 buffered by the Readable, and 1 that the source is about to yield.
      expect(taken).toBeLessThanOrEqual(5)
      expect(log.lastIndex).toBe(3)
      setDisk('ok')
      await running
      expect(log.durableIndex).toBe(100)
      await close()
    })

    test('delays its first chunk if other writers caused the backlog', async () => {
      const { log, setDisk, close } = await openSmall()
      setDisk('held')
      log.writer.admission.accept(Buffer.alloc(10_001))
      const stream = writable(log)
      expect(stream.write(chunk)).toBe(false)
      await turns()
      expect(log.lastIndex).toBe(1)
      setDisk('ok')
      await until(() => log.lastIndex === 2)
      stream.destroy()
      await close()
    })

    test('keeps accepted chunks and fails the callbacks of the others when destroyed', async () => {
      const { log, setDisk, close } = await openSmall()
      setDisk('held')
      const stream = writable(log)
      const outcomes: unknown[] = []
      for (let n = 0; n < 5; n++) stream.write(chunk, error => (outcomes[n] = error))
      stream.destroy()
      await turns()
      setDisk('ok')
      await log.committed(3)
      await turns()
      expect(outcomes).toMatchObject([undefined, undefined, undefined, expect.any(Error), expect.any(Error)])
      expect(log.lastIndex).toBe(3)
      await close()
    })
  })

  describe('destroying a writable', () => {
    test('discards a waiting chunk and fails its callback', async () => {
      const { log, setDisk, close } = await openSmall()
      setDisk('held')
      log.writer.admission.accept(Buffer.alloc(10_001))
      const stream = writable(log)
      const outcome = new Promise(resolve => stream.write(chunk, resolve))
      stream.destroy()
      expect(await outcome).toMatchObject({ code: 'ERR_STREAM_DESTROYED' })
      setDisk('ok')
      await log.writer.drained()
      await turns()
      expect(log.lastIndex).toBe(1)
      await close()
    })

    test('passes the destroy error to the callback', async () => {
      const { log, setDisk, close } = await openSmall()
      setDisk('held')
      log.writer.admission.accept(Buffer.alloc(10_001))
      const stream = writable(log)
      const outcome = new Promise(resolve => stream.write(chunk, resolve))
      stream.on('error', () => undefined)
      stream.destroy(new Error('mine'))
      expect(await outcome).toMatchObject({ message: 'mine' })
      setDisk('ok')
      await close()
    })
  })

  describe('writable when the log pauses, closes or fails', () => {
    test('waits while the disk is full and continues after resume()', async () => {
      const { log, setDisk, resume, close } = await openLog({ encoding: text() })
      setDisk('full')
      log.writer.admission.accept('first')
      await until(() => log.status === 'paused')
      const running = pipeline(Readable.from(words), writable(log))
      await turns()
      expect(log.lastIndex).toBe(1)
      setDisk('ok')
      await resume()
      await running
      expect(await committedData(log)).toEqual(['first', ...words])
      await close()
    })

    test('stays open after close() if nothing listens for errors, and finishes on end()', async () => {
      const { log, close } = await openLog({ encoding: text() })
      const stream = writable(log)
      stream.write('a')
      await close()
      await turns()
      expect([stream.writableEnded, stream.destroyed]).toEqual([false, false])
      await finished(stream.end())
      expect(log.durableIndex).toBe(1)
    })

    test('fails with WAL_CLOSED on close() while finished() waits for it', async () => {
      const { log, close } = await openLog({ encoding: text() })
      const stream = writable(log)
      stream.write('a')
      await Promise.all([walError(finished(stream), 'WAL_CLOSED'), close()])
      expect(log.durableIndex).toBe(1)
    })

    test.each([{}, { producer: { id: 'p' } }, { input: 'lines' } as const])(
      'fails with WAL_CLOSED if it is written to or piped into after close(), with %j',
      async options => {
        for (const use of [
          (stream: Writable) => finished(stream.end('b')),
          (stream: Writable) => pipeline(Readable.from(['b']), stream),
          (stream: Writable) => pipeline(['b'], stream),
        ]) {
          const { log, close } = await openLog({ encoding: text() })
          const stream = writable(log, options)
          await close()
          await turns()
          await walError(use(stream), 'WAL_CLOSED')
        }
      },
    )

    test('does not finish if an entry was truncated before its commit', async () => {
      const { log, truncateAfter, close } = await openLog({ encoding: text() })
      const stream = writable(log)
      stream.write('a')
      stream.write('b')
      await truncateAfter(1)
      await walError(finished(stream.end('c')), 'WAL_TRUNCATED')
      await close()
    })

    const feeds = {
      'a stream': () => new PassThrough({ objectMode: true }),
      // Keeps yielding: on Node.js 22 and later, pipeline() waits for a suspended generator even if the destination
      // fails.
      'an async generator': async function* () {
        for (;;) {
          yield 'a'
          await turns()
        }
      },
      'a web stream': () => new ReadableStream({ start: controller => controller.enqueue('a') }),
    }
    test.each(Object.entries(feeds))('fails with WAL_CLOSED if %s is still piped into it', async (_, feed) => {
      const { log, close } = await openLog({ encoding: text() })
      const source = feed()
      const copying =
        source instanceof ReadableStream
          ? source.pipeTo(Writable.toWeb(writable(log)))
          : pipeline(source, writable(log))
      if (source instanceof PassThrough) source.write('a')
      await Promise.all([walError(copying, 'WAL_CLOSED'), turns().then(close)])
    })

    test('finishes on close() if end() was already called', async () => {
      const { log, setDisk, close } = await openLog({ encoding: text() })
      setDisk('held')
      const stream = writable(log)
      stream.end('a')
      await turns()
      setDisk('ok')
      await Promise.all([close(), once(stream, 'finish')])
      expect(log.durableIndex).toBe(1)
    })

    test('fails with WAL_CLOSED if it is waiting for the log to drain', async () => {
      const { log, setDisk, close } = await openSmall()
      setDisk('held')
      const running = pipeline(Readable.from(Array(50).fill(chunk)), writable(log))
      await turns()
      setDisk('ok')
      await Promise.all([close(), walError(running, 'WAL_CLOSED')])
    })

    test("a failing log destroys it with the log's error", async () => {
      const { log, setDisk, close } = await openLog({ encoding: text() })
      const idle = writable(log)
      const failed = once(idle, 'error')
      setDisk('broken')
      await walError(pipeline(Readable.from(words), writable(log)), 'WAL_FAILED')
      expect((await failed)[0]).toMatchObject({ code: 'WAL_FAILED' })
      await close()
    })

    test('fails on the first write to a closed log', async () => {
      const { log, close } = await openLog({ encoding: text() })
      await close()
      await walError(pipeline(Readable.from(words), writable(log)), 'WAL_CLOSED')
    })
  })

  test('await using rejects if the log is full', async () => {
    const { log, setDisk, close } = await openLog({ encoding: text() })
    setDisk('full')
    const stream = writable(log) as ReturnType<typeof writable> & AsyncDisposable
    for (const word of [...words, ...words]) stream.write(word)
    // The owner of a shared log may still store what it has received.
    const code = expect.toBeOneOf(['WAL_NO_SPACE', 'WAL_OUTCOME_UNKNOWN'])
    await expect(stream[Symbol.asyncDispose]()).rejects.toMatchObject({ code })
    setDisk('ok')
    await close()
  })

  test('await using destroys a writable that has not finished', async () => {
    const { log, close } = await openLog({ encoding: text() })
    let kept: NodeJS.WritableStream & { destroyed?: boolean }
    {
      await using stream = writable(log) as ReturnType<typeof writable> & AsyncDisposable
      stream.write('a')
      kept = stream
    }
    expect(kept.destroyed).toBe(true)
    expect(log.lastIndex).toBe(1)
    await close()
  })
}
