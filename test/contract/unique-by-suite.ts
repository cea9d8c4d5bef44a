import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { json, type StreamInputOptions, type Wal } from '../../src/index.js'
import { type Fixture, type FixtureFactory, range, type SimulatedFixtureFactory } from '../helpers/log-fixture.js'
import { rejection, turns, walError } from '../helpers/waiting.js'

type Row = { id: number; cents: number }

const uniqueBy = ({ id }: Row) => id
/** A row's id is also its time. */
const timed = { timeOf: uniqueBy }
const row = (id: number): Row => ({ id, cents: id })
const rows = (...ids: number[]) => ids.map(row)
const open = (fixture: Fixture) => fixture.openAs(json<Row>())

async function idsIn(wal: Wal<Row>): Promise<number[]> {
  return (await wal.replay({ from: wal.firstIndex }).toArray()).map(({ data }) => data.id)
}

export function uniqueBySuite(createFixture: FixtureFactory): void {
  describe.each([
    ['writable', 'data'],
    ['writable', 'lines'],
    ['transform', 'data'],
  ] as const)('%s() with uniqueBy and input: %s', (call, input) => {
    async function store(wal: Wal<Row>, source: object[], extra: object = {}) {
      const options = { input, uniqueBy, ...extra } as StreamInputOptions<Row> & { input: 'data' }
      const stream = call === 'writable' ? wal.writable(options) : wal.transform(options).resume()
      await pipeline(input === 'lines' ? source.map(one => `${JSON.stringify(one)}\n`) : source, stream)
      return stream
    }

    /** Resolves with the key and the code of each refused record. */
    async function refusals(wal: Wal<Row>, source: object[], extra: object = {}) {
      const refused: string[] = []
      const onInvalid = ({ key, code }: { key?: string; code: string }) => refused.push(`${key} ${code}`)
      await store(wal, source, { onInvalid, ...extra })
      return refused
    }

    test('stores overlapping inputs once, under their ids, also after a restart', async () => {
      const fixture = createFixture()
      let wal = await open(fixture)
      expect(await store(wal, rows(3, 4, 3, 5))).toMatchObject({ committedEntries: 3, skippedChunks: 1 })
      await wal.close()

      wal = await open(fixture)
      expect(await store(wal, rows(1, 2, 3, 4))).toMatchObject({ committedEntries: 2, skippedChunks: 2 })
      expect((await wal.replay().toArray()).map(({ key }) => key)).toEqual(['3', '4', '5', '1', '2'])
    })

    test('stores each record once if concurrent streams have it', async () => {
      const wal = await open(createFixture())
      const ids = range(1, 200)
      const streams = await Promise.all([ids, ids.toReversed(), ids].map(order => store(wal, rows(...order))))
      expect(streams.map(stream => stream.committedEntries + stream.skippedChunks)).toEqual([200, 200, 200])
      expect((await idsIn(wal)).sort((a, b) => a - b)).toEqual(ids)
    })

    test('takes the same properties in another order for a repeat', async () => {
      const wal = await open(createFixture())
      expect(await store(wal, [row(1), { cents: 1, id: 1 }])).toMatchObject({ committedEntries: 1, skippedChunks: 1 })
    })

    test('refuses other data for a queued or a committed id', async () => {
      const wal = await open(createFixture())
      const corrected = { id: 1, cents: 9 }
      expect(await refusals(wal, [row(1), corrected, row(2)])).toEqual(['1 WAL_MISMATCH'])

      const error = await walError(store(wal, [row(2), corrected, row(3)]), 'WAL_MISMATCH')
      expect(error).toMatchObject({ key: '1', index: 1, [input === 'lines' ? 'line' : 'chunk']: 2 })
      expect(await idsIn(wal)).toEqual([1, 2])
    })

    test('fails at a missing id, also with onInvalid', async () => {
      const wal = await open(createFixture())
      await expect(refusals(wal, [row(1), { cents: 2 }, row(3)])).rejects.toThrow('2: uniqueBy() must return')
      await wal.sync()
      expect(await idsIn(wal)).toEqual([1])
    })

    test('calls each function once for each record, although it has to read the first copies', async () => {
      const wal = await open(createFixture())
      await store(wal, rows(1, 2))
      const calls: number[] = []
      const note = ({ id }: Row) => calls.push(id) && id
      await store(wal, rows(2, 1, 3), { uniqueBy: note, timeOf: note, rotateBy: note })
      expect(calls).toEqual([2, 2, 2, 1, 1, 1, 3, 3, 3])
    })

    test('finds the first copy among many later entries of its key', async () => {
      const wal = await open(createFixture())
      await store(wal, rows(1))
      await wal.appendBatch(rows(...range(2, 20)), { key: '1' })
      expect(await store(wal, rows(1))).toMatchObject({ skippedChunks: 1 })
    })

    test('does not store a record again after deleteKey()', async () => {
      const wal = await open(createFixture())
      await store(wal, rows(1))
      await wal.deleteKey('1', row(0))
      await refusals(wal, rows(1))
      expect(wal.lastIndex).toBe(2)
    })

    test('refuses a log whose entries have no ids', async () => {
      const wal = await open(createFixture())
      await wal.append(row(1))
      await expect(refusals(wal, rows(1))).rejects.toThrow('have no ids')
    })

    test('refuses exactly the unknown records that are no newer than a deleted one', async () => {
      const wal = await open(createFixture())
      await store(wal, rows(20, 10, 50, 5), timed)
      await wal.truncateBefore(3)
      expect(await refusals(wal, rows(5, 10, 15, 20, 21, 50), timed)).toEqual(
        ['10', '15', '20'].map(key => `${key} WAL_TRUNCATED`),
      )
      expect(await idsIn(wal)).toEqual([50, 5, 21])
      expect(await wal.producers()).toEqual([])
    })

    test('accepts old records after a restart if they are newer than the deleted ones', async () => {
      const fixture = createFixture()
      let wal = await open(fixture)
      await store(wal, rows(10, 20, 30, 90), timed)
      await wal.truncateBefore(3)
      await wal.close()

      wal = await open(fixture)
      expect(await refusals(wal, rows(20, 40), timed)).toEqual(['20 WAL_TRUNCATED'])
      expect(await idsIn(wal)).toEqual([30, 90, 40])
    })

    test.each([3, 4])('refuses a deleted record whose time is ahead of the clock, from entry %i', async firstIndex => {
      const fixture = createFixture()
      let wal = await open(fixture)
      await store(wal, rows(0), timed)
      const ahead = rows((await wal.get(1)).timestamp + 3_600_000)
      await store(wal, [...ahead, row(1)], timed)
      await wal.truncateBefore(firstIndex)
      await walError(store(wal, ahead, timed), 'WAL_TRUNCATED')
      await wal.close()

      wal = await open(fixture)
      await walError(store(wal, ahead, timed), 'WAL_TRUNCATED')
    })

    test('goes on if only entries without a key are left', async () => {
      const wal = await open(createFixture())
      await store(wal, rows(1), timed)
      await wal.append(row(0))
      await wal.truncateBefore(2)
      expect(await store(wal, rows(2), timed)).toMatchObject({ committedEntries: 1 })
    })
  })
}

export function uniqueByFaultSuite(createFixture: SimulatedFixtureFactory): void {
  describe.each(['writable', 'transform'] as const)('%s() with a repeat of an entry that is queued', call => {
    async function startRace(disk: 'held' | 'full' | 'broken') {
      const fixture = createFixture()
      const wal = await open(fixture)
      await pipeline(rows(1), wal.writable({ uniqueBy }))
      fixture.setDisk(disk)
      finished(wal.writable({ uniqueBy }).end(row(2))).catch(() => undefined)

      const stream = call === 'writable' ? wal.writable({ uniqueBy }) : wal.transform({ uniqueBy }).resume()
      const committedAtEnd = finished(stream.end(row(2))).then(() => wal.committedIndex)
      committedAtEnd.catch(() => undefined)
      await turns(20)
      return { fixture, wal, committedAtEnd }
    }

    test('finishes only once that entry is committed', async () => {
      const { fixture, committedAtEnd } = await startRace('held')
      fixture.setDisk('ok')
      expect(await committedAtEnd).toBe(2)
    })

    test('fails if that entry fails', async () => {
      const { committedAtEnd } = await startRace('broken')
      await walError(committedAtEnd, 'WAL_FAILED')
    })

    test('fails if close() discards that entry for lack of space', async () => {
      const { wal, committedAtEnd } = await startRace('full')
      await Promise.allSettled([wal.close()])
      await rejection(committedAtEnd)
    })
  })

  test('uniqueBy needs timeOf once entries are deleted, and then goes on with a live source in an emptied log', async () => {
    const fixture = createFixture()
    const wal = await open(fixture)
    const store = (id: number) => pipeline(rows(id), wal.writable({ uniqueBy, ...timed }))
    await pipeline(rows(1), wal.writable({ uniqueBy }))
    fixture.clock.advance(10)
    await wal.truncateBefore(2)
    expect(() => wal.writable({ uniqueBy })).toThrow("also needs 'timeOf'")
    await walError(store(1), 'WAL_TRUNCATED')

    fixture.clock.advance(10)
    await store(fixture.clock.now() - 5)
    expect(wal.lastIndex).toBe(2)
  })

  test('writable() calls back for a repeat only once its first copy is committed', async () => {
    const fixture = createFixture()
    const wal = await open(fixture)
    await pipeline(rows(1), wal.writable({ uniqueBy }))
    fixture.setDisk('held')
    const first = wal.append(row(2), { key: '2' })
    const stream = wal.writable({ uniqueBy })
    const committedAtCallback = new Promise(resolve => stream.write(row(2), () => resolve(wal.committedIndex)))
    await turns(20)

    fixture.setDisk('ok')
    expect(await committedAtCallback).toBe(await first)
    await finished(stream.end())
  })
}
