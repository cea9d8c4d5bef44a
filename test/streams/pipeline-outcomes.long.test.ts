// The rule: if pipeline() ends a write stream and resolves, all of its input is committed.
import { PassThrough, Readable, type Writable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { lines } from '../../src/index.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { openLog } from '../helpers/open-log.js'
import { rejection, turns, until } from '../helpers/waiting.js'
import { type StreamFixture, WRITE_STREAMS } from './write-streams.js'

/** Pipes the chunks into the sink, and then calls `atEnd`. The source fails with whatever that throws. */
type Source = (chunks: string[], atEnd: () => void, sink: Writable) => Promise<void>

function* iterate(chunks: string[], atEnd: () => void) {
  yield* chunks
  atEnd()
}

async function* generate(chunks: Iterable<string> | AsyncIterable<string>, atEnd: () => void) {
  yield* chunks
  await turns(1)
  atEnd()
}

function webStream(chunks: string[], atEnd: () => void) {
  const iterator = generate(chunks, atEnd)
  return new ReadableStream<string>({
    async pull(controller) {
      const { done, value } = await iterator.next()
      if (done) controller.close()
      else controller.enqueue(value)
    },
  })
}

const SOURCES: Record<string, Source> = {
  'an iterable': (chunks, atEnd, sink) => pipeline(iterate(chunks, atEnd), sink),
  'an async iterable': (chunks, atEnd, sink) => pipeline(generate(chunks, atEnd), sink),
  'a Node.js stream': (chunks, atEnd, sink) => pipeline(Readable.from(generate(chunks, atEnd)), sink),
  'a web stream': (chunks, atEnd, sink) => pipeline(webStream(chunks, atEnd), sink),
  'a generator stage': (chunks, atEnd, sink) => pipeline(Readable.from(chunks), from => generate(from, atEnd), sink),
}

const CHUNKS = ['1\n', '2\n', '3\n']
const FALSY_REASONS = [undefined, null, 0, '', false]
const failWith = (reason: unknown) => () => {
  throw reason
}

describe.each(WRITE_STREAMS)('$method of $role', ({ open, isAtomic }) => {
  /** Resolves with the error of a pipeline that must fail, once its sink has closed. */
  async function failureOf({ wal }: StreamFixture, sink: Writable, piping: Promise<void>): Promise<unknown> {
    const closed = new Promise(resolve => sink.on('close', resolve))
    const error = await rejection(piping)
    await closed
    await expect(finished(sink)).rejects.toBeInstanceOf(Error)
    if (isAtomic) expect(wal.lastIndex).toBe(0)
    return error
  }

  describe.each(Object.entries(SOURCES))('from %s', (sourceName, pipe) => {
    const inputs = ['data', 'lines'] as const

    it('resolves once all input is durable', async () => {
      const { wal, create } = await open()
      for (const input of inputs) {
        const goal = wal.lastIndex + CHUNKS.length
        await pipe(CHUNKS, () => {}, create(input))
        expect(wal.durableIndex).toBe(goal)
      }
    })

    it("rejects with the source's Error", async () => {
      const fixture = await open()
      for (const input of inputs) {
        for (const code of ['ECONNRESET', 'ERR_STREAM_DESTROYED']) {
          const reason = Object.assign(new Error('own'), { code })
          const emitted: Error[] = []
          const sink = fixture.create(input).on('error', error => emitted.push(error))
          expect(await failureOf(fixture, sink, pipe(CHUNKS, failWith(reason), sink))).toBe(reason)
          expect(emitted).toEqual([reason])
        }
      }
    })

    it('rejects if the source fails with a falsy reason, before or after its first chunk', async () => {
      const fixture = await open()
      // For a Node.js stream, a falsy reason is a plain destroy(), which pipeline() reports by itself.
      const message = sourceName === 'a Node.js stream' ? 'Premature close' : 'failed without a reason'
      for (const input of inputs) {
        for (const [n, reason] of FALSY_REASONS.entries()) {
          const emitted: Error[] = []
          const sink = fixture.create(input).on('error', error => emitted.push(error))
          const error = await failureOf(fixture, sink, pipe(CHUNKS.slice(0, n), failWith(reason), sink))
          expect(String(error)).toContain(message)
          expect(emitted).toEqual([error])
        }
      }
    })

    it("rejects if the sink's signal aborts, and the source then fails without a reason", async () => {
      const { create } = await open()
      const controller = new AbortController()
      const emitted: Error[] = []
      const sink = create('lines', controller.signal).on('error', error => emitted.push(error))
      const closed = new Promise(resolve => sink.on('close', resolve))
      function abortBoth() {
        controller.abort()
        throw undefined
      }
      await expect(pipe(CHUNKS, abortBoth, sink)).rejects.toBeInstanceOf(Error)
      await closed
      expect(emitted).toMatchObject([{ name: 'AbortError' }])
    })

    it('rejects if the sink is destroyed before its input ends', async () => {
      const { create } = await open()
      for (const input of inputs) {
        const sink = create(input)
        const piping = pipe(CHUNKS, () => sink.destroy(), sink)
        expect(await rejection(piping)).toMatchObject({ code: 'ERR_STREAM_PREMATURE_CLOSE' })
      }
    })

    it("rejects if the sink is destroyed between end() and 'finish'", async () => {
      const { create } = await open()
      for (const input of inputs) {
        const sink = create(input)
        const end = sink.end.bind(sink)
        sink.end = () => end().destroy()
        expect(await rejection(pipe(CHUNKS, () => {}, sink))).toMatchObject({ code: 'ERR_STREAM_PREMATURE_CLOSE' })
      }
    })
  })

  it('fails end() and finished() after destroy(), without an error event', async () => {
    const { create } = await open()
    const sink = create().destroy()
    const error = await new Promise(resolve => sink.end(resolve))
    expect(error).toMatchObject({ code: 'ERR_STREAM_DESTROYED' })
    await expect(finished(sink)).rejects.toThrow('Premature close')
  })

  it('stays open with { end: false }, and commits everything before it finishes', async () => {
    const { wal, create } = await open()
    const sink = create()
    await pipeline([1], sink, { end: false })
    await pipeline(Readable.from([2]), sink, { end: false })
    await finished(sink.end())
    expect(wal.durableIndex).toBe(2)
  })

  it('resolves if a stage stops its source early', async () => {
    const { wal, create } = await open()
    async function* takeFirst(chunks: Iterable<string>) {
      const [first] = chunks
      yield first
    }
    await pipeline(CHUNKS, takeFirst, create())
    expect(wal.durableIndex).toBe(1)
  })

  it('rejects after destroy() if Readable.from() wraps the source that fails without a reason', async () => {
    const { create } = await open()
    const sink = create()
    const source = generate(CHUNKS, () => {
      sink.destroy()
      throw undefined
    })
    await expect(pipeline(Readable.from(source), lines(), sink)).rejects.toThrow('Premature close')
  })

  it('rejects with { end: false } if Readable.from() wraps the source that fails without a reason', async () => {
    const { create } = await open()
    const source = Readable.from(webStream(CHUNKS, failWith(undefined)))
    const sink = create()
    await expect(pipeline(source, sink, { end: false })).rejects.toThrow('Premature close')
    sink.destroy()
  })
})

it('lines() fails both its pipeline and its reader if the source fails without a reason', async () => {
  const splitter = lines()
  const reading = rejection(splitter.toArray())
  await expect(pipeline(generate(CHUNKS, failWith(undefined)), splitter)).rejects.toThrow('failed without a reason')
  expect(await reading).toMatchObject({ code: 'ERR_STREAM_DESTROYED' })
})

it("keeps the source's error, and resolves settled(), if the last commit fails too", async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { logger: fakeLogger().logger })
  await wal.append('first')
  let releaseDisk!: () => void
  const released = new Promise<void>(resolve => (releaseDisk = resolve))
  fs.slow = () => released
  fs.failNth(1, { filter: ({ kind, path }) => kind === 'write' && path === wal.segments()[0]!.path })

  const [source, sink] = [new PassThrough(), wal.writable({ input: 'lines' })]
  const failure = rejection(pipeline(source, sink))
  source.write('second\n')
  await until(() => wal.lastIndex === 2)
  source.destroy(new Error('cut'))
  await until(() => sink.destroyed)
  releaseDisk()

  expect(await failure).toMatchObject({ message: 'cut' })
  expect(await sink.settled()).toMatchObject({ committedEntries: 0 })
  expect(wal.status).toBe('failed')
  await wal.close().catch(() => undefined)
})
