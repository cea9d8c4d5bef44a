import { once } from 'node:events'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, onTestFinished, test } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import type { StreamInputOptions } from '../../src/common/types/write-streams.js'
import { transform } from '../../src/streams/transform.js'
import { writable as localWritable } from '../../src/streams/writable.js'
import type { OpenLog } from '../helpers/controlled-log.js'
import { turns, until, walError } from '../helpers/waiting.js'

/** The input modes, producers and report that writable() and transform() share. */
export function streamInputSuite(openLog: OpenLog, writable = localWritable): void {
  describe.each(writable === localWritable ? ['writable', 'transform'] : ['writable'])('%s() input', kind => {
    async function setup() {
      const controlled = await openLog({ encoding: text(), maxEntryBytes: 200 })
      onTestFinished(controlled.close)
      const { log } = controlled
      const create = (options?: StreamInputOptions<string>) =>
        kind === 'writable' ? writable(log, options) : transform(log, options).resume()
      const pipe = async (chunks: Iterable<unknown>, options?: StreamInputOptions<string>) => {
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
        log.writer.admission.accept('other')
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

    test('reports the entries that it committed before a truncation, and not their replacements', async () => {
      const { log, create, truncateAfter } = await setup()
      const stream = create().on('error', () => {})
      stream.write('a')
      stream.write('b')
      await truncateAfter(0)
      await log.committed(log.writer.admission.acceptBatch([{ data: 'x' }, { data: 'y' }, { data: 'z' }]).lastIndex)
      expect(await stream.settled()).toMatchObject({ committedEntries: 2, lastIndex: 2 })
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

    test('gives its key to every entry that has none', async () => {
      const { create, pipe, entries } = await setup()
      await pipe(['a'], { key: 'k' })
      await pipe([['b', 'c']], { input: 'batch', key: 'k', producer: { id: 'p' } })
      await pipe(['d\n'], { input: 'lines', key: 'k' })
      await pipe(
        [
          { data: 'e', expectedVersion: 4 },
          { data: 'f', key: 'own' },
        ],
        { input: 'entry', key: 'k' },
      )
      expect((await entries()).map(({ key, version }) => `${key}${version}`).join()).toBe('k1,k2,k3,k4,k5,own1')
      expect(() => create({ key: '' })).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
    })

    test("stores one entry per line with input: 'lines'", async () => {
      const { pipe, entries } = await setup()
      const bytes = Buffer.from('ü\r\n\nb\nlast')
      await pipe([bytes.subarray(0, 1), bytes.subarray(1, 7), 'la\ud83d', '\udc4d'], { input: 'lines' })
      expect((await entries()).map(({ data }) => data)).toEqual(['ü', '', 'b', 'la👍'])
    })

    test('stores the lines before a rejected one and reports its number', async () => {
      const { create, stored } = await setup()
      for (const [bad, code] of [
        [oversized, 'WAL_ENTRY_TOO_LARGE'],
        ['\xff', 'WAL_INVALID_ENTRY'],
      ] as const) {
        const stream = create({ input: 'lines' })
        const input = [Buffer.from(`a\nb\n${bad}\nc\n`, 'latin1')]
        expect(await walError(pipeline(Readable.from(input), stream), code)).toMatchObject({ line: 3 })
        expect(stream.committedEntries).toBe(2)
      }
      expect(await stored()).toBe('abab')
    })

    test('fails if the commit of a line fails', async () => {
      const { pipe, setDisk } = await setup()
      setDisk('broken')
      await walError(pipe(['unterminated'], { input: 'lines' }), 'WAL_FAILED')
    })

    test('resumes an import of a growing input, wherever it was cut', async () => {
      const { create, entries } = await setup()
      const input = 'plum,1\npear,25\n'
      for (let end = 0; end <= input.length; end++) {
        const stream = create({ input: 'lines', unterminated: 'drop', producer: { id: 'p' } })
        await pipeline(Readable.from([input.slice(0, end)]), stream)
        expect(stream.unterminatedBytes).toBe(input.slice(0, end).split('\n').at(-1)!.length)
      }
      expect((await entries()).map(({ data }) => data)).toEqual(['plum,1', 'pear,25'])
    })

    test("stores the complete lines, then fails with unterminated: 'error'", async () => {
      const { pipe, stored } = await setup()
      const piping = pipe(['a\nb\nc'], { input: 'lines', unterminated: 'error' })
      expect(await walError(piping, 'WAL_INVALID_ENTRY')).toMatchObject({ line: 3 })
      expect(await stored()).toBe('ab')
    })

    test("rejects line options without input: 'lines'", async () => {
      const { create } = await setup()
      expect(() => create({ unterminated: 'drop' } as never)).toThrow("no option 'unterminated'")
    })

    const numbered = { producer: { id: 'p' } }
    const explicit = { producer: { id: 'p', sequence: (data: string) => BigInt(data) } }

    test("keeps the key, but not the version or sequence, with input: 'entry'", async () => {
      const { pipe, entries } = await setup()
      await pipe([{ data: 'a', key: 'k', expectedVersion: 0 }], { input: 'entry', ...numbered })
      await pipe([{ data: 'a', key: 'k', expectedVersion: 0 }, { data: 'b' }], { input: 'entry', ...numbered })
      await pipe((await entries()).slice(0, 1), { input: 'entry' })
      expect((await entries())[2]).toMatchObject({ key: 'k', version: 2 })
      const rerun = await pipe([{ data: 'a', key: 'k' }, { data: 'b' }], { input: 'entry', ...numbered })
      expect(rerun).toMatchObject({ skippedChunks: 2, committedEntries: 0 })
      await expect(pipe([{ data: 'a', key: 'k', expectVersion: 0 }], { input: 'entry' })).rejects.toThrow(
        'expectVersion',
      )
    })

    test('reports a version conflict only once the competing entry is committed', async () => {
      const { log, create, setDisk } = await setup()
      setDisk('held')
      log.writer.admission.accept('a', { key: 'k' })
      const failed = once(create({ input: 'entry' }).end({ data: 'b', key: 'k', expectedVersion: 0 }), 'error')
      const early = await Promise.race([failed, turns(10)])
      setDisk('ok')
      expect(early).toBeUndefined()
      expect(await failed).toMatchObject([{ code: 'WAL_WRONG_EXPECTED_VERSION', chunk: 1, actual: 1 }])
    })

    test('resumes a producer after a rejected chunk, and after its entries were deleted', async () => {
      const { pipe, stored, truncateBefore } = await setup()
      await walError(pipe(['a', 'b', oversized, 'd'], numbered), 'WAL_ENTRY_TOO_LARGE')
      expect(await pipe([...'abcd'], numbered)).toEqual({
        skippedChunks: 2,
        committedEntries: 2,
        firstIndex: 3,
        lastIndex: 4,
      })
      expect(await stored()).toBe('abcd')
      await truncateBefore(5)
      expect(await pipe([...'abcd'], numbered)).toMatchObject({ skippedChunks: 4, committedEntries: 0 })
    })

    test('rejects a rerun with different or shorter input before appending anything', async () => {
      const { pipe, stored } = await setup()
      await pipe(['ab', 'c'], numbered)
      for (const input of [['xb', 'c', 'd'], ['ab', 'x', 'd'], ['c', 'ab', 'd'], ['a', 'bc', 'd'], ['ab'], []])
        await walError(pipe(input, numbered), 'WAL_MISMATCH')
      for (const metadata of [{ key: 'k' }, { headers: { a: 'b' } }, { term: 1 }, { timestamp: 0 }])
        await walError(
          pipe([{ data: 'ab', ...metadata }, { data: 'c' }], { input: 'entry', ...numbered }),
          'WAL_MISMATCH',
        )
      expect(await stored()).toBe('abc')
    })

    test('treats a batch as one chunk of a producer and ignores empty batches', async () => {
      const { pipe, stored } = await setup()
      const options = { input: 'batch', ...numbered } as const
      await pipe([['a', 'b'], [], ['c'], []], options)
      await walError(pipe([['a'], ['b', 'c']], options), 'WAL_MISMATCH')
      expect(await pipe([['a', 'b'], ['c'], ['d']], options)).toMatchObject({ skippedChunks: 2 })
      await pipe([[], ['1', '2']], { input: 'batch', producer: { id: 'q', sequence: rows => BigInt(rows[0]!) } })
      expect(await stored()).toBe('abcd12')
    })

    test('skips only the stored prefix of explicit sequences', async () => {
      const { pipe, stored } = await setup()
      await pipe([...'025'], explicit)
      await walError(pipe([...'3'], explicit), 'WAL_MISMATCH')
      expect(await pipe([...'259'], explicit)).toMatchObject({ skippedChunks: 2 })
      expect(await stored()).toBe('0259')
    })

    test('rejects a sequence that does not increase, even among skipped chunks', async () => {
      const { pipe, stored } = await setup()
      for (const input of ['556', '216', '637'])
        await expect(pipe([...input], explicit)).rejects.toMatchObject({ code: 'WAL_INVALID_ENTRY', chunk: 2 })
      for (const invalid of ['-1', String(2n ** 64n), 'x'])
        await expect(pipe([invalid], explicit)).rejects.toMatchObject({ chunk: 1 })
      expect(await stored()).toBe('56')
    })

    test('rejects numbered and explicit sequences under one id', async () => {
      const { pipe, truncateAfter } = await setup()
      for (const [first, second] of [
        [numbered, explicit],
        [explicit, numbered],
      ]) {
        await pipe([...'12'], first)
        await walError(pipe(['1'], second), 'WAL_MISMATCH')
        await truncateAfter(0)
      }
    })

    test('has exclusive use of its producer id until it is destroyed', async () => {
      const { log, create, pipe, stored } = await setup()
      const stream = create(numbered)
      const inUse = expect.objectContaining({ code: 'WAL_PRODUCER_ACTIVE' })
      expect(() => create(numbered)).toThrow(inUse)
      expect(() => log.writer.admission.accept('x', { producer: { id: 'p', sequence: 9 } })).toThrow(inUse)
      await new Promise(resolve => stream.write('a', resolve))
      stream.destroy()
      await pipe([...'ab'], numbered)
      expect(await stored()).toBe('ab')
    })

    test('fails if skipped chunks are truncated', async () => {
      const { create, pipe, stored, truncateAfter } = await setup()
      await pipe([...'ab'], numbered)
      const stream = create(numbered)
      await new Promise(resolve => stream.write('a', resolve))
      await Promise.all([truncateAfter(1), walError(pipeline(Readable.from(['b', 'c']), stream), 'WAL_TRUNCATED')])
      await pipe([...'abc'], numbered)
      expect(await stored()).toBe('abc')
    })
  })

  test('transform() does not emit skipped chunks', async () => {
    const { log, close } = await openLog({ encoding: text() })
    const run = (batches: string[][]) =>
      Readable.from(batches)
        .pipe(transform(log, { input: 'batch', producer: { id: 'p' } }))
        .toArray()
    expect(await run([['a']])).toMatchObject([{ data: 'a' }])
    expect(await run([['a']])).toEqual([])
    expect(await run([['a'], ['b', 'c']])).toMatchObject([{ data: 'b' }, { data: 'c' }])
    await close()
  })
}
