import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { aggregates, type Entry, json, lines, type Wal, type WalError } from '../../src/index.js'
import { CORRECTED, correcting, importRows, type Row, row, summing, totalOf } from '../helpers/corrections.js'
import { type FixtureFactory, range } from '../helpers/log-fixture.js'
import { walError } from '../helpers/waiting.js'

const total = async (wal: Wal<Row>) => totalOf(await wal.replay().toArray())

export function correctionsSuite(createFixture: FixtureFactory): void {
  const open = () => createFixture().openAs(json<Row>())

  async function openCorrected() {
    const wal = await open()
    await importRows(wal, CORRECTED)
    return wal
  }

  describe('a stream with newestBy', () => {
    test('stores a correction as the next version, and skips older rows after a restart', async () => {
      const fixture = createFixture()
      let wal = await fixture.openAs(json<Row>())
      await importRows(wal, CORRECTED)
      await wal.close()

      wal = await fixture.openAs(json<Row>())
      const rerun = await importRows(wal, [...CORRECTED.toReversed(), row('a', 0, 1)])
      expect(rerun).toMatchObject({ committedEntries: 0, skippedChunks: 5 })
      const last = await wal.get(4)
      expect(last).toMatchObject({ key: 'a', version: 3, replacesIndex: 3 })
      expect(last.replaces).toMatchObject({ index: 3, key: 'a', version: 2, data: row('a', 2, 200) })
      expect(last.headers).toBeUndefined()
      expect(JSON.stringify({ ...last })).not.toContain('"cents":200')
    })

    test('keeps the highest revisions of concurrent streams', async () => {
      const wal = await open()
      const rows = range(1, 120).map(n => row(`id-${n % 10}`, n, n))
      const scattered = rows.map((_, i) => rows[(i * 49) % rows.length]!)
      await Promise.all([rows, scattered, rows.toReversed()].map(order => importRows(wal, order)))
      expect(await total(wal)).toBe(range(111, 120).reduce((sum, n) => sum + n))
    })

    test.each([
      ['digits', '9', '10'],
      ['long digits', '9007199254740992', '9007199254740993'],
      ['times with offsets', '2026-01-01T12:00:00+05:00', '2026-01-01 08:00'],
      ['microseconds', '2026-01-01 08:00:00.1234+00', '2026-01-01T08:00:00.123401Z'],
      ['nanoseconds', '2026-01-01T08:00:00.123456788Z', '2026-01-01T08:00:00.123456789Z'],
      ['zero and a time', 0, '2026-01-01'],
      ['no value and zero', null, 0],
      ['an empty cell and a day', '', '1969-01-01'],
    ])('orders %s', async (_, older, newer) => {
      const wal = await open()
      await importRows(wal, [row('a', older, 1), row('a', newer, 20), row('b', newer, 300), row('b', older, 4000)])
      expect(await total(wal)).toBe(320)
    })

    test('refuses other data with an equal revision, and names the field without its values', async () => {
      const wal = await openCorrected()
      const error = await walError(importRows(wal, [row('a', 3, 777)]), 'WAL_MISMATCH')
      expect(error).toMatchObject({
        key: 'a',
        index: 4,
        message: expect.stringMatching(/data\.cents.*Neither is newer/),
      })
      expect(error.message).not.toMatch(/777|300/)
    })

    test('takes a record for invalid if it cannot order its revision, so that a later one still counts', async () => {
      const wal = await open()
      const codes: string[] = []
      const rows = [row('a', 'n/a', 1), row('a', 1, 20), row('a', '1/2/2026', 300), row('a', 2, 4000)]
      await importRows(wal, rows, { onInvalid: ({ code }: WalError) => void codes.push(code) })
      expect([codes, await total(wal)]).toEqual([['WAL_INVALID_ENTRY', 'WAL_INVALID_ENTRY'], 4000])
    })

    test.each([
      ['2026-03-01', 1_772_500_000],
      ['20260301120000', '2026-03-02'],
    ])('does not take %s for newer than the later %s', async (first, second) => {
      const importing = importRows(await open(), [row('a', first, 1), row('a', second, 2)], { onInvalid() {} })
      await expect(importing).rejects.toThrow('a time for one record')
    })

    test('skips an older record again after an event was appended to the key', async () => {
      const wal = await open()
      const rows = [row('a', 2, 200), row('a', 1, 100)]
      await importRows(wal, rows)
      await wal.append({ id: 'a', cents: 5 }, { key: 'a' })
      expect(await importRows(wal, rows)).toMatchObject({ skippedChunks: 2 })
    })

    test('never replaces an event that was appended to the key', async () => {
      const wal = await open()
      await importRows(wal, [row('a', 1, 100)])
      await wal.append({ id: 'a', cents: 5 }, { key: 'a' })
      expect(await importRows(wal, [row('a', 1, 100)])).toMatchObject({ skippedChunks: 1 })
      await walError(importRows(wal, [row('a', 2, 200)]), 'WAL_MISMATCH')
      expect(await total(wal)).toBe(105)
    })

    test('does not bring a deleted key back', async () => {
      const wal = await openCorrected()
      await wal.deleteKey('a', row('a', 0, 0))
      const error = await walError(importRows(wal, [row('a', 4, 400)]), 'WAL_MISMATCH')
      expect(error.message).toContain('Entry 5 has deleted the id')
    })

    test('stores a correction again after truncateAfter() has removed it', async () => {
      const wal = await openCorrected()
      await wal.truncateAfter(2)
      await importRows(wal, CORRECTED.toReversed())
      expect(await wal.get(3)).toMatchObject({ version: 2, replacesIndex: 1 })
      expect(await total(wal)).toBe(307)
    })

    test('is refused at the call once the log has deleted entries, or has stored times', async () => {
      const trimmed = await openCorrected()
      await trimmed.truncateBefore(2)
      const timed = await open()
      await pipeline([row('a', 1, 1)], timed.writable({ uniqueBy: correcting.uniqueBy, timeOf: () => 1 }))
      for (const wal of [trimmed, timed])
        expect(() => wal.writable(correcting)).toThrow("'newestBy' needs a log that keeps its entries")
    })

    test('passes a correction to onInvalid if it is too large with the record that it replaces', async () => {
      const wal = await createFixture().openAs(json<Row>(), { maxEntryBytes: 4096 })
      const large = (revision: number) => ({ ...row('a', revision, revision), text: 'x'.repeat(2000) })
      const refused: string[] = []
      await importRows(wal, [large(1), large(2), row('b', 1, 7)], {
        onInvalid: (error: Error) => refused.push(error.message),
      })
      expect(refused).toEqual([expect.stringContaining('because it also contains entry 1')])
      expect(await total(wal)).toBe(8)
    })
  })

  describe('the entry that a correction replaces', () => {
    test('reaches every kind of reader', async () => {
      const wal = await open()
      const tailed = Readable.from(wal.tail({ from: 1 }))
        .take(4)
        .toArray()
      const emitted: Entry<Row>[] = []
      await pipeline(CORRECTED, wal.transform(correcting), async entries => {
        for await (const entry of entries) emitted.push(entry)
      })
      const consumed: Entry<Row>[] = []
      const stop = new AbortController()
      await wal.consumer('sum').run(entries => void (consumed.push(...entries) === 4 && stop.abort()), stop)

      const reversed = await wal.replay({ reverse: true }).toArray()
      const reads = [await tailed, emitted, consumed, reversed, await wal.getRange(1, 4)]
      expect(reads.map(totalOf)).toEqual([307, 307, 307, 307, 307])
      expect(totalOf(await wal.replay({ key: 'a' }).toArray())).toBe(300)
    })

    test('passes the upcast with its own headers', async () => {
      const upcast = (data: unknown, { headers }: { headers?: Record<string, string> }): Row =>
        headers?.['unit'] === 'euro' ? { ...(data as Row), cents: (data as Row).cents * 100 } : (data as Row)
      const wal = await createFixture().openAs(json({ upcast }))
      const entries = [{ data: row('a', 1, 3), headers: { unit: 'euro' } }, { data: row('a', 2, 5) }]
      await pipeline(entries, wal.writable({ ...correcting, input: 'entry', uniqueBy: ({ data }) => data.id }))
      expect((await wal.get(2)).replaces).toMatchObject({ data: { cents: 300 }, headers: { unit: 'euro' } })
    })

    test('does not count in aggregates()', async () => {
      const wal = await open()
      const { initial, evolve } = summing
      const cached = aggregates(wal, { initial, evolve })
      await importRows(wal, CORRECTED.slice(0, 2))
      expect(await cached.load('a')).toMatchObject({ state: 100 })
      await importRows(wal, CORRECTED)
      for (const sums of [cached, aggregates(wal, { initial, evolve })])
        expect(await sums.load('a')).toMatchObject({ state: 300, version: 3 })
    })
  })

  describe.each<[string, (wal: Wal<Row>) => Readable[]]>([
    ['as it is', wal => [Readable.from(wal.replay())]],
    ['after a spread', wal => [Readable.from(wal.replay()).map(entry => ({ ...entry }))]],
    ['as NDJSON', wal => [wal.readable({ as: 'ndjson', live: false }), lines({ as: 'json' })]],
  ])('a correction that is piped into another log %s', (_, stagesOf) => {
    async function pipeInto(target: Wal<Row>, source: Wal<Row>, options: object) {
      await pipeline([...stagesOf(source), target.writable({ input: 'entry', ...options })])
    }

    test('is refused without newestBy, also with onInvalid', async () => {
      await using target = await openMemoryWal({ encoding: json<Row>() })
      const error = await walError(pipeInto(target, await openCorrected(), { onInvalid() {} }), 'WAL_INVALID_OPTION')
      expect(error.message).toMatch(/Record 3.*replacesIndex.*newestBy/)
      expect(await total(target)).toBe(107)
    })

    test('replaces the record of that log with newestBy', async () => {
      const source = await openCorrected()
      await using target = await openMemoryWal({ encoding: json<Row>() })
      await importRows(target, [row('c', 1, 1000)])
      const options = { ...correcting, uniqueBy: ({ key }: Entry<Row>) => key }
      await pipeInto(target, source, options)
      await pipeInto(target, source, options)
      expect(await total(target)).toBe(1307)
      expect(await target.get(target.lastIndex)).toMatchObject({ index: 5, replacesIndex: 4 })
    })
  })
}
