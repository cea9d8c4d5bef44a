import { PassThrough, Readable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import { lines } from '../../src/index.js'
import { turns } from '../helpers/waiting.js'
import { storedData, WRITE_STREAMS } from './write-streams.js'

const keepOpen = { end: false }
const bytesOf = (...chunks: string[]) => Readable.from(chunks, { objectMode: false })

describe.each(WRITE_STREAMS)('$method of $role', ({ open, isAtomic }) => {
  const advice = isAtomic ? 'one async generator' : 'Give each source its own stream'

  it('fails the pipelines of two sources of lines at once, and stores nothing', async () => {
    const { wal, create } = await open()
    const sink = create('lines')
    const pipelines = [bytesOf('1', '2\n'), bytesOf('3', '4\n')].map(source => pipeline(source, sink))
    await Promise.all(pipelines.map(piping => expect(piping).rejects.toThrow(advice)))
    expect(wal.lastIndex).toBe(0)
  })

  it('refuses a second source of lines after the first has ended', async () => {
    const { wal, create } = await open()
    const sink = create('lines')
    await pipeline(bytesOf('1'), sink, keepOpen)
    await expect(pipeline(bytesOf('2\n'), sink, keepOpen)).rejects.toThrow(advice)
    expect(wal.lastIndex).toBe(0)
  })

  it('stores the lines of two sources that each have their own stream', async () => {
    const { wal, create } = await open()
    await Promise.all([bytesOf('1', '2'), bytesOf('3', '4')].map(source => pipeline(source, create('lines'))))
    expect((await storedData(wal)).sort()).toEqual([12, 34])
  })

  it('stores the lines of two sources that each have their own lines()', async () => {
    const { wal, create } = await open()
    const sink = create()
    await Promise.all([bytesOf('1', '2'), bytesOf('3', '4')].map(source => pipeline(source, lines(), sink, keepOpen)))
    await finished(sink.end())
    expect((await storedData(wal)).sort()).toEqual(['12', '34'])
  })

  it('stores the sources that one generator reads in turn', async () => {
    const { wal, create } = await open()
    async function* inTurn() {
      yield* bytesOf('1\n2')
      yield '\n'
      yield* bytesOf('3\n4')
    }
    await pipeline(inTurn, create('lines'))
    expect(await storedData(wal)).toEqual([1, 2, 3, 4])
  })

  it.skipIf(isAtomic)('lets the same source be piped again inside a line', async () => {
    const { wal, create } = await open()
    const [source, sink] = [new PassThrough(), create('lines')]
    source.pipe(sink)
    source.write('1')
    await turns(1)
    source.unpipe(sink)
    await pipeline(source.end('2\n'), sink)
    expect(await storedData(wal)).toEqual([12])
  })
})

it('lines() refuses a second source', async () => {
  const splitter = lines()
  bytesOf('te').pipe(splitter, keepOpen)
  bytesOf('milk\n').pipe(splitter)
  await expect(splitter.toArray()).rejects.toThrow('Give each source its own stream')
})
