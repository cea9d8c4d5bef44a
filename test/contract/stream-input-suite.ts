import { once } from 'node:events'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, onTestFinished, test } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import type { StreamInputOptions } from '../../src/core/types.js'
import { transform } from '../../src/streams/transform.js'
import { writable } from '../../src/streams/writable.js'
import { until, walError } from '../helpers/waiting.js'
import type { OpenLog } from './controlled-log.js'

/** The input modes and the report that writable() and transform() share. */
export function streamInputSuite(openLog: OpenLog): void {
  describe.each(['writable', 'transform'])('%s() input', kind => {
    async function setup() {
      const controlled = await openLog({ encoding: text(), maxEntryBytes: 200 })
      onTestFinished(controlled.close)
      const { log } = controlled
      const create = (options?: StreamInputOptions) =>
        kind === 'writable' ? writable(log, options) : transform(log, options).resume()
      const pipe = async (chunks: Iterable<unknown>, options?: StreamInputOptions) => {
        const stream = create(options)
        await pipeline(Readable.from(chunks), stream)
        return stream.settled()
      }
      const entries = async () => {
        const all = []
        const cursor = log.cursor({ live: false })
        for (let chunk = await cursor.next(); chunk; chunk = await cursor.next()) all.push(...chunk)
        return all
      }
      const stored = async () => (await entries()).map(({ data }) => data).join('')
      return { ...controlled, create, pipe, entries, stored }
    }
    const oversized = 'x'.repeat(201)

    test('counts only its own committed entries', async () => {
      const { log, create } = await setup()
      const stream = create()
      for (const data of ['a', 'b']) {
        log.accept('other')
        stream.write(data)
      }
      expect([stream.committedEntries, stream.firstIndex, stream.lastIndex]).toEqual([0, undefined, undefined])
      await once(stream.end(), 'finish')
      expect([stream.committedEntries, stream.firstIndex, stream.lastIndex]).toEqual([2, 2, 4])
    })

    test('identifies a rejected chunk and reports the entries before it', async () => {
      const { create } = await setup()
      const stream = create()
      const error = await walError(pipeline(Readable.from(['a', 'b', oversized, 'c']), stream), 'WAL_ENTRY_TOO_LARGE')
      expect([error.chunk, stream.committedEntries, stream.firstIndex, stream.lastIndex]).toEqual([3, 2, 1, 2])
    })

    test('reports the entries that commit after its source fails', async () => {
      const { create } = await setup()
      const stream = create()
      function* source() {
        yield 'a'
        throw new Error('disconnected')
      }
      await expect(pipeline(source(), stream)).rejects.toThrow('disconnected')
      expect(await stream.settled()).toMatchObject({ committedEntries: 1, lastIndex: 1 })
    })

    test('does not count an entry that was truncated before its commit', async () => {
      const { log, create, truncateAfter } = await setup()
      const stream = create().on('error', () => {})
      stream.write('a')
      stream.write('b')
      await Promise.all([truncateAfter(1), log.committed(log.accept('other'))])
      expect(await stream.settled()).toMatchObject({ committedEntries: 1, lastIndex: 1 })
    })

    test('does not count entries whose write failed', async () => {
      const { create, setDisk } = await setup()
      const stream = create()
      stream.write('a')
      await until(() => stream.committedEntries === 1)
      setDisk('broken')
      await walError(pipeline(Readable.from(['b']), stream), 'WAL_FAILED')
      expect(await stream.settled()).toMatchObject({ committedEntries: 1 })
    })

    test('reports a rejected chunk without waiting for a full disk', async () => {
      const { pipe, setDisk } = await setup()
      setDisk('full')
      await walError(pipe(['a', oversized]), 'WAL_ENTRY_TOO_LARGE')
      setDisk('ok')
    })

    test("appends each chunk atomically with input: 'batch'", async () => {
      const { pipe, stored } = await setup()
      expect(await pipe([['a', 'b'], [], ['c']], { input: 'batch' })).toMatchObject({ committedEntries: 3 })
      await expect(pipe([['d'], ['e', oversized]], { input: 'batch' })).rejects.toMatchObject({ chunk: 2 })
      await expect(pipe(['fg'], { input: 'batch' })).rejects.toThrow(TypeError)
      expect(await stored()).toBe('abcd')
    })
  })
}
