import { Readable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import type { BatchChunk, StreamInputOptions } from '../../src/core/types.js'
import { rejection, walError } from '../helpers/waiting.js'
import { collectData, type FixtureFactory } from './fixture.js'

/** One position of source `id`, with an entry for each character of `data`. */
function at(sequence: number, data: string, producer: Partial<BatchChunk<string>['producer']> = {}) {
  return { entries: Array.from(data, one => ({ data: one })), producer: { id: 'p', sequence, ...producer } }
}

/** Streams whose chunks carry a source position. */
export function ingestionSuite(createFixture: FixtureFactory): void {
  describe.each(['writable', 'transform'] as const)('%s() with source positions', kind => {
    async function setup() {
      const fixture = createFixture()
      let wal = await fixture.open()
      const create = (options: StreamInputOptions<string> = { input: 'batch' }) =>
        kind === 'writable' ? wal.writable(options) : wal.transform(options).resume()
      return {
        wal: () => wal,
        create,
        async pipe(chunks: unknown[], options?: StreamInputOptions<string>) {
          const stream = create(options)
          await pipeline(Readable.from(chunks), stream)
          return stream.settled()
        },
        async reopen() {
          await wal.close()
          wal = await fixture.open()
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
      expect((await walError(pipe([at(5, 'a'), at(5, 'b')]), 'WAL_INVALID_ENTRY')).message).toContain('repeats')
      expect((await walError(pipe([at(5, 'a'), at(0, 'b')]), 'WAL_INVALID_ENTRY')).message).toContain('partition')
    })
  })
}
