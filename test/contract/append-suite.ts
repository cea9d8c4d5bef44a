import { describe, expect, test } from 'vitest'
import { bytes, json, text } from '../../src/codec/encodings/encoding.js'
import type { Encoding } from '../../src/common/types/entries.js'
import type { Wal } from '../../src/common/types/log.js'
import {
  appendEach,
  collectData,
  collectEntries,
  type FixtureFactory,
  fileLogTest,
  fill,
  range,
} from '../helpers/log-fixture.js'
import { rejection, turns, walError } from '../helpers/waiting.js'

export function appendSuite(createFixture: FixtureFactory): void {
  const fileTest = fileLogTest(createFixture)

  describe('append', () => {
    test('assigns consecutive indexes from 1 in call order', async () => {
      const wal = await createFixture().open()
      const data = Array.from({ length: 500 }, (_, i) => `${i}`)
      expect(await Promise.all(data.map(one => wal.append(one)))).toEqual(range(1, 500))
      expect(await collectData(wal.replay())).toEqual(data)
    })

    test('assigns the index and advances lastIndex synchronously', async () => {
      const wal = await createFixture().open()
      const calls = [wal.append('a'), wal.appendBatch(['b', 'c']), wal.append('d')]
      expect([wal.firstIndex, wal.lastIndex, wal.committedIndex]).toEqual([1, 4, 0])
      expect(await Promise.all(calls)).toEqual([1, { firstIndex: 2, lastIndex: 3, count: 2 }, 4])
    })

    test('copies the payload, so the caller can reuse its buffer immediately', async () => {
      const wal = await createFixture().openAs(bytes())
      const buffer = Buffer.from('first')
      const calls: Promise<unknown>[] = [wal.append(buffer)]
      buffer.write('again')
      calls.push(wal.appendBatch([buffer]))
      buffer.write('lost!')
      await Promise.all(calls)
      expect((await collectData(wal.replay())).map(String)).toEqual(['first', 'again'])
    })

    test('stores payloads from 0 bytes to several megabytes', async () => {
      const wal = await createFixture().openAs(bytes())
      const sizes = [0, 1, 7, 8, 9, 4095, 4096, 4097, 100_000, 3_000_000]
      for (const size of sizes) await wal.append(Buffer.alloc(size, size))
      const read = await collectData(wal.replay())
      expect(read.map(data => data.length)).toEqual(sizes)
      expect(read.every((data, i) => data.equals(Buffer.alloc(sizes[i] ?? 0, sizes[i])))).toBe(true)
    })

    test('accepts strings and Uint8Array views, and reads them back as Buffers', async () => {
      const wal = await createFixture().openAs(bytes())
      const inside = new Uint8Array([9, 1, 2, 3, 9]).subarray(1, 4)
      await wal.append('grün')
      await wal.append(inside)
      const [string, view] = await collectData(wal.replay())
      expect(string).toBeInstanceOf(Buffer)
      expect([string?.toString(), view]).toEqual(['grün', Buffer.from([1, 2, 3])])
    })
  })

  describe('term and timestamp', () => {
    test('term defaults to the previous term, initially 0, and may decrease', async () => {
      const wal = await createFixture().open()
      await wal.append('a')
      await wal.append('b', { term: 7 })
      await wal.append('c')
      await wal.append('d', { term: 3 })
      await wal.appendBatch(['e', 'f'], { term: 9 })
      await wal.appendEntries([{ data: 'g' }, { data: 'h', term: Number.MAX_SAFE_INTEGER }, { data: 'i' }])
      const terms = (await collectEntries(wal.replay())).map(entry => entry.term)
      const max = Number.MAX_SAFE_INTEGER
      expect(terms).toEqual([0, 7, 7, 3, 9, 9, 9, max, max])
    })

    test('the default term survives reopening', async () => {
      const fixture = createFixture()
      const before = await fixture.open()
      await before.append('a', { term: 5 })
      await before.close()
      const wal = await fixture.open()
      await wal.append('b')
      expect((await wal.get(2)).term).toBe(5)
    })

    test('timestamp accepts a fractional number, a Date or a Temporal.Instant', async () => {
      const wal = await createFixture().open()
      await wal.append('a', { timestamp: 1234.5678 })
      await wal.append('b', { timestamp: new Date(5000) })
      await wal.appendBatch(['c', 'd'], { timestamp: -1 })
      await wal.appendEntries([
        { data: 'e', timestamp: 0 },
        { data: 'f', timestamp: new Date(99) },
        { data: 'g', timestamp: { epochMilliseconds: 7 } }, // a Temporal.Instant
      ])
      const timestamps = (await collectEntries(wal.replay())).map(entry => entry.timestamp)
      expect(timestamps).toEqual([1234.5678, 5000, -1, -1, 0, 99, 7])
    })

    test('extreme timestamp values survive reopening', async () => {
      const timestamps = [-0, 5e-324, -1e21, 1e21, 1e-7, Number.MAX_VALUE, Number.MAX_SAFE_INTEGER]
      const fixture = createFixture()
      const before = await fixture.open()
      for (const timestamp of timestamps) await before.append('x', { timestamp })
      await before.close()
      const wal = await fixture.open()
      expect((await collectEntries(wal.replay())).map(entry => entry.timestamp)).toEqual(
        timestamps.map(stamp => stamp + 0),
      )
    })

    test.each([
      ['a negative term', { term: -1 }, 'WAL_INVALID_ENTRY'],
      ['a fractional term', { term: 0.5 }, 'WAL_INVALID_ENTRY'],
      ['a term beyond the safe integers', { term: 2 ** 53 }, 'WAL_INVALID_ENTRY'],
      ['a NaN timestamp', { timestamp: Number.NaN }, 'WAL_INVALID_ENTRY'],
      ['an infinite timestamp', { timestamp: Number.POSITIVE_INFINITY }, 'WAL_INVALID_ENTRY'],
      ['an invalid Date', { timestamp: new Date('never') }, 'WAL_INVALID_ENTRY'],
    ] as const)('rejects %s and appends nothing', async (_what, options, code) => {
      const wal = await createFixture().open()
      await wal.append('before')
      await walError(wal.append('no', options), code)
      await walError(wal.appendBatch(['no', 'no'], options), code)
      await walError(wal.appendEntries([{ data: 'no' }, { data: 'no', ...options }]), code)
      expect(() => wal.submit('no', options)).toThrow(expect.objectContaining({ code }))
      await wal.append('after')
      expect(await collectData(wal.replay())).toEqual(['before', 'after'])
    })
  })

  describe('a batch', () => {
    test('appendBatch and appendEntries resolve with the range', async () => {
      const wal = await createFixture().open()
      expect(await wal.appendBatch(['a', 'b', 'c'])).toEqual({ firstIndex: 1, lastIndex: 3, count: 3 })
      expect(await wal.appendEntries([{ data: 'd' }])).toEqual({ firstIndex: 4, lastIndex: 4, count: 1 })
      expect(await collectData(wal.replay())).toEqual(['a', 'b', 'c', 'd'])
    })

    test('resolves with count 0 if empty, and still checks expectedLastIndex', async () => {
      const wal = await createFixture().open()
      await wal.append('a')
      const nothing = { firstIndex: 2, lastIndex: 1, count: 0 }
      expect(await wal.appendBatch([])).toEqual(nothing)
      expect(await wal.appendEntries([], { expectedLastIndex: 1 })).toEqual(nothing)
      await walError(wal.appendBatch([], { expectedLastIndex: 0 }), 'WAL_WRONG_EXPECTED_INDEX')
      expect(wal.lastIndex).toBe(1)
    })

    test('is rejected entirely if any entry fails to encode', async () => {
      const wal = await createFixture().openAs<number, number>(failingAt(13))
      for (const batch of [
        [13, 1, 2],
        [1, 13, 2],
        [1, 2, 13],
      ]) {
        await walError(wal.appendBatch(batch), 'WAL_INVALID_ENTRY')
        expect(wal.lastIndex).toBe(0)
      }
      await wal.appendBatch([1, 2, 3])
      expect(await collectData(wal.replay())).toEqual([1, 2, 3])
    })

    test('is rejected entirely if it exceeds a size limit, without affecting other appends', async () => {
      const wal = await createFixture().open({ maxEntryBytes: 10, maxBatchBytes: 20 })
      const other = wal.append('other')
      await walError(wal.appendBatch(['a', 'x'.repeat(11)]), 'WAL_ENTRY_TOO_LARGE')
      await walError(wal.appendBatch(['x'.repeat(10), 'x'.repeat(10), 'x']), 'WAL_BATCH_TOO_LARGE')
      await walError(wal.append('x'.repeat(11)), 'WAL_ENTRY_TOO_LARGE')
      expect(() => wal.submit('x'.repeat(11))).toThrow(expect.objectContaining({ code: 'WAL_ENTRY_TOO_LARGE' }))
      expect(await other).toBe(1)
      expect(await wal.append('x'.repeat(10))).toBe(2)
      expect((await wal.appendBatch(['x'.repeat(10), 'x'.repeat(10)])).lastIndex).toBe(4)
    })

    test('warns that the parts of an oversized batch cannot share a producer sequence', async () => {
      const wal = await createFixture().open({ maxBatchBytes: 200 })
      const [part, producer] = [['x'.repeat(120)], { id: 'p', sequence: 1 }]
      const error = await walError(wal.appendBatch([...part, ...part], { producer }), 'WAL_BATCH_TOO_LARGE')
      expect(error.message).toContain('cannot share a producer sequence')
      await wal.appendBatch(part, { producer })
      await walError(wal.appendBatch(part, { producer }), 'WAL_DUPLICATE')
    })

    test('is limited by maxBatchBytes even if that is below maxEntryBytes', async () => {
      const wal = await createFixture().open({ maxBatchBytes: 100 })
      await walError(wal.appendBatch(['x'.repeat(60), 'x'.repeat(41)]), 'WAL_BATCH_TOO_LARGE')
      await wal.appendBatch(['x'.repeat(60), 'x'.repeat(40)])
      expect(await wal.append('x'.repeat(101))).toBe(3)
    })

    test('may exceed the high-water mark and the segment size', async () => {
      const wal = await createFixture().open({ highWaterMark: 1000, segmentMaxBytes: 5000 })
      const data = Array.from({ length: 100 }, (_, i) => `${i}`.padEnd(500, 'x'))
      await wal.append('before')
      await wal.appendBatch(data)
      await wal.append('after')
      expect(await collectData(wal.replay())).toEqual(['before', ...data, 'after'])
    })
  })

  describe('expectedLastIndex', () => {
    test('is compared with lastIndex, including uncommitted entries', async () => {
      const wal = await createFixture().open()
      const calls = [
        wal.append('a', { expectedLastIndex: 0 }),
        wal.append('b', { expectedLastIndex: 1 }),
        wal.appendBatch(['c', 'd'], { expectedLastIndex: 2 }),
        wal.appendEntries([{ data: 'e' }], { expectedLastIndex: 4 }),
      ]
      expect(wal.submit('f', { expectedLastIndex: 5 })).toBe(6)
      await Promise.all(calls)
      await wal.waitForCommit(6)
      expect(await collectData(wal.replay())).toEqual(['a', 'b', 'c', 'd', 'e', 'f'])
    })

    test('rejects a mismatch with WAL_WRONG_EXPECTED_INDEX and appends nothing', async () => {
      const wal = await createFixture().open()
      await fill(wal, 3)
      for (const expectedLastIndex of [0, 2, 4, -1]) {
        const error = await walError(wal.append('no', { expectedLastIndex }), 'WAL_WRONG_EXPECTED_INDEX')
        expect(error).toMatchObject({ lastIndex: 3 })
        expect(error.message).toMatch(`${expectedLastIndex}`)
        await walError(wal.appendBatch(['no'], { expectedLastIndex }), 'WAL_WRONG_EXPECTED_INDEX')
        await walError(wal.appendEntries([{ data: 'no' }], { expectedLastIndex }), 'WAL_WRONG_EXPECTED_INDEX')
        expect(() => wal.submit('no', { expectedLastIndex })).toThrow(
          expect.objectContaining({ code: 'WAL_WRONG_EXPECTED_INDEX' }),
        )
      }
      expect(wal.lastIndex).toBe(3)
    })

    test('lets exactly one of many concurrent appends succeed', async () => {
      const wal = await createFixture().open()
      const race = range(1, 50).map(n => wal.append(`${n}`, { expectedLastIndex: 0 }))
      const won = (await Promise.allSettled(race)).filter(({ status }) => status === 'fulfilled')
      expect([won.length, wal.lastIndex]).toEqual([1, 1])
    })
  })

  describe('submit', () => {
    test('returns the index before the entry is committed', async () => {
      const wal = await createFixture().open()
      expect([wal.submit('a'), wal.submit('b'), wal.lastIndex, wal.committedIndex]).toEqual([1, 2, 2, 0])
      await wal.waitForCommit(2)
      expect(wal.committedIndex).toBe(2)
    })

    fileTest('waitForCommit() returns one promise for all entries of a commit', async () => {
      const wal = await createFixture().open()
      const indexes = range(1, 10).map(n => wal.submit(`${n}`))
      const waits = new Set(indexes.map(index => wal.waitForCommit(index)))
      expect(waits.size).toBe(1)
      await Promise.all(waits)
    })
  })

  describe('invalid arguments', () => {
    const wrong: [string, (wal: Wal<string>) => Promise<unknown>][] = [
      ['data of a wrong type', wal => wal.append(1 as never)],
      ['data of a wrong type in a batch', wal => wal.appendBatch(['a', {} as never])],
      ['data of a wrong type in entries', wal => wal.appendEntries([{ data: 'a' }, { data: null as never }])],
      ['a number as a batch', wal => wal.appendBatch(7 as never)],
      ['undefined as a batch', wal => wal.appendBatch(undefined as never)],
      ['a string for a batch', wal => wal.appendBatch('abc' as never)],
      ['undefined as entries', wal => wal.appendEntries(undefined as never)],
      ['an array of strings as entries', wal => wal.appendEntries(['a'] as never)],
      ['null for an entry', wal => wal.appendEntries([null] as never)],
      ['a string as options', wal => wal.append('a', 'options' as never)],
      ['null for options', wal => wal.append('a', null as never)],
      ['null for options of a batch', wal => wal.appendBatch(['a'], null as never)],
      ['null for options of entries', wal => wal.appendEntries([{ data: 'a' }], null as never)],
      ['a string as term', wal => wal.append('a', { term: '1' as never })],
      ['null after a valid entry', wal => wal.appendEntries([{ data: 'a' }, null as never])],
      ['undefined for an entry', wal => wal.appendEntries([undefined as never])],
      ['a string for an entry', wal => wal.appendEntries(['a' as never])],
      ['a sparse array of entries', wal => wal.appendEntries(new Array(1))],
      ['a bigint as term in entries', wal => wal.appendEntries([{ data: 'a', term: 1n as never }])],
      ['a timestamp that is neither number nor Date', wal => wal.append('a', { timestamp: '1' as never })],
      [
        'a timestamp with non-numeric epochMilliseconds',
        wal => wal.append('a', { timestamp: { epochMilliseconds: '1' } as never }),
      ],
      ['a timestamp of null', wal => wal.append('a', { timestamp: null as never })],
      ['a string as expectedLastIndex', wal => wal.append('a', { expectedLastIndex: '0' as never })],
      ['a plain object as signal', wal => wal.append('a', { signal: {} as never })],
    ]
    test.each(wrong)('rejects %s with a TypeError and appends nothing', async (_what, call) => {
      const wal = await createFixture().open()
      const error = await rejection(call(wal))
      expect(error).toBeInstanceOf(TypeError)
      expect(error).toMatchObject({ code: 'ERR_INVALID_ARG_TYPE' })
      expect(wal.lastIndex).toBe(0)
      await appendEach(wal, 'fine')
    })

    test('rejects a detached buffer without affecting other appends', async () => {
      const wal = await createFixture().openAs(bytes())
      const gone = new Uint8Array(5)
      structuredClone(gone, { transfer: [gone.buffer] })
      const before = wal.append('before')
      await walError(wal.append(gone), 'WAL_INVALID_ENTRY')
      await before
      await walError(wal.append(gone, { headers: { a: 'b' } }), 'WAL_INVALID_ENTRY')
      await walError(wal.appendBatch(['a', gone]), 'WAL_INVALID_ENTRY')
      expect(() => wal.submit(gone)).toThrow(expect.objectContaining({ code: 'WAL_INVALID_ENTRY' }))
      await turns()
      expect(await wal.appendBatch([new Uint8Array(0), 'after'])).toMatchObject({ firstIndex: 2 })
    })

    test('rejects an unknown option and names it', async () => {
      const wal = await createFixture().open()
      const rejected = [
        wal.append('a', { terms: 1 } as never),
        wal.appendBatch(['a'], { index: 1 } as never),
        wal.appendEntries([{ data: 'a' }], { term: 1 } as never),
        wal.waitForCommit(0, { timeout: 1 } as never),
      ]
      for (const [at, name] of ['terms', 'index', 'term', 'timeout'].entries())
        expect((await walError(rejected[at] as Promise<unknown>, 'WAL_INVALID_OPTION')).message).toMatch(`'${name}'`)
      expect(() => wal.submit('a', { sgnal: 1 } as never)).toThrow(/'sgnal'/)
      expect(wal.lastIndex).toBe(0)
    })
  })

  describe('custom encodings', () => {
    test.each([
      ['throws', () => failing(new Error('no way')), /no way/],
      ['returns nothing', () => undefined, /undefined/],
      ['returns a string', () => 'text', /string/],
      ['returns an ArrayBuffer', () => new ArrayBuffer(3), /ArrayBuffer/],
    ])('if encode() %s, only that append fails and no index is consumed', async (_how, encode, message) => {
      const failingEncoding: Encoding<string> = {
        ...text(),
        encode: data => (data === 'bad' ? (encode() as never) : Buffer.from(data)),
      }
      const wal = await createFixture().openAs(failingEncoding)
      const calls = [wal.append('a'), wal.append('bad'), wal.append('b')]
      expect((await walError(calls[1] as Promise<unknown>, 'WAL_INVALID_ENTRY')).message).toMatch(message)
      expect(await Promise.all([calls[0], calls[2]])).toEqual([1, 2])
      expect(() => wal.submit('bad')).toThrow(expect.objectContaining({ code: 'WAL_INVALID_ENTRY' }))
    })

    test('a rejected promise from encode() does not become an unhandled rejection', async () => {
      const later: Encoding<string> = { ...text(), encode: () => Promise.reject(new Error('later')) as never }
      const wal = await createFixture().openAs(later)
      await expect(wal.append('a')).rejects.toBeInstanceOf(TypeError)
      expect(wal.lastIndex).toBe(0)
      await turns()
    })

    test('encode() may reuse one buffer for all entries of a batch', async () => {
      const memory = Buffer.alloc(100)
      const reusingEncoding: Encoding<string> = { ...text(), encode: data => memory.subarray(0, memory.write(data)) }
      const wal = await createFixture().openAs(reusingEncoding)
      await wal.append('one')
      await wal.appendBatch(['two', 'three', 'four'])
      await wal.appendEntries([{ data: 'five' }, { data: 'six', headers: { of: 'six' } }, { data: 'seven' }])
      const transaction = wal.transaction()
      for (const data of ['eight', 'nine']) transaction.append(data)
      await transaction.commit()
      const all = ['one', 'two', 'three', 'four', 'five', 'six', 'seven', 'eight', 'nine']
      expect(await collectData(wal.replay())).toEqual(all)
    })

    test('an append made inside encode() is ordered before the outer one', async () => {
      let wal: Wal<string>
      const inner: Promise<number>[] = []
      const nested: Encoding<string> = {
        ...text(),
        encode(data) {
          if (data.startsWith('outer')) inner.push(wal.append(`inner of ${data}`))
          return Buffer.from(data)
        },
      }
      wal = await createFixture().openAs(nested)
      expect(await wal.append('outer')).toBe(2)
      expect(await wal.appendBatch(['outer a', 'outer b'])).toEqual({ firstIndex: 5, lastIndex: 6, count: 2 })
      expect(await Promise.all(inner)).toEqual([1, 3, 4])
      expect(await collectData(wal.replay())).toEqual([
        'inner of outer',
        'outer',
        'inner of outer a',
        'inner of outer b',
        'outer a',
        'outer b',
      ])
    })

    test('closing the log inside encode() rejects that append and keeps earlier entries', async () => {
      const fixture = createFixture()
      let wal: Wal<string>
      const closing: Encoding<string> = {
        ...text(),
        encode(data) {
          if (data === 'close') void wal.close()
          return Buffer.from(data)
        },
      }
      wal = await fixture.openAs(closing)
      await wal.append('kept')
      await walError(wal.append('close'), 'WAL_CLOSED')
      await wal.close()
      expect(await collectData((await fixture.open()).replay())).toEqual(['kept'])
    })

    test('json() round-trips JSON values and rejects others', async () => {
      const wal = await createFixture().openAs(json())
      const values = [null, 0, '', 'grün', [], {}, { a: [1, { b: null }] }, true, 1e300]
      await wal.appendBatch(values)
      expect(await collectData(wal.replay())).toEqual(values)
      const loop: Record<string, unknown> = {}
      loop['self'] = loop
      for (const bad of [undefined, () => 1, 1n, loop]) await walError(wal.append(bad), 'WAL_INVALID_ENTRY')
      expect(wal.lastIndex).toBe(values.length)
    })
  })
}

function failing(error: Error): never {
  throw error
}

/** An encoding for numbers that throws for one value. */
function failingAt(bad: number): Encoding<number> {
  return {
    name: 'numbers',
    encode: data => (data === bad ? failing(new Error(`not ${bad}`)) : Buffer.from(`${data}`)),
    decode: stored => Number(stored.toString()),
  }
}
