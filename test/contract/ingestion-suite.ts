import { once } from 'node:events'
import { Readable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import type { BatchChunk, StreamInputOptions } from '../../src/common/types/write-streams.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { collectData, type FixtureFactory } from '../helpers/log-fixture.js'
import { rejection, turns, walError } from '../helpers/waiting.js'

/** One position of source `id`, with an entry for each character of `data`. */
function at(sequence: number, data: string, producer: Partial<BatchChunk<string>['producer']> = {}) {
  return { entries: Array.from(data, one => ({ data: one })), producer: { id: 'p', sequence, ...producer } }
}

/** Streams whose chunks carry a source position. */
export function ingestionSuite(createFixture: FixtureFactory): void {
  describe.each(['writable', 'transform'] as const)('%s() with source positions', kind => {
    async function setup() {
      const fixture = createFixture()
      const { logger, lines } = fakeLogger()
      let wal = await fixture.open({ logger })
      const create = (options: StreamInputOptions<string> = { input: 'batch' }) =>
        kind === 'writable' ? wal.writable(options) : wal.transform(options).resume()
      return {
        wal: () => wal,
        create,
        warnings: () => lines.filter(({ message }) => message?.includes('stored sequence')),
        async pipe(chunks: unknown[], options?: StreamInputOptions<string>) {
          const stream = create(options)
          await pipeline(Readable.from(chunks), stream)
          return stream.settled()
        },
        async reopen() {
          await wal.close()
          wal = await fixture.open({ logger })
        },
        stored: async () => (await collectData(wal.replay())).join(''),
      }
    }

    test('appends { entries, producer } atomically, with the metadata of each entry', async () => {
      const { wal, pipe } = await setup()
      const entries = [{ data: 'a', key: 'k', expectedVersion: 0, headers: { h: '1' } }, { data: 'b' }]
      await pipe([{ entries, producer: { id: 'p', sequence: 0n } }, ['c'], { entries: [{ data: 'd' }] }])
      const conflict = { entries: entries.toReversed(), producer: { id: 'p', sequence: 1 } }
      await walError(pipe([conflict]), 'WAL_WRONG_EXPECTED_VERSION')
      const expected = [{ data: 'a', key: 'k', headers: { h: '1' } }, { data: 'b' }, { data: 'c' }, { data: 'd' }]
      expect(await wal().replay().toArray()).toMatchObject(expected)
      expect(await wal().producers()).toEqual([{ id: 'p', sequence: 0n }])
    })

    test('rejects a malformed chunk', async () => {
      const { wal, pipe } = await setup()
      const { entries, producer } = at(1, 'a')
      for (const chunk of [
        { producer },
        { entries, producers: producer },
        { entries, producer: { id: 'p' } },
        { entries, producer: { ...producer, sequence: '1' } },
        { entries: ['a'], producer },
        { entries: [{ data: 'a', keys: 'k' }], producer },
      ])
        expect(await rejection(pipe([chunk]))).toMatchObject({ chunk: 1 })
      await walError(pipe([at(1, 'a')], { input: 'batch', producer: { id: 'other' } }), 'WAL_INVALID_OPTION')
      expect(wal().lastIndex).toBe(0)
    })

    test('skips and orders each id separately', async () => {
      const { pipe, reopen, stored } = await setup()
      const q = { id: 'q' }
      await pipe([at(5, 'a'), at(0, 'b', q), at(7, 'c')])
      await reopen()
      const rerun = await pipe([at(0, 'b', q), at(1, 'd', q), at(5, 'a'), at(7, 'c'), at(8, 'e')])
      expect(rerun).toMatchObject({ skippedChunks: 3, committedEntries: 2 })
      expect(await stored()).toBe('abcde')
    })

    test('has exclusive use of each id from its first chunk until it ends or fails', async () => {
      const { wal, create, pipe, stored } = await setup()
      const stream = create()
      await wal().append('a', { producer: { id: 'q', sequence: 1 } })
      for (const chunk of [at(1, 'b'), at(2, 'c', { id: 'q' })]) await new Promise(done => stream.write(chunk, done))
      await walError(wal().append('x', { producer: { id: 'q', sequence: 9 } }), 'WAL_PRODUCER_ACTIVE')
      await walError(pipe([at(1, 'd', { id: 'r' }), at(9, 'x')]), 'WAL_PRODUCER_ACTIVE')
      await finished(stream.end())
      await pipe([at(2, 'e'), at(3, 'f', { id: 'q' }), at(2, 'g', { id: 'r' })])
      expect(await stored()).toBe('abcdefg')
    })

    test('tells a repeated sequence from one that goes down', async () => {
      const { pipe } = await setup()
      const { message } = await walError(pipe([at(5, 'a'), at(5, 'b')]), 'WAL_INVALID_ENTRY')
      expect(message).toMatch(/repeats.*redelivered.*only the entries that the log lacks/)
      expect((await walError(pipe([at(5, 'a'), at(0, 'b')]), 'WAL_INVALID_ENTRY')).message).toContain('partition')
    })

    test('fails if the stored sequence arrives with other entries', async () => {
      const { pipe, reopen, stored } = await setup()
      await pipe([at(1, 'a'), at(2, 'b')])
      await reopen()
      const keyed = { ...at(2, ''), entries: [{ data: 'b', key: 'k' }] }
      for (const other of [at(2, 'x'), at(2, 'bc'), keyed])
        expect(await walError(pipe([other, at(3, 'c')]), 'WAL_MISMATCH')).toMatchObject({ producer: 'p', chunk: 1 })
      await walError(pipe(['1', '2', '3'], { producer: { id: 'p', sequence: Number } }), 'WAL_MISMATCH')
      await pipe([at(2, 'b'), at(3, 'c')])
      expect(await stored()).toBe('abc')
    })

    test('rolls the checksum back with its sequence', async () => {
      const { wal, pipe, stored } = await setup()
      await pipe([at(1, 'a'), at(2, 'b')])
      await wal().truncateAfter(1)
      await walError(pipe([at(1, 'b')]), 'WAL_MISMATCH')
      await pipe([at(1, 'a'), at(2, 'c')])
      expect(await stored()).toBe('ac')
    })

    test('shares an id with direct appends, which store no checksum and are not verified', async () => {
      const { wal, pipe, stored } = await setup()
      await pipe([at(1, 'a')])
      await walError(wal().append('x', { producer: { id: 'p', sequence: 1 } }), 'WAL_DUPLICATE')
      await wal().append('b', { producer: { id: 'p', sequence: 2 } })
      await pipe([at(2, 'x'), at(3, 'c')])
      expect(await stored()).toBe('abc')
    })

    test('fails if it skips chunks and then passes the stored sequence without meeting it', async () => {
      const { wal, pipe, stored } = await setup()
      await pipe([at(2, 'a'), at(5, 'b')])
      for (const next of [at(6, 'y'), at(6, '')]) await walError(pipe([at(3, 'x'), next]), 'WAL_MISMATCH')
      await walError(pipe([at(3, 'x'), at(5, ''), at(6, 'y')]), 'WAL_MISMATCH')
      expect(await wal().lastSequence('p')).toBe(5n)
      await pipe([at(7, 'c')])
      expect(await stored()).toBe('abc')
    })

    test('recognizes the late retry of older chunks, also after a restart', async () => {
      const { wal, pipe, reopen, stored } = await setup()
      const page = [at(2, 'ab'), at(3, 'c')]
      await pipe([at(1, 'z'), page[0], at(9, 'y', { id: 'other' }), page[1], at(5, 'd')])
      expect(await pipe(page)).toMatchObject({ skippedChunks: 2, committedEntries: 0 })
      await reopen()
      await pipe(page)
      expect(await stored()).toBe('zabycd')
      await wal().truncateBefore(4)
      await walError(pipe(page), 'WAL_MISMATCH')
    })

    test('fails if it ends below the stored sequence with a chunk that the log lacks', async () => {
      const { pipe } = await setup()
      await pipe([at(2, 'a'), at(4, 'b'), at(5, 'c')])
      for (const chunks of [[], [at(5, 'c')], [at(2, '')], [at(2, 'x', { verify: false })]]) await pipe(chunks)
      for (const chunks of [
        [at(2, 'x')],
        [at(2, 'x'), at(4, 'b')],
        [at(2, 'b'), at(4, 'a')],
        [at(1, 'a'), at(4, 'b')],
        [at(2, 'a'), at(3, 'x'), at(4, 'b')],
      ])
        await walError(pipe(chunks), 'WAL_MISMATCH')
    })

    test('succeeds if it ends at an empty batch that reaches the stored sequence', async () => {
      const { pipe } = await setup()
      for (const end of [5, 5, 7]) await pipe([at(2, 'a'), at(end, '')])
      await walError(pipe([at(2, 'x'), at(5, '')]), 'WAL_MISMATCH')
    })

    test('skips without comparing with verify: false', async () => {
      const { pipe, stored } = await setup()
      const off = { verify: false }
      await pipe([at(2, 'a')])
      await pipe([at(2, 'x', off), at(4, 'b', off)])
      await pipe([at(3, 'x', off), at(5, 'c', off)])
      await pipe(['5', '6'], { producer: { id: 'p', sequence: Number, ...off } })
      await pipe(['d'], { producer: { id: 'numbered' } })
      await pipe(['x', 'e'], { producer: { id: 'numbered', ...off } })
      expect(await stored()).toBe('abc6de')
    })

    test('rejects a gap with contiguous: true, also after a restart and in a direct append', async () => {
      const { wal, pipe, stored } = await setup()
      const dense = { contiguous: true }
      await walError(pipe([at(5, 'a', dense), at(6, '', dense), at(7, 'b', dense), at(9, 'x', dense)]), 'WAL_MISMATCH')
      for (const data of ['x', '']) await walError(pipe([at(9, data, dense)]), 'WAL_MISMATCH')
      await walError(pipe(['9'], { producer: { id: 'p', sequence: Number, ...dense } }), 'WAL_MISMATCH')
      await walError(wal().append('x', { producer: { id: 'p', sequence: 9, ...dense } }), 'WAL_MISMATCH')
      await pipe([at(5, 'a', dense), at(6, '', dense), at(7, 'b', dense), at(8, 'c', dense)])
      expect(await stored()).toBe('abc')
    })

    test('stores the sequence of an empty batch before it finishes', async () => {
      const { wal, pipe, reopen } = await setup()
      expect(await pipe([at(3, '')])).toMatchObject({ committedEntries: 0, skippedChunks: 0 })
      expect(await wal().lastSequence('p')).toBe(3n)
      await reopen()
      expect([await wal().lastSequence('p'), wal().lastIndex]).toEqual([3n, 0])
    })

    test('ignores an empty batch at or below the stored sequence', async () => {
      const { wal, pipe, stored } = await setup()
      await pipe([at(2, 'a'), at(2, ''), at(1, ''), at(4, ''), at(4, ''), at(6, 'b')])
      const rerun = await pipe([at(6, ''), at(2, 'a'), at(1, ''), at(6, 'b'), at(7, 'c')])
      expect([rerun.skippedChunks, await wal().lastSequence('p'), await stored()]).toEqual([2, 7n, 'abc'])
    })

    test('rejects entries at a sequence that an empty batch stored, but may pass that sequence', async () => {
      const { pipe, reopen, stored } = await setup()
      await walError(pipe([at(1, 'a'), at(4, ''), at(4, 'x')]), 'WAL_MISMATCH')
      await reopen()
      for (const verify of [true, false]) await walError(pipe([at(4, 'x', { verify })]), 'WAL_MISMATCH')
      await pipe([at(1, 'a'), at(5, 'b')])
      await walError(pipe([at(8, ''), at(7, 'x')]), 'WAL_INVALID_ENTRY')
      expect(await stored()).toBe('ab')
    })

    test('fails if a truncation undoes one of its empty batches', async () => {
      const { wal, create } = await setup()
      await wal().append('a')
      const stream = create()
      const failed = once(stream, 'error')
      await new Promise(done => stream.write(at(1, ''), done))
      await turns()
      await wal().truncateAfter(0)
      stream.end()
      expect(await failed).toMatchObject([{ code: 'WAL_TRUNCATED' }])
    })
  })
}
