import type { Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { bytes, type Encoding, json, lines, text, type WalError, type WalOptions } from '../../src/index.js'
import fc from '../helpers/fast-check.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { openInRole, type Role } from '../helpers/shared/roles.js'

const roles: Role[] = CAN_SHARE ? ['openWal()', 'a non-owner'] : ['openWal()']

describe.each(roles)('onInvalid of writable() with %s', role => {
  async function setup(encoding: unknown, options: WalOptions = {}) {
    const { wal } = await openInRole(role, { ...options, encoding: encoding as Encoding<unknown> })

    /** Returns the number and the code of each diverted record. */
    async function write(chunks: unknown[], streamOptions: object = {}) {
      const diverted: string[] = []
      const onInvalid = (error: WalError & { chunk?: number }) => {
        diverted.push(`${error.line ?? error.chunk} ${error.code}`)
      }
      await pipeline(chunks, wal.writable({ onInvalid, ...streamOptions }))
      return diverted
    }
    const stored = async () => (await wal.replay().toArray()).map(({ data }) => data)
    return { wal, write, stored }
  }

  test('skips values that the encoding rejects or that are too large', async () => {
    const { write, stored } = await setup(json(), { maxEntryBytes: 100 })
    const diverted = await write([1, { n: Number.NaN }, 2n, 'x'.repeat(99), 'x'.repeat(98)])
    expect(diverted).toEqual(['2 WAL_INVALID_ENTRY', '3 WAL_INVALID_ENTRY', '4 WAL_ENTRY_TOO_LARGE'])
    expect(await stored()).toEqual([1, 'x'.repeat(98)])
  })

  test('skips entries with data of the wrong type or with invalid metadata', async () => {
    const { write, stored } = await setup(text())
    const bad = [{ data: 1 }, { data: '\ud83c' }, { data: 'a', key: '' }, { data: 'a', key: 7 }, 'a']
    const diverted = await write([...bad, { data: 'b' }], { input: 'entry' })
    expect(diverted).toEqual(bad.map((_, i) => `${i + 1} WAL_INVALID_ENTRY`))
    expect(await stored()).toEqual(['b'])
  })

  describe.each(['destroy', 'abort'])('if it calls %s()', call => {
    test.each([
      ['data', [1, Number.NaN, 3]],
      ['lines', ['1\n', '{\n3\n']],
    ] as const)('appends no later %s of the same write', async (input, chunks) => {
      const { wal, stored } = await setup(json())
      const controller = new AbortController()
      const onInvalid = () => (call === 'abort' ? controller.abort() : sink.destroy(new Error('stop')))
      const sink: Writable = wal.writable({ input, onInvalid, signal: controller.signal })
      const closed = new Promise(resolve => sink.on('error', () => undefined).on('close', resolve))
      sink.cork()
      const written = chunks.map(chunk => new Promise(resolve => sink.write(chunk, resolve)))
      sink.end()

      await closed
      expect(await written.at(-1)).toBeInstanceOf(Error)
      await wal.append(4)
      expect(await stored()).not.toContain(3)
    })
  })

  test('skips a batch whole', async () => {
    const { write, stored } = await setup(text(), { maxEntryBytes: 100, maxBatchBytes: 100 })
    const diverted = await write([['a', 1], ['x'.repeat(60), 'x'.repeat(60)], ['b']], { input: 'batch' })
    expect(diverted).toEqual(['1 WAL_INVALID_ENTRY', '2 WAL_BATCH_TOO_LARGE'])
    expect(await stored()).toEqual(['b'])
  })

  test.each([
    ['maxEntryBytes only with the producer', { maxEntryBytes: 100 }, 90],
    ['retention.maxBytes', { retention: { maxBytes: 2 << 20 } }, 1 << 20],
  ])('resumes a numbered import after a record that exceeds %s', async (_limit, options, length) => {
    const { write, stored } = await setup(text(), options)
    const input = ['a', 'x'.repeat(length)]
    const producer = { id: 'p' }
    expect(await write(input, { producer })).toEqual(['2 WAL_ENTRY_TOO_LARGE'])
    expect(await write([...input, 'b'], { producer })).toEqual(['2 WAL_ENTRY_TOO_LARGE'])
    expect(await write([`${input.join('\n')}\nb\nc\n`], { input: 'lines', producer })).toEqual([
      '2 WAL_ENTRY_TOO_LARGE',
    ])
    expect(await stored()).toEqual(['a', 'b', 'c'])
  })

  test.each(['binary', 'ndjson'] as const)(
    'skips a batch for retention.maxBytes only if a %s log would reject it',
    async format => {
      const { wal, write } = await setup(text(), { format, retention: { maxBytes: 2 << 20 } })
      const headers = { trace: 'x'.repeat(70_000) }
      const batchOf = (length: number) => ({
        entries: Array.from({ length }, () => ({ data: 'a', key: 'k', headers })),
      })
      const diverted = await write([batchOf(15), batchOf(10)], { input: 'batch', producer: { id: 'p' } })
      expect(diverted).toEqual(['1 WAL_BATCH_TOO_LARGE'])
      expect(await wal.version('k')).toBe(10)
    },
  )

  test('lets a contiguous producer pass the positions of skipped records, and no others', async () => {
    const { write, stored } = await setup(json())
    const producer = { id: 'p', sequence: ({ n }: { n: number }) => n, contiguous: true }
    await write([{ n: 1 }, { n: 2, bad: Number.NaN }, { n: 3 }], { producer })
    await write(['{"n":3}\n{"n":4,\n{"n":5}\n'], { input: 'lines', producer })
    const jumping = write([{ n: 5 }, { n: 6, bad: Number.NaN }, { n: 8 }], { producer })
    await expect(jumping).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
    expect(await stored()).toEqual([{ n: 1 }, { n: 3 }, { n: 5 }])
  })

  test('still fails for a sequence out of order and for a version conflict', async () => {
    const { write } = await setup(json())
    const rewinding = write([2, 1], { producer: { id: 'p', sequence: Number } })
    await expect(rewinding).rejects.toMatchObject({ code: 'WAL_INVALID_ENTRY', chunk: 2 })
    const conflicting = write([{ data: 1, key: 'k', expectedVersion: 5 }], { input: 'entry' })
    await expect(conflicting).rejects.toMatchObject({ code: 'WAL_WRONG_EXPECTED_VERSION' })
  })

  test('fails with the error that onInvalid throws, after storing the earlier chunks', async () => {
    const { wal, stored } = await setup(json())
    const sink = wal.writable({
      onInvalid(error) {
        throw error
      },
    })
    await expect(pipeline([1, Number.NaN, 2], sink)).rejects.toThrow(/^Record 2: data is NaN/)
    await sink.settled()
    expect(await stored()).toEqual([1])
  })

  test.each([text(), bytes(), json()])('continues after a line with a cut emoji in a $name log', async encoding => {
    const { write, stored } = await setup(encoding)
    expect(await write(['1\n"\ud83c"\n2\n'], { input: 'lines' })).toEqual(['2 WAL_INVALID_ENTRY'])
    expect((await stored()).map(String)).toEqual(['1', '2'])
  })
})

describe('a producer with onInvalid', () => {
  /** A record that ends with '!' is too large. Its own `producer` field is only data. */
  const recordOf = (word: string) => ({
    n: Number.parseInt(word, 10),
    producer: { id: word.endsWith('!') ? 'x'.repeat(200) : word },
  })
  const forms = {
    data: (words: string[]) => words.map(recordOf),
    lines: (words: string[]) => [words.map(word => `${JSON.stringify(recordOf(word))}\n`).join('')],
  }

  describe.each(['data', 'lines'] as const)("and input: '%s'", input => {
    test.each([
      ['2! 3', { contiguous: true }, 'success'],
      ['2! 4', { contiguous: true }, 'WAL_MISMATCH'],
      ['2 3! 4! 5', { contiguous: true }, 'success'],
      ['2 3! 4! 6', { contiguous: true }, 'WAL_MISMATCH'],
      ['2! 3 5', { contiguous: true }, 'WAL_MISMATCH'],
      ['2! 9', {}, 'success'],
      ['0! 1changed', {}, 'WAL_MISMATCH'],
      ['0! 1changed', { verify: false }, 'success'],
    ])('continues after sequence 1 with %j and %j: %s', async (words, checks, expected) => {
      await using wal = await openMemoryWal({ encoding: json(), maxEntryBytes: 200 })
      const producer = { id: 'p', sequence: (record: unknown) => (record as { n: number }).n, ...checks }
      const run = (words: string[]) =>
        pipeline(forms[input](words), wal.writable({ input: input as 'data', producer, onInvalid() {} }))
      await run(['1'])
      expect(
        await run(words.split(' ')).then(
          () => 'success',
          ({ code }) => code,
        ),
      ).toBe(expected)
    })
  })

  test('allows a gap only for the id that the skipped batch names', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    const at = (id: string, sequence: number, data = 0) => ({
      entries: [{ data }],
      producer: { id, sequence, contiguous: true },
    })
    const chunks = [at('p', 1), at('q', 1), at('p', 2, Number.NaN), at('p', 3), at('p', 4, Number.NaN), at('q', 3)]
    const piping = pipeline(chunks, wal.writable({ input: 'batch', onInvalid() {} }))
    await expect(piping).rejects.toMatchObject({ code: 'WAL_MISMATCH', chunk: 6 })
  })
})

describe('the size check for onInvalid', () => {
  const x = (length: number) => 'x'.repeat(length)
  const producer = { id: 'p', sequence: 1 }
  const ENTRY = 'WAL_ENTRY_TOO_LARGE'

  test.each([
    ['a batch of exactly maxBatchBytes', [x(2000), x(1000)], undefined],
    ['a batch of one more byte', [x(2000), x(1001)], 'WAL_BATCH_TOO_LARGE'],
    ['a large batch that begins with a small entry', ['a', x(2000), x(2000)], 'WAL_BATCH_TOO_LARGE'],
    ['a small entry with large headers', { entries: [{ data: 'a', headers: { h: x(2000) } }] }, ENTRY],
    ['a full entry that must also hold the sequence', { entries: [{ data: x(2000) }], producer }, ENTRY],
    ['a full entry before that one', { entries: [{ data: x(2000) }, { data: 'a' }], producer }, undefined],
  ])('agrees with the log about %s', async (_what, chunk, expected) => {
    await using wal = await openMemoryWal({ encoding: text(), maxEntryBytes: 2000, maxBatchBytes: 3000 })
    let diverted: string | undefined
    await pipeline([chunk], wal.writable({ input: 'batch', onInvalid: ({ code }) => (diverted = code) }))
    const rejected = await pipeline([chunk], wal.writable({ input: 'batch' })).catch(({ code }) => code)
    expect([diverted, rejected]).toEqual([expected, expected])
  })

  test("counts the stream's key for a line", async () => {
    await using wal = await openMemoryWal({ encoding: text(), maxEntryBytes: 100 })
    const diverted: unknown[] = []
    const sink = wal.writable({ input: 'lines', key: 'k', onInvalid: ({ line }) => diverted.push(line) })
    await pipeline([`${x(100)}\na\n`], sink)
    expect([diverted, wal.lastIndex]).toEqual([[1], 1])
  })
})

test('onInvalid does not receive a valid chunk that a closed log refuses', async () => {
  const wal = await openMemoryWal({ encoding: text() })
  const diverted: string[] = []
  const sink = wal.writable({ onInvalid: (_error, chunk) => diverted.push(chunk) })
  await wal.close()
  await expect(pipeline(['a'], sink)).rejects.toMatchObject({ code: 'WAL_CLOSED' })
  expect(diverted).toEqual([])
})

test.each(['data', 'lines'] as const)("input: '%s' fails even if onInvalid throws undefined", async input => {
  await using wal = await openMemoryWal({ encoding: text(), maxEntryBytes: 100 })
  const onInvalid = () => {
    throw undefined
  }
  const piping = pipeline(['x'.repeat(101), '\n'], wal.writable({ input: input as 'data', onInvalid }))
  await expect(piping).rejects.toThrow('undefined')
})

test('transform() passes the chunk to onInvalid and emits the other entries', async () => {
  await using wal = await openMemoryWal({ encoding: json<number>() })
  const diverted: number[] = []
  const stream = wal.transform({ onInvalid: (_error, chunk) => diverted.push(chunk) })
  for (const n of [1, Infinity, 2]) stream.write(n)
  expect((await stream.end().toArray()).map(({ data }) => data)).toEqual([1, 2])
  expect(diverted).toEqual([Infinity])
})

test('lines() diverts cut and overlong lines in the same way for any chunking', async () => {
  const maxLineBytes = 8
  const units = fc.array(fc.constantFrom('a', 'bcd', '\ud83c', '\udf89', '\n', '\r\n', '\r'), { maxLength: 5 })
  const pieces = fc.array(units.map(parts => parts.join('')))
  await fc.assert(
    fc.asyncProperty(pieces, async chunks => {
      const input = chunks.join('').split(/\r?\n/)
      const endsLinesWithCr = input.length === 1 && input[0]!.slice(0, -1).includes('\r')
      if (input.at(-1) === '') input.pop()
      const expected = { values: [] as string[], diverted: [] as unknown[] }
      for (const [i, line] of input.entries()) {
        const encoded = Buffer.from(line)
        if (encoded.length > maxLineBytes) expected.diverted.push(i + 1, 'WAL_ENTRY_TOO_LARGE', encoded.subarray(0, 8))
        else if (!line.isWellFormed() || endsLinesWithCr) expected.diverted.push(i + 1, 'WAL_INVALID_ENTRY', encoded)
        else expected.values.push(line)
      }

      const diverted: unknown[] = []
      const splitter = lines({ maxLineBytes, onInvalid: (error, line) => diverted.push(error.line, error.code, line) })
      for (const chunk of chunks) splitter.write(chunk)
      expect({ values: await splitter.end().toArray(), diverted }).toEqual(expected)
    }),
    { numRuns: 300 },
  )
})
