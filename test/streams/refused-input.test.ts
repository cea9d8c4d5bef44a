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
  it.for<[string, unknown, object, string]>([
    ['text()', text(), {}, 'ERR_INVALID_ARG_TYPE'],
    ['text() with a producer', text(), { producer: { id: 'file' } }, 'ERR_INVALID_ARG_TYPE'],
    ['json()', json(), {}, 'WAL_INVALID_ENTRY'],
    ['a lossy json() with a schema', json({ lossy: true, schema: z.string() }), {}, 'WAL_INVALID_ENTRY'],
    ['a custom encoding', upperCase, {}, 'WAL_INVALID_ENTRY'],
    ["input: 'entry'", text(), { input: 'entry' }, 'ERR_INVALID_ARG_TYPE'],
    ["input: 'batch'", text(), { input: 'batch' }, 'ERR_INVALID_ARG_TYPE'],
  ])("refuses bytes without input: 'lines', with %s", async ([, encoding, options, code]) => {
    await using wal = await open(encoding)
    await expect(write(wal, options)).rejects.toMatchObject({ code })
    expect(wal.lastIndex).toBe(0)
  })
})

it.for<[string, (wal: Wal<unknown>, options: object) => unknown]>([
  ['append()', (wal, options) => wal.append('tea', options)],
  ['submit()', (wal, options) => wal.submit('tea', options)],
  ['appendBatch()', (wal, options) => wal.appendBatch(['tea'], options)],
  ['appendEntries()', (wal, options) => wal.appendEntries([{ data: 'tea' }], options)],
  ['an entry', (wal, options) => wal.appendEntries([{ data: 'tea', ...options }])],
  ['writable()', (wal, options) => wal.writable(options)],
])('%s refuses an idempotencyKey', async ([, append]) => {
  await using wal = await open(text())
  await expect(async () => append(wal, { idempotencyKey: 'a1' })).rejects.toMatchObject({
    code: expect.stringMatching(/^WAL_INVALID_/),
  })
  expect(wal.lastIndex).toBe(0)
})
