import { once } from 'node:events'
import { PassThrough } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { from, lastValueFrom } from 'rxjs'
import { describe, expect, it, vi } from 'vitest'
import { openMemoryWal, SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { json, type Wal } from '../../src/index.js'
import { appendTo } from '../../src/rxjs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { closeAfterEach, type LogOptions, openLog } from '../helpers/open-log.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { sharedFixture } from '../helpers/shared/fixture.js'
import { turns, walError } from '../helpers/waiting.js'

/** A capital letter is a marker. */
type Row = { id: string; isLast?: boolean; note?: string }

const track = closeAfterEach()
const rotateAfter = ({ isLast }: Row) => isLast
const uniqueBy = ({ id }: Row) => id
const rows = (text: string): Row[] => Array.from(text, id => ({ id, ...(/[A-Z]/.test(id) && { isLast: true }) }))

async function open(fs = new SimulatedFileSystem(), options: LogOptions = {}): Promise<Wal<Row>> {
  return track(await openLog(fs, { logger: fakeLogger().logger, ...options, encoding: json<Row>() }))
}

/** The ids of each segment, as in 'aB|c'. It ends with a bar if the newest segment is empty. */
async function layout(wal: Wal<Row>): Promise<string> {
  const ids = (await wal.replay().toArray()).map(({ data }) => data.id)
  const segments = wal.segments().map(({ firstIndex, lastIndex }) => ids.slice(firstIndex - 1, lastIndex).join(''))
  return segments.join('|')
}

describe.each([
  { input: 'data' },
  { input: 'data', producer: { id: 'p' } },
  { input: 'data', uniqueBy },
  { input: 'lines' },
  { input: 'lines', producer: { id: 'p' } },
  { input: 'lines', uniqueBy },
])('rotateAfter with %o', base => {
  const chunks = (values: Row[]) =>
    base.input === 'lines' ? [values.map(row => `${JSON.stringify(row)}\n`).join('')] : values
  const options = (more?: object) => ({ ...base, rotateAfter, ...more }) as never
  const pipe = (wal: Wal<Row>, text: string, more?: object) => pipeline(chunks(rows(text)), wal.writable(options(more)))
  const skipsStored = base.producer !== undefined || base.uniqueBy !== undefined

  it('is exact under backpressure and behind another stage, and seals the last segment before it finishes', async () => {
    const wal = await open(undefined, { highWaterMark: 200 })
    await pipeline(chunks(rows('AbcdefGHijK')), new PassThrough({ objectMode: true }), wal.writable(options()))
    expect(wal.segments()).toHaveLength(5)
    expect(await layout(wal)).toBe('A|bcdefG|H|ijK|')
  })

  it('keeps an append that directly follows out of the segment', async () => {
    const wal = await open()
    const stream = wal.writable(options())
    // A producer is loaded at the first chunk.
    await new Promise(resolve => stream.write(chunks(rows('a'))[0] as never, resolve))
    for (const chunk of chunks(rows('bC'))) stream.write(chunk as never)
    await Promise.all([wal.append({ id: 'x' }), finished(stream.end())])
    expect(await layout(wal)).toBe('abC|x')
  })

  it('works in transform() and appendTo()', async () => {
    const [first, second] = [await open(), await open()]
    await pipeline(chunks(rows('aBcD')), first.transform(options()).resume())
    await lastValueFrom(from(chunks(rows('aBcD')) as Row[]).pipe(appendTo(second, options())))
    await second.sync()
    expect([await layout(first), await layout(second)]).toEqual(['aB|cD|', 'aB|cD|'])
  })

  it('continues the segment after a restart, and ends none at a marker that it skips', async () => {
    const fs = new SimulatedFileSystem()
    const first = await open(fs)
    await pipe(first, 'aBc')
    await first.close()
    const wal = await open(fs)
    const spy = vi.fn(rotateAfter)
    await pipe(wal, skipsStored ? 'aBcdEf' : 'dEf', { rotateAfter: spy })
    expect(await layout(wal)).toBe('aB|cdE|f')
    expect(spy).toHaveBeenCalledTimes(skipsStored ? 6 : 3)
  })

  it('does not see a marker that is invalid', async () => {
    const wal = await open(undefined, { maxEntryBytes: 2000 })
    const [spy, onInvalid] = [vi.fn(rotateAfter), vi.fn()]
    const values = [...rows('a'), { id: 'B', isLast: true, note: 'x'.repeat(3000) }, ...rows('c')]
    await pipeline(chunks(values), wal.writable(options({ rotateAfter: spy, onInvalid })))
    expect([await layout(wal), spy.mock.calls.length, onInvalid.mock.calls.length]).toEqual(['ac', 2, 1])
  })

  it.each([
    ['throws', () => (undefined as unknown as string).slice(0)],
    ['returns a promise', async () => false],
  ])('fails before the record, also with onInvalid, if the function %s', async (_, faulty) => {
    const wal = await open()
    const more = { rotateAfter: (row: Row) => (row.id === 'c' ? faulty() : row.isLast), onInvalid: expect.unreachable }
    await expect(pipe(wal, 'aBcd', more)).rejects.toThrow(TypeError)
    await wal.sync()
    expect(await layout(wal)).toBe('aB|')
  })

  it('is exact in a log that pauses at retention.maxBytes', async () => {
    const retention = { maxBytes: 256 << 10, holdForConsumers: ['sink'] }
    const wal = await open(undefined, { retention, highWaterMark: 16 << 10 })
    const ends: number[] = []
    wal.on('rotate', ({ sealed }) => ends.push(sealed.lastIndex))
    wal.on('pause', () => wal.consumer('sink').checkpoint(wal.committedIndex))
    const values = Array.from({ length: 400 }, (_, n) => ({ id: `${n}`, isLast: n % 10 === 9, note: 'x'.repeat(1000) }))
    const time = base.uniqueBy && { timeOf: ({ id }: Row) => 1 + Number(id) }
    await Promise.all([pipeline(chunks(values), wal.writable(options(time))), once(wal, 'pause')])
    expect(ends).toEqual(Array.from({ length: 40 }, (_, n) => 10 + 10 * n))
  })
})

describe('rotateAfter', () => {
  it("gets the metadata with input: 'entry'", async () => {
    const wal = await open()
    const entries = rows('abc').map(data => ({ data, key: data.id }))
    await pipeline(entries, wal.writable({ input: 'entry', rotateAfter: ({ key }) => key === 'b' }))
    expect(await layout(wal)).toBe('ab|c')
  })

  it('adds its cuts to those of rotateBy, without an empty segment', async () => {
    const wal = await open()
    await pipeline(rows('aAabBc'), wal.writable({ rotateAfter, rotateBy: ({ id }) => id.toLowerCase() }))
    expect(await layout(wal)).toBe('aA|a|bB|c')
  })

  it("does not disturb another stream's rotateBy", async () => {
    const wal = await open()
    const [marked, grouped] = [wal.writable({ rotateAfter }), wal.writable({ rotateBy: () => 1 })]
    for (const row of rows('abC')) {
      grouped.write({ id: 'x' })
      marked.write(row)
    }
    await Promise.all([finished(marked.end()), finished(grouped.end())])
    expect(await layout(wal)).toBe('xaxbxC|')
  })

  it('ends a segment at the correction of a marker', async () => {
    const wal = await open()
    const values = [...rows('Ab'), { id: 'A', isLast: true, note: '2' }]
    await pipeline(values, wal.writable({ rotateAfter, uniqueBy, newestBy: ({ note }) => note }))
    expect(await layout(wal)).toBe('A|bA|')
  })

  it('ends no segment at a marker that the log rejects', async () => {
    const wal = await open()
    const entries = [{ data: { id: 'a' } }, { data: { id: 'B' }, key: 'k', expectedVersion: 1 }]
    const stream = wal.writable({ input: 'entry', rotateAfter: ({ key }) => key === 'k' })
    await walError(pipeline(entries, stream), 'WAL_WRONG_EXPECTED_VERSION')
    await wal.sync()
    expect(await layout(wal)).toBe('a')
  })

  it('seals the segment if close() directly follows the marker', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await open(fs)
    const stream = wal.writable({ rotateAfter })
    for (const row of rows('aB')) stream.write(row)
    await wal.close()
    expect(await layout(await open(fs))).toBe('aB|')
  })

  it('adds nothing to the segment of a marker after a kill at any point', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await open(fs)
    const images: SimulatedFileSystem[] = []
    fs.onOperation = () => void images.push(fs.killImage({ seed: 0 }))
    await pipeline(rows('aB'), wal.writable({ rotateAfter }))
    fs.onOperation = undefined

    const layouts = new Set<string>()
    for (const image of images) {
      const recovered = await open(image)
      for (const id of 'xy') await pipeline([{ id }], recovered.writable({ rotateAfter }))
      layouts.add(await layout(recovered))
    }
    expect([...layouts]).toEqual(['xy', 'aB|xy'])
  })

  it('stores every record, and warns, if no segment can be created', async () => {
    const fs = new SimulatedFileSystem()
    const { logger, lines } = fakeLogger()
    const wal = await open(fs, { logger })
    await wal.append({ id: 'a' })
    fs.failNth(1, { error: 'ENOSPC', sticky: true, filter: ({ path }) => path.endsWith('next.tmp') })
    await pipeline(rows('Bc'), wal.writable({ rotateAfter }))
    fs.clearFaults()
    expect(await layout(wal)).toBe('aBc')
    expect(lines).toContainEqual(
      expect.objectContaining({ level: 'warn', message: expect.stringMatching(/^rotation/) }),
    )
  })

  it('warns at close() if the last marker has not ended its segment', async () => {
    const fs = new SimulatedFileSystem()
    const { logger, lines } = fakeLogger()
    const wal = await open(fs, { logger })
    await wal.append({ id: 'a' })
    fs.failNth(1, { error: 'ENOSPC', sticky: true, filter: ({ path }) => path.endsWith('next.tmp') })
    await pipeline(rows('B'), wal.writable({ rotateAfter }))
    await wal.close()
    fs.clearFaults()

    const reopened = await open(fs)
    await pipeline(rows('c'), reopened.writable({ rotateAfter }))
    expect(await layout(reopened)).toBe('aBc')
    expect(lines).toContainEqual(
      expect.objectContaining({ level: 'warn', message: expect.stringMatching(/^rotation/) }),
    )
  })

  it('is exact once a full disk has space again', async () => {
    await using wal = await openMemoryWal({ encoding: json<Row>(), logger: fakeLogger().logger })
    await wal.append({ id: 'a' })
    wal.setDisk('full')
    const piping = pipeline(rows('bCdEf'), wal.writable({ rotateAfter }))
    await once(wal, 'pause')
    await turns()
    wal.setDisk('ok')
    await wal.resume()
    await piping
    expect(await layout(wal)).toBe('abC|dE|f')
  })

  it('is refused where a chunk is atomic', async () => {
    const wal = await open()
    expect(() => wal.writable({ input: 'batch', rotateAfter } as never)).toThrow("'rotateAfter' with input: 'batch'")
    expect(() => wal.atomicWritable({ idempotencyKey: 'a', rotateAfter } as never)).toThrow('rotateAfter')
  })

  it.runIf(CAN_SHARE)('is refused on a shared log', async () => {
    const wal = await sharedFixture().share()
    expect(() => wal.writable({ rotateAfter: () => true })).toThrow("'rotateAfter' on a shared log")
    expect(() => appendTo(wal, { rotateAfter: () => true })).toThrow("'rotateAfter' on a shared log")
  })
})
