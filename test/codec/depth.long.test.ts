import { serialize } from 'node:v8'
import { describe, expect, test } from 'vitest'
import { payloadConverter } from '../../src/cli/support/records.js'
import { encodeData } from '../../src/codec/encodings/encoding.js'
import { isJsonTooDeep, MAX_DEPTH, TOO_DEEP } from '../../src/common/depth.js'
import { copyWal } from '../../src/extensions/admin/index.js'
import { encodeCall } from '../../src/extensions/calls/messages.js'
import { MemoryStorage, openMemoryWal } from '../../src/extensions/testing/index.js'
import { bytes, type Encoding, json, structured } from '../../src/index.js'
import { nested, nestedJson } from '../helpers/nested.js'

const custom: Encoding<unknown> = {
  name: 'custom',
  encode: value => Buffer.from(JSON.stringify(value)),
  decode: stored => JSON.parse(stored.toString()),
}
const wrapper: Encoding<unknown> = { name: 'wrapper', encode: value => json().encode(value), decode: json().decode }
const ENCODINGS = { json: json(), lossy: json({ lossy: true }), structured: structured(), custom, wrapper }

const tooDeep = expect.objectContaining({ code: 'WAL_INVALID_ENTRY', message: expect.stringContaining(TOO_DEEP) })

function expectLimit(encode: (depth: number) => unknown): void {
  expect(() => encode(MAX_DEPTH)).not.toThrow()
  expect(() => encode(MAX_DEPTH + 1)).toThrow(tooDeep)
}

describe('new values', () => {
  test('the message states the limit', () => {
    expect(TOO_DEEP).toContain(` ${MAX_DEPTH} `)
  })

  test.each(Object.entries(ENCODINGS))('%s has the limit, also where the stack would overflow', (_, encoding) => {
    expectLimit(depth => encodeData(encoding, nested(depth)))
    expectLimit(depth => encodeData(encoding, JSON.parse(nestedJson(depth))))
    expect(() => encodeData(encoding, nested(50_000))).toThrow(tooDeep)
  })

  test.each([{}, []])('json() counts what the toJSON() of %j returns', base => {
    expectLimit(depth =>
      encodeData(json(), [Object.assign(structuredClone(base), { toJSON: () => nested(depth - 1) })]),
    )
  })

  class Box {
    member: unknown
  }
  test.each<[string, (member: unknown) => unknown]>([
    ['the values of a Map', member => new Map([[1, member]])],
    ['the keys of a Map', member => new Map([[member, 1]])],
    ['a Set', member => new Set([member])],
    ['the cause of an Error', cause => new Error('failed', { cause })],
    ['a class instance', member => Object.assign(new Box(), { member })],
  ])('structured() counts %s', (_, wrap) => {
    expectLimit(depth => encodeData(structured(), nested(depth, wrap)))
  })

  test('structured() counts a shared object where V8 writes it', () => {
    const chain = [{}]
    for (let i = 0; i < 1000; i++) chain.push({ previous: chain.at(-1) })

    expect(() => encodeData(structured(), chain)).not.toThrow()
    expect(() => encodeData(structured(), chain.toReversed())).toThrow(tooDeep)
  })

  test('a custom encoding may store a cycle', () => {
    const cycle: unknown[] = []
    cycle.push(cycle)
    expect(() => encodeData({ ...custom, encode: serialize }, cycle)).not.toThrow()
  })

  test('brackets in strings and beside each other are not depth', () => {
    const brackets = '['.repeat(1000)
    expect(isJsonTooDeep(JSON.stringify([brackets, `"${brackets}`, '\\', brackets, Array(1000).fill([])]))).toBe(false)
    expect(isJsonTooDeep(JSON.stringify([']'.repeat(1000), '\\', nested(MAX_DEPTH)]))).toBe(true)
  })

  test('the append command has the limit', () => {
    expectLimit(depth => payloadConverter('json', {})(Buffer.from(nestedJson(depth))))
  })

  test('each argument of a call has the limit', () => {
    expect(() => encodeCall({ name: 'f', timeoutMs: 1, args: [nested(MAX_DEPTH)] })).not.toThrow()
    expect(() => encodeCall({ name: 'f', timeoutMs: 1, args: [nested(MAX_DEPTH + 1)] })).toThrow(
      `${MAX_DEPTH} levels deep`,
    )
  })
})

describe('entries that were stored beyond the limit', () => {
  async function logWith(encoding: Encoding<unknown>, stored: Uint8Array) {
    const storage = new MemoryStorage()
    const raw = await openMemoryWal({ storage, encoding: { ...bytes(), name: encoding.name } })
    await raw.append(stored)
    await raw.close()
    return openMemoryWal({ storage, encoding })
  }
  const depth = MAX_DEPTH + 50
  const value = JSON.parse(nestedJson(depth))
  const SOURCES = {
    json: () => logWith(json(), Buffer.from(nestedJson(depth))),
    upcast: () => logWith(json({ upcast: each => each }), Buffer.from(nestedJson(depth))),
    structured: () => logWith(structured(), serialize(value)),
  }
  const pairs = Object.entries(SOURCES).flatMap(([from, open]) =>
    Object.entries(ENCODINGS).map(([to, encoding]) => ({ from, to, open, encoding })),
  )

  test.each(pairs)('are copied and dead-lettered from $from to $to', async ({ open, encoding }) => {
    await using wal = await open()
    await using copy = await openMemoryWal({ encoding })
    await wal.append('later')
    await copyWal(wal, copy)
    expect((await copy.replay().toArray()).map(({ data }) => data)).toEqual([value, 'later'])

    await using deadLetter = await openMemoryWal({ encoding })
    const running = wal
      .consumer('c')
      .run(() => Promise.reject(new Error('refused')), { onError: () => 'dead-letter', deadLetter })
    await Promise.race([running, wal.waitForProcessed('c', 2)])
    expect((await deadLetter.get(1)).data).toEqual(value)
  })

  test('are emitted in their encoding if JSON cannot hold them', async () => {
    const stored = serialize(nested(depth, member => new Set([member])))
    await using wal = await logWith(structured(), stored)
    const [line] = await wal.readable({ as: 'ndjson', from: 1, live: false }).toArray()
    expect(JSON.parse(String(line)).base64).toBe(stored.toString('base64'))
  })
})
