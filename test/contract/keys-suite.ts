import { firstValueFrom, toArray } from 'rxjs'
import { describe, expect, test } from 'vitest'
import type { Entry } from '../../src/common/types/entries.js'
import type { Wal } from '../../src/common/types/log.js'
import type { ReplayOptions } from '../../src/common/types/reading.js'
import { observe } from '../../src/rxjs.js'
import {
  collectChunks,
  collectData,
  type FixtureFactory,
  fill,
  range,
  type SimulatedFixtureFactory,
  spyTextEncoding,
} from '../helpers/log-fixture.js'
import { rejection, until, walError } from '../helpers/waiting.js'

const labels = (entries: readonly Entry<unknown>[]) => entries.map(({ key, version }) => `${key}@${version}`)

async function versions(wal: Wal<string>, options: ReplayOptions<string>): Promise<unknown[]> {
  return (await wal.replay(options).toArray()).map(({ version }) => version)
}

/** Appends one entry per letter, with that letter as its key and its index as its timestamp. */
async function appendKeys(wal: Wal<string>, letters: string): Promise<void> {
  const first = wal.lastIndex + 1
  await Promise.all([...letters].map((key, i) => wal.append(`${first + i}`, { key, timestamp: first + i })))
}

export function keysSuite(createFixture: FixtureFactory): void {
  describe('key versions', () => {
    test('count from 1 per key through every write method, and survive reopening', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await wal.append('1', { key: 'a', expectedVersion: 0, headers: { h: '1' } })
      wal.submit('2', { key: 'b' })
      await wal.appendBatch(['3', '4'], { key: 'a', expectedVersion: 1 })
      await wal.appendEntries([
        { data: '5', key: 'b', expectedVersion: 1 },
        { data: '6', key: 'b', expectedVersion: 2 },
      ])
      const transaction = wal.transaction()
      transaction.append('7', { key: 'a', expectedVersion: 3 })
      transaction.append('8')
      await transaction.commit()
      await wal.close()

      const reopened = await fixture.open()
      await reopened.append('9', { key: 'a', expectedVersion: 4 })
      expect(labels(await reopened.getRange(1, 7))).toEqual(['a@1', 'b@1', 'a@2', 'a@3', 'b@2', 'b@3', 'a@4'])
      expect(await reopened.get(1)).toMatchObject({ data: '1', headers: { h: '1' } })
      expect(await reopened.get(8)).not.toHaveProperty('version')
      expect(await Promise.all(['a', 'b', 'c'].map(key => reopened.version(key)))).toEqual([5, 3, 0])
    })

    test('admit exactly one of several concurrent writers, and the others can read the winner', async () => {
      const wal = await createFixture().open()
      const outcomes = range(1, 4).map(n =>
        wal.append(`${n}`, { key: 'a', expectedVersion: 0 }).catch(async error => {
          expect(error).toMatchObject({ code: 'WAL_WRONG_EXPECTED_VERSION', key: 'a', expected: 0, actual: 1 })
          return collectData(wal.replay({ key: 'a' }))
        }),
      )
      expect(await Promise.all(outcomes)).toEqual([1, ['1'], ['1'], ['1']])
    })

    test('are unchanged by a rejected batch', async () => {
      const wal = await createFixture().open({ maxEntryBytes: 1024 })
      const first = { data: 'x', key: 'a' }
      await walError(
        wal.appendEntries([first, { data: 'x', key: 'b', expectedVersion: 1 }]),
        'WAL_WRONG_EXPECTED_VERSION',
      )
      await walError(wal.appendEntries([first, { data: 'x'.repeat(1015), key: 'b' }]), 'WAL_ENTRY_TOO_LARGE')
      await walError(wal.appendEntries([first, { data: 'x', term: -1 }]), 'WAL_INVALID_ENTRY')
      await walError(wal.appendBatch([], { key: 'a', expectedVersion: 1 }), 'WAL_WRONG_EXPECTED_VERSION')
      expect(await wal.append('x'.repeat(1014), { key: 'a', expectedVersion: 0 })).toBe(1)
    })

    test('accept any key of up to 255 bytes', async () => {
      const wal = await createFixture().open()
      const keys = ['\0'.repeat(255), '€'.repeat(85), '__proto__', '","version":9,"data":"\\\n\u2028😀'].sort()
      await wal.appendEntries(keys.map(key => ({ data: 'x', key })))
      expect(await wal.keys().toArray()).toEqual(keys)
      for (const key of keys) expect(labels(await wal.replay({ key }).toArray())).toEqual([`${key}@1`])
    })

    test('reject invalid keys and conditions', async () => {
      const wal = await createFixture().open()
      for (const key of ['', 'x'.repeat(256), '€'.repeat(86), '\ud800']) {
        await walError(wal.append('x', { key }), 'WAL_INVALID_ENTRY')
        await walError(wal.version(key), 'WAL_INVALID_OPTION')
      }
      expect(await rejection(wal.appendEntries([{ data: 'x', key: 7 as never }]))).toBeInstanceOf(TypeError)
      const calls = [
        () => wal.append('x', { expectedVersion: 0 }),
        () => wal.append('x', { key: 'a', expectedVersion: -1 }),
        () => wal.appendEntries([{ data: 'x', key: 'a', expectedversion: 3 } as never]),
        () => wal.appendEntries([{ data: 'x', key: 'a', version: 3 } as never]),
        () => wal.submit('x', { key: 'a', expectedVersion: 0 } as never),
        () => wal.submit('x', { producer: { id: 'p', sequence: 1 } } as never),
        () => wal.replay({ fromVersion: 2 }),
      ]
      for (const call of calls) await walError(Promise.resolve().then<unknown>(call), 'WAL_INVALID_OPTION')
      expect(wal.lastIndex).toBe(0)
    })

    test("reject with errors that include the caller's stack frame", async () => {
      const wal = await createFixture().open({ maxEntryBytes: 1024 })
      for (const options of [
        { key: '' },
        { key: 'a' },
        { key: 'a', expectedVersion: 3 },
        { headers: { a: '\ud800' } },
      ]) {
        const saveOrder = () => wal.append('x'.repeat(1024), options)
        expect(await rejection(saveOrder())).toHaveProperty('stack', expect.stringContaining('saveOrder'))
      }
    })

    test('are reassigned when an entry that was read is appended again', async () => {
      const wal = await createFixture().open()
      await wal.append('x', { key: 'a', producer: { id: 'p', sequence: 1 } })
      await wal.appendEntries([await wal.get(1)])
      expect(await versions(wal, { key: 'a' })).toEqual([1, 2])
    })

    test('continue while one entry of the key is retained, and restart after that', async () => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'abab')
      await wal.truncateBefore(4)
      expect([await wal.version('a'), await wal.version('b'), await wal.keys().toArray()]).toEqual([0, 2, ['b']])
      await appendKeys(wal, 'ab')
      expect(labels(await wal.replay().toArray())).toEqual(['b@2', 'a@1', 'b@3'])
    })

    test('follow resets and truncations, even a truncateBefore() that was not awaited', async () => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'aaab')
      await wal.truncateAfter(2)
      await wal.append('x', { key: 'a', expectedVersion: 2 })
      expect([await collectData(wal.replay({ key: 'a' })), await wal.keys().toArray()]).toEqual([
        ['1', '2', 'x'],
        ['a'],
      ])
      await Promise.all([wal.truncateBefore(4), wal.append('y', { key: 'a', expectedVersion: 0 })])
      await wal.reset(5)
      await wal.append('z', { key: 'a', expectedVersion: 0 })
      expect(await collectData(wal.replay({ key: 'a' }))).toEqual(['z'])
    })

    test('keys() pages through more keys than it reads between two event loop iterations', async () => {
      const wal = await createFixture().open()
      const keys = Array.from({ length: 5000 }, (_, i) => `k${(i * 7919) % 5000}`)
      await wal.appendEntries([...keys, ...keys.slice(0, 50)].map(key => ({ data: '', key })))
      keys.sort()
      expect(await wal.keys().toArray()).toEqual(keys)
      let turns = 0
      let counter = setImmediate(function count() {
        turns++
        counter = setImmediate(count)
      })
      const page = await wal.keys({ after: keys[99]!, limit: 3 }).toArray()
      clearImmediate(counter)
      expect(page).toEqual(keys.slice(100, 103))
      expect(turns).toBeGreaterThanOrEqual(2)
    })

    test('a page of keys() has the keys that were added since the previous page', async () => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'abdf')
      expect(await wal.keys({ after: 'a', limit: 1 }).toArray()).toEqual(['b'])
      await appendKeys(wal, 'ce')
      expect(await wal.keys({ after: 'b', limit: 3 }).toArray()).toEqual(['c', 'd', 'e'])
    })

    test('keys() lists each matching key once, sorted', async () => {
      const wal = await createFixture().open()
      await wal.appendEntries(['order-2', 'user-1', 'order-1', 'order-2'].map(key => ({ data: 'x', key })))
      expect(await wal.keys({ keyPrefix: 'order-' }).toArray()).toEqual(['order-1', 'order-2'])
      expect(await wal.keys({ after: 'order-1', limit: 1 }).toArray()).toEqual(['order-2'])
    })

    test.each(['', undefined])('keys() refuses the keyPrefix %j, as reads do', async keyPrefix => {
      const wal = await createFixture().open()
      expect(() => wal.keys({ keyPrefix })).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
    })
  })

  describe('reading by key', () => {
    test('applies version, index and timestamp bounds in both directions', async () => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'ab'.repeat(100))
      const cases: [ReplayOptions<string>, number[]][] = [
        [{}, range(1, 100)],
        [{ fromVersion: 98 }, [98, 99, 100]],
        [{ fromVersion: 101 }, []],
        [{ from: 4, to: 9 }, [3, 4, 5]],
        [{ from: { timestamp: 196 } }, [99, 100]],
        [{ from: 'end' }, []],
        [{ filter: ({ data }) => data === '3' }, [2]],
        [{ key: 'missing' }, []],
      ]
      for (const [options, expected] of cases) {
        expect(await versions(wal, { key: 'a', ...options })).toEqual(expected)
        expect(await versions(wal, { key: 'a', reverse: true, ...options })).toEqual(expected.toReversed())
      }
      const chunks = await collectChunks(wal.replay({ key: 'a', to: 9, chunkMaxEntries: 2 }))
      expect(chunks.map(({ firstIndex, lastIndex }) => `${firstIndex}-${lastIndex}`)).toEqual(['1-3', '4-7', '8-9'])
      expect(wal.stats().cursors).toBe(0)
    })

    test('works in readable() and observe()', async () => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'aba')
      const options = { key: 'a', live: false }
      expect(await collectData(wal.readable(options))).toEqual(['1', '3'])
      expect(labels(await firstValueFrom(observe(wal, options).pipe(toArray())))).toEqual(['a@1', 'a@2'])
    })

    test('keyPrefix selects a category before decoding, in every kind of reader', async () => {
      const { encoding, decoded } = spyTextEncoding()
      const wal = await createFixture().openAs(encoding)
      await wal.appendEntries(
        ['é-1', 'é', 'e-1', undefined, 'xé-'].map(key => ({ data: key === 'é-1' ? '1' : 'é-', key })),
      )
      const transaction = wal.transaction()
      transaction.append('2', { key: 'é-' })
      transaction.append('é-', { key: 'other' })
      await transaction.commit()
      const options = { keyPrefix: 'é-' }
      const replay = wal.replay(options)
      expect([await collectData(replay), replay.nextIndex]).toEqual([['1', '2'], 8])
      expect(await collectData(wal.replay({ ...options, reverse: true }))).toEqual(['2', '1'])
      expect(await collectData(wal.tail({ ...options, to: 7 }))).toEqual(['1', '2'])
      expect(await collectData(wal.readable({ ...options, live: false }))).toEqual(['1', '2'])
      expect(await firstValueFrom(observe(wal, { ...options, from: 2 }))).toMatchObject({ data: '2' })
      const chunks = wal.consumer('category', { ...options, from: 2 }).chunks()
      expect((await chunks.next()).value?.map(({ data }) => data)).toEqual(['2'])
      await chunks.return?.()
      expect(decoded).not.toContain('é-')
    })

    test('an undefined keyPrefix is an error, so that a missing tenant cannot read the others', async () => {
      const wal = await createFixture().open()
      const scope = { keyPrefix: undefined as never }
      for (const read of [() => wal.replay(scope), () => wal.keys(scope), () => wal.consumer('feed', scope)])
        await expect(async () => read()).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
    })

    test('keyPrefix delivers the matches before one that throws', async () => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'babab')
      const filter = ({ index }: Entry<string>) => index < 4 || expect.unreachable('bad entry')
      const cursor = wal.replay({ keyPrefix: 'a', filter })
      expect((await cursor.next()).value?.index).toBe(2)
      await expect(cursor.next()).rejects.toThrow('bad entry')
      await expect(wal.replay({ keyPrefix: 'a', from: 3, filter }).next()).rejects.toThrow('bad entry')
    })

    test('decodes only the entries that it delivers', async () => {
      const { encoding, decoded } = spyTextEncoding()
      const wal = await createFixture().openAs(encoding)
      await appendKeys(wal, 'aba')
      await wal.replay({ key: 'a', filterMetadata: ({ version }) => version === 2 }).toArray()
      expect(decoded).toEqual(['3'])
    })

    test('fails if the first versions were removed, unless the caller asks for what remains', async () => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'aaaa')
      await wal.truncateBefore(3)
      for (const options of [{}, { fromVersion: 2 }, { reverse: true }]) {
        const error = await walError(versions(wal, { key: 'a', ...options }), 'WAL_TRUNCATED')
        expect(error).toMatchObject({ lost: 'before', key: 'a', actual: 3 })
      }
      expect(await versions(wal, { key: 'a', from: 'start' })).toEqual([3, 4])
      expect(await versions(wal, { key: 'a', fromVersion: 3 })).toEqual([3, 4])
      expect(await versions(wal, { key: 'a', reverse: true, limit: 2 })).toEqual([4, 3])
    })

    test.each([false, true])('fails if all versions in its range were removed (reverse: %s)', async reverse => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'ab')
      const [removed, createdLater] = [wal.replay({ key: 'a', reverse }), wal.replay({ key: 'c', reverse })]
      await appendKeys(wal, 'ac')
      await wal.truncateBefore(2)
      expect(await walError(removed.toArray(), 'WAL_TRUNCATED')).toMatchObject({ key: 'a', actual: 2 })
      expect(await createdLater.toArray()).toEqual([])
    })

    test('a tail delivers history and new entries, and ends when the log closes', async () => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'ab')
      const tail = wal.tail({ key: 'a' })
      expect((await tail.next()).value).toMatchObject({ version: 1 })
      const next = tail.next()
      await until(() => tail.caughtUp)
      await appendKeys(wal, 'ba')
      expect((await next).value).toMatchObject({ index: 4, version: 2, data: '4' })
      await wal.close()
      expect((await tail.next()).done).toBe(true)
    })

    test('a stalled tail misses nothing, and ends at `to` even if that entry has another key', async () => {
      const wal = await createFixture().open()
      const tail = wal.tail({ key: 'a', to: 1502, fromVersion: 1 })
      const first = tail.next()
      await appendKeys(wal, 'a')
      await first
      await wal.appendBatch(Array(1500).fill('x'), { key: 'a' })
      const rest = tail.toArray()
      await appendKeys(wal, 'b')
      expect((await rest).map(({ version }) => version)).toEqual(range(2, 1501))
    })

    test('a tail survives the truncation of other keys, and fails if a delivered entry is removed', async () => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'a')
      const tail = wal.tail({ key: 'a' })
      await tail.next()
      const next = tail.next()
      // A follower can prove that entries had another key only if it has read them. All key tails share that read.
      const others = wal.tail({ key: 'b', to: 5 })
      const othersRead = others.toArray()
      await until(() => tail.caughtUp && others.caughtUp)
      await appendKeys(wal, 'bbbb')
      await othersRead
      await wal.truncateBefore(4)
      await wal.truncateAfter(4)
      await appendKeys(wal, 'a')
      expect((await next).value).toMatchObject({ index: 5, version: 1 })
      await wal.truncateAfter(4)
      expect(await walError(tail.next(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after' })
    })

    test('a tail never delivers a buffered entry that was truncated', async () => {
      const wal = await createFixture().open()
      await appendKeys(wal, 'aaa')
      const tail = wal.tail({ key: 'a', to: 4 })
      await tail.next()
      await wal.truncateAfter(2)
      await wal.appendBatch(['new 3', 'new 4'], { key: 'a' })
      expect(await collectData(tail)).toEqual(['2', 'new 3', 'new 4'])
    })
  })

  test('replay() stops at `limit`, counted after filtering, and nextIndex continues the page', async () => {
    const wal = await createFixture().open()
    await fill(wal, 10)
    const page = wal.replay({ limit: 2, filter: ({ index }) => index % 2 === 0 })
    expect([await collectData(page), page.nextIndex]).toEqual([['entry 2', 'entry 4'], 5])
    expect(await collectData(wal.replay({ limit: 1, reverse: true }))).toEqual(['entry 10'])
    expect((await collectChunks(wal.replay({ limit: 5, chunkMaxEntries: 3 }))).flat()).toHaveLength(5)
    expect(await wal.replay({ limit: 0 }).toArray()).toEqual([])
    expect(wal.stats().cursors).toBe(0)
  })
}

const producer = (sequence: bigint | number, id = 'p') => ({ producer: { id, sequence } })

export function producersSuite(createFixture: FixtureFactory): void {
  describe('producer sequences', () => {
    test('must increase, may have gaps and use all 64 bits', async () => {
      const wal = await createFixture().open()
      expect(await wal.lastSequence('p')).toBeUndefined()
      await wal.append('a', producer(0))
      await wal.appendBatch(['b', 'c'], { ...producer(10), key: 'k', expectedVersion: 0 })
      await walError(wal.appendBatch(['b', 'c'], { ...producer(10), key: 'k', expectedVersion: 0 }), 'WAL_DUPLICATE')
      await walError(wal.appendEntries([{ data: 'x' }], producer(5n)), 'WAL_DUPLICATE')
      const transaction = wal.transaction()
      transaction.append('d')
      await transaction.commit(producer(2n ** 64n - 1n))
      expect(await wal.lastSequence('p')).toBe(2n ** 64n - 1n)
      expect(await collectData(wal.replay())).toEqual(['a', 'b', 'c', 'd'])
      expect(Object.keys(await wal.get(1)).sort()).toEqual(['checksum', 'data', 'index', 'term', 'timestamp'])
    })

    test('are not advanced by a rejected append', async () => {
      const wal = await createFixture().open()
      for (const invalid of [producer(-1), producer(1.5), producer(2 ** 53), producer(2n ** 64n), producer(1, '')]) {
        await walError(wal.append('x', invalid), 'WAL_INVALID_OPTION')
      }
      await walError(wal.append('x', { ...producer(1), key: 'k', expectedVersion: 1 }), 'WAL_WRONG_EXPECTED_VERSION')
      await walError(wal.append('x', { ...producer(1), term: -1 }), 'WAL_INVALID_ENTRY')
      expect(await wal.append('x', producer(1))).toBe(1)
    })

    test('survive the removal of all entries and reopening', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await wal.append('a', producer(7))
      if (createFixture.hasFiles !== false) await wal.rotate()
      await wal.truncateBefore(2)
      await wal.close()
      const reopened = await fixture.open()
      await walError(reopened.append('a', producer(7)), 'WAL_DUPLICATE')
      await reopened.append('b', producer(8))
      await reopened.truncateAfter(1)
      expect(await reopened.lastSequence('p')).toBe(7n)
    })

    test('are rolled back by truncateAfter(), also inside a batch, and cleared by reset()', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await wal.append('a', producer(1))
      await wal.appendBatch(['b', 'c'], producer(5))
      await wal.append('d', producer(1, 'q'))
      await wal.truncateAfter(2)
      await wal.append('e', producer(2))
      expect(await wal.producers()).toEqual([{ id: 'p', sequence: 2n }])
      await wal.reset(10)
      expect(await wal.lastSequence('p')).toBeUndefined()
      await wal.append('f', producer(0, 'q'))
      await wal.close()
      expect(await (await fixture.open()).producers()).toEqual([{ id: 'q', sequence: 0n }])
    })

    test('deleteProducer() is durable, and is undone only by truncating an earlier entry', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await Promise.all([
        wal.append('a', producer(5)),
        wal.append('b'),
        wal.deleteProducer('p'),
        wal.deleteProducer('q'),
      ])
      await wal.close()
      const reopened = await fixture.open()
      await reopened.append('c', producer(1))
      await reopened.truncateAfter(2)
      expect(await reopened.lastSequence('p')).toBeUndefined()
      await reopened.truncateAfter(1)
      expect(await reopened.lastSequence('p')).toBe(5n)
    })

    test('are limited to 1,024 producers', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await Promise.all(range(1, 1024).map(n => wal.append('x', producer(1, `p${n}`))))
      await walError(wal.append('x', producer(1)), 'WAL_TOO_MANY_PRODUCERS')
      await Promise.all([wal.append('x', producer(2, 'p1')), wal.deleteProducer('p2'), wal.append('x', producer(1))])
      await wal.close()
      expect(await (await fixture.open()).producers()).toHaveLength(1024)
    })
  })
}

export function conflictFaultSuite(createFixture: SimulatedFixtureFactory): void {
  describe.each([
    ['WAL_WRONG_EXPECTED_VERSION', { key: 'a', expectedVersion: 0 }],
    ['WAL_DUPLICATE', producer(1)],
  ] as const)('%s', (code, options) => {
    async function startRace() {
      const fixture = createFixture()
      const wal = await fixture.open()
      await wal.append('setup', { key: 'other', ...producer(0) })
      fixture.setDisk('held')
      wal.append('winner', options).catch(() => undefined)
      const loser = wal.append('loser', options).catch(error => [error.code, wal.committedIndex])
      return { fixture, wal, loser }
    }

    test('is reported only once the competing entry is committed', async () => {
      const { fixture, wal, loser } = await startRace()
      expect([await wal.version('a'), await wal.lastSequence('p')]).toEqual([0, 0n])
      fixture.setDisk('ok')
      expect(await loser).toEqual([code, 2])
    })

    test('is replaced by the error of a competing entry that fails', async () => {
      const { fixture, loser } = await startRace()
      fixture.setDisk('broken')
      expect(await loser).toContain('WAL_FAILED')
    })
  })
}
