import { runInNewContext } from 'node:vm'
import { describe, expect, test } from 'vitest'
import { bytes, json } from '../../src/codec/encodings/encoding.js'
import type { Entry } from '../../src/common/types/entries.js'
import type { Wal } from '../../src/common/types/log.js'
import { collectEntries, type FixtureFactory, range } from '../helpers/log-fixture.js'
import { rejection, walError } from '../helpers/waiting.js'

const headersOf = (entries: readonly Entry<unknown>[]) => entries.map(({ headers }) => headers)

/** Names that are special in JavaScript, and characters that need escaping or several UTF-8 bytes. */
const SPECIAL_HEADERS = JSON.parse(
  '{"__proto__":"p","toJSON":"t","":"","2":"two","1":"one","ä\\u2028":"€ 😀","\\"\\\\":"\\n\\u0000}{,\\"commit\\":"}',
)

export function headersSuite(createFixture: FixtureFactory): void {
  describe('headers', () => {
    test('round-trip through every write and read method', async () => {
      const wal = await createFixture().open()
      await wal.append('a', { headers: { call: 'append' }, term: 3 })
      wal.submit('b', { headers: { call: 'submit' } })
      await wal.appendBatch(['c', 'd'], { headers: { call: 'appendBatch' } })
      await wal.appendEntries([{ data: 'e', headers: { call: 'appendEntries' } }, { data: 'f' }])
      const transaction = wal.transaction()
      transaction.append('g', { headers: { call: 'transaction' } })
      transaction.append('h')
      await transaction.commit()
      const methods = [
        'append',
        'submit',
        'appendBatch',
        'appendBatch',
        'appendEntries',
        undefined,
        'transaction',
        undefined,
      ]
      const expected = methods.map(call => call && { call })
      const entries = await collectEntries(wal.replay())
      expect(headersOf(entries)).toEqual(expected)
      expect(entries.map(({ data }) => data).join('')).toBe('abcdefgh')
      expect([entries[0]?.term, entries[6]?.transactionId]).toEqual([3, transaction.id])
      expect(entries.map(entry => 'headers' in entry)).toEqual(expected.map(headers => headers !== undefined))
      expect(await wal.getRange(1, 8)).toEqual(entries)
      expect(await wal.getMany(range(1, 8))).toEqual(entries)
      expect(await Promise.all(range(1, 8).map(index => wal.get(index)))).toEqual(entries)
      expect(range(1, 8).map(index => wal.getSync(index))).toEqual(entries)
      expect(await collectEntries(wal.replay({ copy: true }))).toEqual(entries)
      expect(await collectEntries(wal.readable({ live: false }))).toEqual(entries)
    })

    test('survive reopening, including large values and special characters', async () => {
      const fixture = createFixture()
      const wal = await fixture.openAs(bytes())
      const large = { large: 'x'.repeat(70_000) }
      await wal.append('odd', { headers: SPECIAL_HEADERS })
      await wal.append('', { headers: large })
      await wal.append(Buffer.from([0, 255, 10]), { headers: { a: '', b: '0' } })
      await wal.close()
      const reopened = await fixture.openAs(bytes())
      const entries = await collectEntries(reopened.replay())
      expect(headersOf(entries)).toEqual([SPECIAL_HEADERS, large, { a: '', b: '0' }])
      expect(Object.getPrototypeOf(entries[0]?.headers)).toBe(Object.prototype)
      expect(Object.hasOwn(entries[0]?.headers ?? {}, '__proto__')).toBe(true)
      expect(entries.map(({ data }) => data.toString('latin1'))).toEqual(['odd', '', '\0ÿ\n'])
    })

    test('are not included in the decoded data', async () => {
      const wal = await createFixture().openAs(bytes())
      await wal.append('some data', { headers: { of: 'it' } })
      const [copied] = await collectEntries(wal.replay({ copy: true }))
      for (const { data } of [wal.getSync(1), await wal.get(1), copied!]) {
        expect(data.toString()).toBe('some data')
      }
      const values = await createFixture().openAs(json<{ n: number }>())
      await values.append({ n: 1 }, { headers: { of: 'it' } })
      expect(values.getSync(1)).toMatchObject({ data: { n: 1 }, headers: { of: 'it' } })
    })

    test('are copied on append and for each reader', async () => {
      const wal = await createFixture().open()
      const headers = { is: 'first' }
      const appended = [wal.append('a', { headers }), wal.appendBatch(['b', 'c'], { headers })]
      const transaction = wal.transaction()
      transaction.append('d', { headers })
      headers.is = 'changed'
      await transaction.commit()
      await Promise.all(appended)
      for (const entry of await collectEntries(wal.replay())) {
        expect(entry.headers).toEqual({ is: 'first' })
        entry.headers!['is'] = 'the reader’s'
      }
      expect(headersOf(await collectEntries(wal.replay()))).toEqual(range(1, 4).map(() => ({ is: 'first' })))
    })

    test('reach concurrent tails and their filters', async () => {
      const wal = await createFixture().open()
      const tails = [wal.tail(), wal.tail(), wal.tail({ filter: ({ headers }) => headers?.['n'] !== '2' })]
      const first = tails.map(tail => tail.next())
      await wal.appendEntries(range(1, 3).map(n => ({ data: `${n}`, headers: { n: `${n}` } })))
      const read = await Promise.all(tails.map(async (tail, i) => [(await first[i]!).value, (await tail.next()).value]))
      const numbers = read.map(entries => entries.map(entry => entry?.headers?.['n']))
      expect(numbers).toEqual([
        ['1', '2'],
        ['1', '2'],
        ['1', '3'],
      ])
      await Promise.all(tails.map(tail => tail.return?.()))
    })

    test('pass through streams, consumers and dead letters', async () => {
      const wal = await createFixture().open()
      const written = wal.writable({ input: 'entry' })
      written.end({ data: 'a', headers: { n: '1' } })
      await new Promise(resolve => written.once('finish', resolve))
      const through = wal.transform({ input: 'entry' })
      through.end({ data: 'b', headers: { n: '2' } })
      expect(headersOf((await through.toArray()) as Entry<string>[])).toEqual([{ n: '2' }])
      const lines = (await wal.readable({ live: false, as: 'ndjson' }).toArray()).join('').trim().split('\n')
      expect(lines.map(line => JSON.parse(line).headers)).toEqual([{ n: '1' }, { n: '2' }])
      const dead = await createFixture().open()
      const consumer = wal.consumer('view')
      const handled: unknown[] = []
      const stop = new AbortController()
      const handle = (entries: readonly Entry<string>[]) => {
        for (const { headers } of entries) handled.push(headers)
        throw new Error('refused')
      }
      const retry = { attempts: 1, whenExhausted: 'dead-letter' } as const
      const ran = consumer.run(handle, { chunkMaxEntries: 1, retry, deadLetter: dead, signal: stop.signal })
      const letters = dead.tail({ to: 2 })
      expect(headersOf(await collectEntries(letters))).toMatchObject([{ n: '1' }, { n: '2' }])
      stop.abort()
      await ran
      expect(handled).toEqual([{ n: '1' }, { n: '2' }])
    })

    test('are omitted if empty', async () => {
      const wal = await createFixture().open()
      await wal.append('a', { headers: {} })
      await wal.append('b', { headers: undefined } as never)
      await wal.appendBatch(['c', 'd'], { headers: {} })
      const transaction = wal.transaction()
      transaction.append('e', { headers: {} })
      await transaction.commit()
      expect((await collectEntries(wal.replay())).every(entry => !('headers' in entry))).toBe(true)
    })

    test('must be a plain object of well-formed strings', async () => {
      const wal = await createFixture().open()
      class Own {
        a = 'b'
      }
      const wrong = [null, 'a=b', 7, ['a'], new Map(), new Own(), { a: 1 }, { a: undefined }, { [Symbol('a')]: 'b' }]
      for (const headers of wrong as never[]) {
        for (const rejected of writeMethods(wal, headers))
          expect(await rejected()).toMatchObject({ code: 'ERR_INVALID_ARG_TYPE' })
      }
      for (const headers of [{ a: '\ud800' }, { '\udc00': 'a' }] as Record<string, string>[]) {
        for (const rejected of writeMethods(wal, headers))
          expect(await rejected()).toMatchObject({ code: 'WAL_INVALID_ENTRY' })
      }
      expect(wal.lastIndex).toBe(0)
      await wal.append('a', { headers: Object.assign(Object.create(null), { of: 'no prototype' }) })
      await wal.append('b', { headers: runInNewContext('({ of: "another realm" })') as Record<string, string> })
      expect(headersOf(await collectEntries(wal.replay()))).toEqual([{ of: 'no prototype' }, { of: 'another realm' }])
    })

    test('count toward maxEntryBytes and maxBatchBytes', async () => {
      const wal = await createFixture().openAs(bytes(), { maxEntryBytes: 100, maxBatchBytes: 150 })
      const headers = { name: 'x'.repeat(50) } // 61 bytes as JSON.
      const fits = Buffer.alloc(100 - 4 - 61, 'd')
      const over = Buffer.alloc(fits.length + 1, 'd')
      await wal.append(fits, { headers })
      for (const rejected of writeMethods<Buffer | string>(wal, headers, over)) {
        expect(await rejected()).toMatchObject({
          code: 'WAL_ENTRY_TOO_LARGE',
          message: expect.stringContaining('101 bytes'),
        })
      }
      await walError(wal.appendBatch([fits, fits], { headers }), 'WAL_BATCH_TOO_LARGE')
      const transaction = wal.transaction()
      transaction.append(fits, { headers })
      expect(() => transaction.append(fits, { headers })).toThrow(
        expect.objectContaining({ code: 'WAL_BATCH_TOO_LARGE' }),
      )
      expect(wal.lastIndex).toBe(1)
      expect(wal.getSync(1)).toMatchObject({ data: fits, headers })
    })
  })
}

/** Returns one function per write method, each of which resolves with the error that the method reported. */
function writeMethods<In>(
  wal: Wal<unknown, In>,
  headers: Record<string, string>,
  data = 'a' as In,
): (() => Promise<unknown>)[] {
  const thrown = async (call: () => unknown) => rejection((async () => call())())
  return [
    () => thrown(() => wal.append(data, { headers })),
    () => thrown(() => wal.submit(data, { headers })),
    () => thrown(() => wal.appendBatch([data], { headers })),
    () => thrown(() => wal.appendEntries([{ data, headers }])),
    () => thrown(() => wal.transaction().append(data, { headers })),
    () =>
      thrown(
        () =>
          new Promise((_, reject) => {
            const stream = wal.writable({ input: 'entry' })
            stream.once('error', reject)
            stream.write({ data, headers })
          }),
      ),
  ]
}
