import { pipeline } from 'node:stream/promises'
import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { bytes, type Encoding, json, lines, text, type WalError, type WalOptions } from '../../src/index.js'
import { openInRole, type Role } from '../extensions/shared/roles.js'
import { CAN_SHARE } from '../helpers/platform.js'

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
    await expect(pipeline([1, Number.NaN, 2], sink)).rejects.toThrow(/^Chunk 2: data is NaN/)
    await sink.settled()
    expect(await stored()).toEqual([1])
  })

  test.each([text(), bytes(), json()])('continues after a line with a cut emoji in a $name log', async encoding => {
    const { write, stored } = await setup(encoding)
    expect(await write(['1\n"\ud83c"\n2\n'], { input: 'lines' })).toEqual(['2 WAL_INVALID_ENTRY'])
    expect((await stored()).map(String)).toEqual(['1', '2'])
  })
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
      if (input.at(-1) === '') input.pop()
      const expected = { values: [] as string[], diverted: [] as unknown[] }
      for (const [i, line] of input.entries()) {
        const encoded = Buffer.from(line)
        if (encoded.length > maxLineBytes) expected.diverted.push(i + 1, 'WAL_ENTRY_TOO_LARGE', encoded.subarray(0, 8))
        else if (!line.isWellFormed()) expected.diverted.push(i + 1, 'WAL_INVALID_ENTRY', encoded)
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
