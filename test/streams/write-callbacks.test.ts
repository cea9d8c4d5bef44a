import { PassThrough, type Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { json } from '../../src/index.js'
import { turns, until, walError } from '../helpers/waiting.js'
import { storedData, WRITE_STREAMS } from './write-streams.js'

const dispose = async (stream: Writable) => (stream as unknown as AsyncDisposable)[Symbol.asyncDispose]()
const written = (stream: Writable, chunk: unknown) =>
  new Promise<void>((resolve, reject) => stream.write(chunk, error => (error ? reject(error) : resolve())))

describe.each(WRITE_STREAMS.filter(({ isAtomic }) => !isAtomic))('$method() of $role', ({ open }) => {
  test('calls back in order, once each chunk is committed', async () => {
    const { wal, create } = await open()
    const stream = create()
    const calls: [number, boolean][] = []
    const numbers = Array.from({ length: 50 }, (_, n) => n + 1)
    await Promise.all(numbers.map(n => written(stream, n).then(() => calls.push([n, wal.committedIndex >= n]))))
    expect(calls).toEqual(numbers.map(n => [n, true]))
    await dispose(stream)
  })

  test('fails only the callbacks of the chunks that are not stored', async () => {
    const { wal, create } = await open()
    const stream = create().on('error', () => undefined)
    stream.cork()
    const outcomes = Promise.allSettled([1, 2, Number.NaN, 4].map(n => written(stream, n)))
    stream.uncork()
    expect((await outcomes).map(({ status }) => status)).toEqual(['fulfilled', 'fulfilled', 'rejected', 'rejected'])
    expect(await storedData(wal)).toEqual([1, 2])
  })

  test("calls back in order, and before 'error', if a chunk is invalid", async () => {
    const { create } = await open()
    const calls: string[] = []
    const stream = create().on('error', () => calls.push('error'))
    for (const n of [1, 2, Number.NaN, 4]) stream.write(n, error => calls.push(`${n} ${error ? 'failed' : 'stored'}`))
    await until(() => calls.length === 5)
    expect(calls).toEqual(['1 stored', '2 stored', 'NaN failed', '4 failed', 'error'])
  })

  test.each([
    ['an invalid chunk', [1, Number.NaN, 3], [true, false, false]],
    ['valid chunks', [1, 2, 3], [true, true, true]],
  ])('calls back in order if it is aborted in the tick of %s', async (_, chunks, stored) => {
    const { create } = await open()
    const stop = new AbortController()
    const stream = create('data', stop.signal).on('error', () => undefined)
    const calls: [number, boolean][] = []
    const answer = (n: number) => (error?: unknown) => calls.push([n, !error])
    expect(() => stream.write(null, answer(-1))).toThrow(TypeError)
    for (const [n, chunk] of chunks.entries()) stream.write(chunk, answer(n))
    stop.abort()
    stream.write(4, answer(3))
    stream.end(answer(4))
    await until(() => calls.length === 5)
    expect(calls).toEqual([...[...stored, false, false].entries()])
  })

  test.each(['queued', 'corked'])('stores %s chunks when it is disposed without end()', async state => {
    const { wal, create } = await open()
    const stream = create()
    if (state === 'corked') stream.cork()
    for (let n = 0; n < 5000; n++) stream.write(n)
    await dispose(stream)
    expect([wal.committedIndex, stream.writableFinished, stream.destroyed]).toEqual([5000, false, true])
  })

  test('rejects disposal if a queued chunk is invalid', async () => {
    const { create } = await open()
    const stream = create()
    for (let n = 0; n < 2000; n++) stream.write(n)
    stream.write(Number.NaN)
    await walError(dispose(stream), 'WAL_INVALID_ENTRY')
  })

  test('stores complete lines at disposal, and rejects for half a line', async () => {
    const { wal, create } = await open()
    const stream = create('lines')
    stream.write('1\n2\n3')
    expect(await walError(dispose(stream), 'WAL_INVALID_ENTRY')).toMatchObject({ line: 3 })
    expect(await storedData(wal)).toEqual([1, 2])
  })

  test('ends a pipeline whose source never ends when it is disposed', async () => {
    const { wal, create } = await open()
    const [source, stream] = [new PassThrough({ objectMode: true }), create()]
    const piping = pipeline(source, stream).catch(error => error)
    source.write(1)
    await until(() => wal.lastIndex === 1)
    const disposing = dispose(stream)
    source.write(2)
    await disposing
    expect(await piping).toMatchObject({ name: 'AbortError' })
  })
})

describe.each(['writable', 'transform'] as const)('%s()', call => {
  test.each([1, 5000])('rejects disposal if the log is too full for %i chunks', async count => {
    const wal = await openMemoryWal({ encoding: json() })
    wal.setDisk('full')
    const stream = wal[call]()
    for (let n = 0; n < count; n++) stream.write(n)
    await walError(dispose(stream), 'WAL_NO_SPACE')
    await wal.close().catch(() => undefined)
  })

  test('resolves disposal on a full log if its own chunks are stored', async () => {
    const wal = await openMemoryWal({ encoding: json() })
    const stream = wal[call]()
    await written(stream, 1)
    wal.setDisk('full')
    const other = wal.append(2)
    await until(() => wal.status === 'paused')
    await expect(dispose(stream)).resolves.toBeUndefined()
    await Promise.allSettled([other, wal.close()])
  })

  test('fails the callback of a chunk that close() discards', async () => {
    const wal = await openMemoryWal({ encoding: json() })
    wal.setDisk('full')
    const stream = wal[call]().on('error', () => undefined)
    const outcome = walError(written(stream, 1), 'WAL_NO_SPACE')
    await until(() => wal.status === 'paused')
    await Promise.all([outcome, wal.close().catch(() => undefined)])
  })

  test('does not call back for a repeat before its first copy is committed', async () => {
    await using wal = await openMemoryWal({ encoding: json<{ id: string }>() })
    const [first, second] = [0, 1].map(() => wal[call]({ uniqueBy: ({ id }) => id }))
    await written(first!, { id: 'a' })
    wal.setDisk('full')
    first!.write({ id: 'b' })
    let isAcknowledged = false
    const repeat = written(second!, { id: 'b' }).then(() => (isAcknowledged = true))
    await turns()
    expect(isAcknowledged).toBe(false)
    wal.setDisk('ok')
    await wal.resume()
    await repeat
    await Promise.all([dispose(first!), dispose(second!)])
  })
})
