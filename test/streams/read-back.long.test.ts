import { Readable } from 'node:stream'
import { from, lastValueFrom, Subject, toArray } from 'rxjs'
import { describe, expect, test } from 'vitest'
import type { LogBackend } from '../../src/common/backend/log.js'
import { internalsOf } from '../../src/common/internals.js'
import { type Entry, text, type Wal } from '../../src/index.js'
import { appendTo } from '../../src/rxjs.js'
import { delayReads } from '../helpers/delay-reads.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { turns, until } from '../helpers/waiting.js'

const track = closeAfterEach()
const values = Array.from({ length: 1000 }, (_, n) => String(n).padEnd(1000))
const dataOf = (entries: Entry<string>[]) => entries.map(({ data }) => data)

const writers = {
  'transform()': (wal: Wal<string>, options: { key?: string } = {}) => {
    const stream = wal.transform(options)
    return {
      write: (data: string) => stream.write(data),
      end: () => stream.end(),
      emitted: stream.toArray().then(dataOf),
    }
  },
  'appendTo()': (wal: Wal<string>, options: { key?: string } = {}) => {
    const source = new Subject<string>()
    const emitted = lastValueFrom(source.pipe(appendTo(wal, options), toArray())).then(dataOf)
    return { write: (data: string) => source.next(data), end: () => source.complete(), emitted }
  },
}

describe.each(Object.entries(writers))('%s', (call, start) => {
  test('holds its entries until it has read them, without a warning', async () => {
    const wal = track(await openLog(undefined, { retention: { maxSegments: 1, holdForConsumers: false } }))
    const warnings: unknown[] = []
    wal.on('held', held => warnings.push(held))
    const resumeReads = delayReads(wal)
    const { write, end, emitted } = start(wal)
    write('a')
    await wal.rotate()
    await turns(100)
    expect([wal.firstIndex, warnings]).toEqual([1, []])

    resumeReads()
    await turns()
    await wal.append('other')
    await wal.rotate()
    await until(() => wal.firstIndex === 3)
    write('b')
    end()
    expect(await emitted).toEqual(['a', 'b'])
  })

  test('skips an entry of another writer that cannot be decoded', async () => {
    const decode = (stored: Buffer) => JSON.parse(stored.toString()) as string
    const wal = track(await openLog(undefined, { encoding: { name: 'strict', encode: text().encode, decode } }))
    const { write, end, emitted } = start(wal)
    write('"a"')
    void wal.append('not JSON')
    write('"b"')
    end()
    expect(await emitted).toEqual(['a', 'b'])
  })

  test('leaves out an entry that was erased before it was read', async () => {
    const wal = track(await openLog())
    const resumeReads = delayReads(wal)
    const { write, end, emitted } = start(wal, { key: 'person' })
    write('personal')
    await wal.deleteKey('person', 'deleted')
    await wal.append('other')
    write('new')
    expect(await wal.compact()).toMatchObject({ erasedEntries: 2 })
    resumeReads()
    end()
    expect(await emitted).toEqual(['new'])
  })

  test('ends if all of its entries were erased before they were read', async () => {
    const wal = track(await openLog())
    const resumeReads = delayReads(wal)
    const { write, end, emitted } = start(wal, { key: 'person' })
    write('first')
    await wal.waitForCommit(1)
    write('second')
    await wal.deleteKey('person', 'deleted')
    await wal.compact()
    resumeReads()
    end()
    expect(await emitted).toEqual([])
  })

  test('says that a deleted entry was stored, and releases its hold', async () => {
    const wal = track(await openLog())
    const resumeReads = delayReads(wal)
    const { write, emitted } = start(wal)
    write('a')
    write('b')
    await wal.waitForCommit(2)
    await wal.truncateBefore(2)
    resumeReads()
    await expect(emitted).rejects.toMatchObject({ code: 'WAL_TRUNCATED', lost: 'before', index: 1 })
    await expect(emitted).rejects.toThrow(`Entry 1 was stored, but retention or truncation deleted it before ${call}`)
    expect(await (internalsOf(wal)!.log as LogBackend<string>).retention.holds.confirmLowest()).toBeUndefined()
  })
})

test('transform() takes no more input while committed entries wait to be read back', async () => {
  const wal = track(await openLog())
  const resumeReads = delayReads(wal)
  const stream = wal.transform()
  const emitted = stream.toArray()
  for (const data of ['a', 'b', 'c', 'd']) {
    stream.write(data)
    await wal.sync()
  }
  expect(wal.lastIndex).toBe(2)
  resumeReads()
  stream.end()
  expect(dataOf(await emitted)).toEqual(['a', 'b', 'c', 'd'])
})

describe.each(['pause', 'drop-oldest'] as const)("with maxBytes and whenFull: '%s'", whenFull => {
  const options = { retention: { maxBytes: 256 << 10, whenFull } }

  test('a transform() whose output is not read neither fails nor blocks other writers', async () => {
    const wal = track(await openLog(undefined, options))
    const stream = Readable.from(values).pipe(wal.transform())
    await until(() => stream.readableLength > 0)
    for (let i = 0; i < 50; i++) await wal.append('x'.repeat(10_000))
    expect(dataOf(await stream.toArray())).toEqual(values)
  })

  test('a write that lacks space waits for a stream that is reading back', async () => {
    const wal = track(await openLog(undefined, { ...options, clock: new ManualClock() }))
    const pauses: unknown[] = []
    wal.on('pause', pause => pauses.push(pause))
    const resumeReads = delayReads(wal)
    const emitted = wal.transform().end('a').toArray()
    const appending = (async () => {
      for (let i = 0; i < 50; i++) await wal.append('x'.repeat(10_000))
    })()
    await turns(1000)
    expect([wal.firstIndex, pauses]).toEqual([1, []])
    expect(wal.committedIndex).toBeLessThan(51)

    resumeReads()
    await appending
    expect(dataOf(await emitted)).toEqual(['a'])
  })

  test('a write that lacks space stops waiting for a stream that is destroyed', async () => {
    const wal = track(await openLog(undefined, { ...options, clock: new ManualClock() }))
    delayReads(wal)
    const stream = wal.transform()
    stream.write('a')
    const appending = (async () => {
      for (let i = 0; i < 50; i++) await wal.append('x'.repeat(10_000))
    })()
    await turns(1000)
    stream.destroy()
    await appending
  })

  test('appendTo() emits a burst that is larger than the log', async () => {
    const wal = track(await openLog(undefined, options))
    expect(dataOf(await lastValueFrom(from(values).pipe(appendTo(wal), toArray())))).toEqual(values)
  })
})
