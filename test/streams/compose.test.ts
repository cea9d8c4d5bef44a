import { once } from 'node:events'
import { PassThrough, type Readable, Writable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { type Entry, lines, text } from '../../src/index.js'
import { turns, until, walError } from '../helpers/waiting.js'

async function* payloads(entries: AsyncIterable<Entry<string>>) {
  for await (const { data } of entries) yield data
}

async function openQuietLog() {
  const wal = await openMemoryWal({ encoding: text() })
  await wal.append('a')
  return wal
}

const stages: Record<string, (source: Readable, options?: { signal: AbortSignal }) => Readable> = {
  'a generator': (source, options) => source.compose<Readable>(payloads, options),
  'a stream': (source, options) => source.compose(new PassThrough({ objectMode: true }), options),
  'a generator before map()': (source, options) => source.compose<Readable>(payloads).map(String, options),
}

describe.each(Object.entries(stages))('compose() of a quiet tail with %s', (_, compose) => {
  test('rejects the pipeline with the error of its sink', async () => {
    await using wal = await openQuietLog()
    const failure = new Error('reset')
    const sink = new Writable({ objectMode: true, write: (_chunk, _encoding, done) => setImmediate(done, failure) })
    await expect(pipeline(compose(wal.readable()), sink)).rejects.toBe(failure)
    expect(wal.stats().cursors).toBe(0)
  })

  test.each(['pipeline()', 'the operator'])('rejects if the signal of %s aborts', async owner => {
    await using wal = await openQuietLog()
    const stop = new AbortController()
    const [options, sink] = [{ signal: stop.signal }, new PassThrough({ objectMode: true })]
    const piping =
      owner === 'pipeline()'
        ? pipeline(compose(wal.readable()), sink, options)
        : pipeline(compose(wal.readable(), options), sink)
    await until(() => sink.readableLength === 1)
    stop.abort()
    await expect(piping).rejects.toMatchObject({ name: 'AbortError' })
    expect(wal.stats().cursors).toBe(0)
  })

  test('rejects with the error of the tail', async () => {
    await using wal = await openQuietLog()
    const sink = new PassThrough({ objectMode: true })
    const failing = walError(pipeline(compose(wal.readable()), sink), 'WAL_TRUNCATED')
    await until(() => sink.readableLength === 1)
    await wal.truncateAfter(0)
    await failing
  })

  test.each(['before', 'after'])('closes without an error if it is destroyed %s its first read', async when => {
    await using wal = await openQuietLog()
    const composed = compose(wal.readable())
    if (when === 'after') await once(composed, 'data')
    await once(composed.destroy(), 'close')
    await turns()
    expect([composed.errored, wal.stats().cursors]).toEqual([null, 0])
  })
})

test('destroy() aborts the signal of a waiting generator, and runs its cleanup', async () => {
  await using wal = await openQuietLog()
  let wasAborted: boolean | undefined
  const composed = wal.readable().compose(async function* (entries: never, { signal }: { signal: AbortSignal }) {
    try {
      yield* payloads(entries)
    } finally {
      wasAborted = signal.aborted
    }
  } as never) as Readable
  await once(composed, 'data')
  await turns()
  composed.destroy()
  await turns()
  expect(wasAborted).toBe(true)
})

test('a generator that returns early ends the result, and closes the tail', async () => {
  await using wal = await openQuietLog()
  expect(await wal.readable().compose<Readable>(firstValue).toArray()).toMatchObject([{ data: 'a' }])
  expect(wal.stats().cursors).toBe(0)
})

async function* firstValue(values: AsyncIterable<unknown>): AsyncGenerator<unknown> {
  for await (const value of values) return yield value
}

async function findFirst(values: AsyncIterable<unknown>) {
  for await (const _ of values) return
}

test.each([
  ['generator', () => [lines().compose(firstValue), new PassThrough({ objectMode: true })]],
  ['sink', () => [lines().compose(findFirst as never)]],
])('a composed %s that returns early fails the pipeline that feeds it', async (_, stagesOf) => {
  const source = new PassThrough()
  source.write('a\nb\n')
  await expect(pipeline([source, ...stagesOf()] as PassThrough[])).rejects.toThrow()
  expect(source.destroyed).toBe(true)
})

test('a generator that returns early fails the pipeline if transform() has not passed on all of its input', async () => {
  await using wal = await openMemoryWal({ encoding: text() })
  const composed = wal.transform().compose<PassThrough>(firstValue)
  const piping = pipeline(Array(100).fill('a'), composed, new PassThrough({ objectMode: true }))
  await expect(piping).rejects.toMatchObject({ name: 'AbortError' })
})

test('a sink that returns early closes the tail', async () => {
  await using wal = await openQuietLog()
  await expect(finished(wal.readable().compose(findFirst as never))).rejects.toMatchObject({ name: 'AbortError' })
  await until(() => wal.stats().cursors === 0)
})

test.each(['transform()', 'lines()'])('compose() of %s fails with its sink', async call => {
  await using wal = await openMemoryWal({ encoding: text() })
  const stage = call === 'lines()' ? lines() : wal.transform()
  const failure = new Error('reset')
  const sink = new Writable({ objectMode: true, write: (_chunk, _encoding, done) => setImmediate(done, failure) })
  stage.write('a\n')
  async function* letters(values: AsyncIterable<unknown>) {
    for await (const _ of values) yield 'x'
  }
  await expect(pipeline(stage.compose(letters), sink)).rejects.toBe(failure)
  await until(() => stage.destroyed)
})

test('compose() of a finite read and a sink finishes', async () => {
  await using wal = await openQuietLog()
  const sink = new Writable({ objectMode: true, write: (_chunk, _encoding, done) => done() })
  await finished(wal.readable({ live: false }).compose<Readable>(sink as never))
  expect(sink.writableFinished).toBe(true)
})

test('compose() of a tail and a sink does not finish if it is destroyed', async () => {
  await using wal = await openQuietLog()
  const composed = wal.readable().compose<Readable>(wal.writable() as never)
  const ending = finished(composed)
  composed.destroy()
  await expect(ending).rejects.toMatchObject({ name: 'AbortError' })
})

const failure = new Error('not durable')
const sinkWith = (final: (this: Writable, done: (error: Error) => void) => void) =>
  new Writable({ objectMode: true, write: (_chunk, _encoding, done) => done(), final })

test.each([
  ['fails', () => sinkWith(done => setImmediate(done, failure)), failure],
  [
    'is destroyed',
    () =>
      sinkWith(function () {
        setImmediate(() => this.destroy())
      }),
    { name: 'AbortError' },
  ],
  ['is a web stream that fails', () => new WritableStream({ close: () => Promise.reject(failure) }), failure],
])('compose() of lines() rejects the pipeline if its sink %s at the end', async (_, sink, error) => {
  await expect(pipeline(['a\n'], lines().compose<PassThrough>(sink() as never))).rejects.toMatchObject(error)
})

test('compose() of a finite read rejects if its generator throws after the last entry', async () => {
  await using wal = await openQuietLog()
  async function* failLate(entries: AsyncIterable<Entry<string>>) {
    yield* payloads(entries)
    await turns()
    throw failure
  }
  await expect(wal.readable({ live: false }).compose<Readable>(failLate).toArray()).rejects.toBe(failure)
})

test.each(['the result', 'lines()'])('compose() of lines() finishes if the input goes to %s', async target => {
  const head = lines({ as: 'json' })
  const composed = head.compose<PassThrough>(new PassThrough({ objectMode: true }))
  const values: unknown[] = []
  composed.on('data', value => values.push(value))
  await Promise.all([pipeline(['1\n2\n'], target === 'lines()' ? head : composed), finished(composed)])
  expect(values).toEqual([1, 2])
})
