import { pipeline } from 'node:stream/promises'
import { lastValueFrom, of } from 'rxjs'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { type Encoding, json, text, type Wal } from '../../src/index.js'
import { appendTo } from '../../src/rxjs.js'

const FILE = Buffer.from('tea\njam\n')
const upperCase: Encoding<string> = { name: 'upper', encode: data => Buffer.from(data.toUpperCase()), decode: String }
const open = (encoding: unknown) => openMemoryWal({ encoding: encoding as Encoding<unknown> })

describe.for<[string, (wal: Wal<unknown>, options: object) => Promise<unknown>]>([
  ['writable()', (wal, options) => pipeline([FILE], wal.writable(options))],
  ['transform()', (wal, options) => pipeline([FILE], wal.transform(options).resume())],
  ['appendTo()', (wal, options) => lastValueFrom(of(FILE).pipe(appendTo(wal, options)))],
])('%s', ([, write]) => {
  it.for<[string, unknown, object]>([
    ['text()', text(), {}],
    ['text() with a producer', text(), { producer: { id: 'file' } }],
    ['json()', json(), {}],
    ['a lossy json() with a schema', json({ lossy: true, schema: z.string() }), {}],
    ['a custom encoding', upperCase, {}],
    ["input: 'entry'", text(), { input: 'entry' }],
    ["input: 'batch'", text(), { input: 'batch' }],
  ])("names input: 'lines' if %s refuses bytes", async ([, encoding, options]) => {
    await using wal = await open(encoding)
    await expect(write(wal, options)).rejects.toThrow("{ input: 'lines' }")
  })
})

it("does not name input: 'lines' for a value that is not bytes", async () => {
  await using wal = await open(text())
  await expect(pipeline([7], wal.writable())).rejects.toThrow(/Expected a string, got [^{]*$/)
})

it.for<[string, (wal: Wal<unknown>, options: object) => unknown]>([
  ['append()', (wal, options) => wal.append('tea', options)],
  ['submit()', (wal, options) => wal.submit('tea', options)],
  ['appendBatch()', (wal, options) => wal.appendBatch(['tea'], options)],
  ['appendEntries()', (wal, options) => wal.appendEntries([{ data: 'tea' }], options)],
  ['an entry', (wal, options) => wal.appendEntries([{ data: 'tea', ...options }])],
  ['writable()', (wal, options) => wal.writable(options)],
])('names atomicWritable() if %s gets an idempotencyKey', async ([, append]) => {
  await using wal = await open(text())
  await expect(async () => append(wal, { idempotencyKey: 'a1' })).rejects.toThrow('Use atomicWritable()')
  expect(wal.lastIndex).toBe(0)
})
