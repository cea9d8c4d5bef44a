import { runInNewContext } from 'node:vm'
import { expect, test } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { type Encoding, json, structured } from '../../src/index.js'
import { walError } from '../helpers/waiting.js'

class Money {
  readonly #cents = 1250
  get cents(): number {
    return this.#cents
  }
}

test.each([
  ['Money', new Money()],
  ['URL', { links: [new URL('https://example.com')] }],
  ['Money', new Map([['price', new Set([new Money()])]])],
  ['Money', new Map([[new Money(), 1]])],
  ['Money', new Error('failed', { cause: new Money() })],
])('structured() rejects an instance of %s that it would store as {} (case %#)', async (name, value) => {
  await using wal = await openMemoryWal({ encoding: structured() })
  expect((await walError(wal.append(value), 'WAL_INVALID_ENTRY')).message).toContain(name)
})

class PaymentError extends Error {
  override get name(): string {
    return 'PaymentError'
  }
}

class LazyError extends Error {
  override get message(): string {
    return 'computed'
  }
}

const withUnit = (value: object) => Object.assign(value, { unit: 'ms' })

test.each([
  ['name, code, status', Object.assign(new Error('declined'), { name: 'PaymentError', code: 'card', status: 402 })],
  ['name', new PaymentError('declined')],
  ['message', new LazyError()],
  ['code', Object.defineProperty(new TypeError('hidden'), 'code', { value: 7 })],
  ['code', new Error('outer', { cause: Object.assign(new Error('inner'), { code: 'ECONNRESET' }) })],
  ['code', runInNewContext('Object.assign(new Error(), { code: 1 })')],
  ['name, errors', new AggregateError([new Error('first')])],
  ['lastIndex', Object.assign(/a/g, { lastIndex: 1 })],
  ...[
    new Map(),
    new Set(),
    new Date(0),
    /a/,
    new ArrayBuffer(2),
    new DataView(new ArrayBuffer(2)),
    Buffer.of(1, 2),
    Buffer.alloc(1000),
    Float64Array.of(Number.NaN),
    Object('text'),
    Object(1),
  ].map((value): [string, object] => ['unit', withUnit(value)]),
])('structured() rejects a built-in type that would lose %s (case %#)', async (names, value) => {
  await using wal = await openMemoryWal({ encoding: structured() })
  const error = await walError(wal.append({ steps: [new Map([['last', value]])] }), 'WAL_INVALID_ENTRY')
  expect(error.message).toContain(`without these properties: ${names}.`)
})

test('structured() rejects a DOMException, whose name and code are not cloned', async () => {
  await using wal = await openMemoryWal({ encoding: structured() })
  await walError(wal.append({ reason: AbortSignal.abort().reason }), 'WAL_INVALID_ENTRY')
})

test('structured() keeps standard errors with their causes, and the properties of an array', () => {
  const error = new RangeError('too far', { cause: new Error('root', { cause: { code: 7 } }) })
  const value = [error, withUnit([1]), Object('text'), Float64Array.of(Number.NaN)]
  const { encode, decode } = structured()
  expect(decode(Buffer.from(encode(value)))).toStrictEqual(value)
})

test('structured() accepts empty plain objects, built-in types and instances with public fields', () => {
  class Point {
    x = 1
  }
  const builtIn = [new Date(0), /a/, new Map(), new Set(), new ArrayBuffer(0), Buffer.of(), Object(1n), new Error('e')]
  const value = { point: new Point(), empty: [{}, Object.create(null), runInNewContext('({})')], builtIn, self: {} }
  value.self = value
  const { encode, decode } = structured()
  expect(decode(Buffer.from(encode(value)))).toMatchObject({ point: { x: 1 }, empty: [{}, {}, {}] })
})

test('upcast receives the metadata if another encoding wraps json()', async () => {
  const inner = json<unknown>({ upcast: (value, { index, headers }) => [value, index, headers?.schema] })
  const encoding: Encoding<unknown> = {
    name: 'reversed-json',
    encode: data => inner.encode(data).reverse(),
    decode: stored => inner.decode(Buffer.from(stored).reverse()),
  }
  await using wal = await openMemoryWal({ encoding })
  await wal.append('a', { key: 'k', headers: { schema: '2' } })
  const consumed = (await wal.consumer('c').chunks().next()).value!
  const reads = [await wal.get(1), ...(await wal.replay().toArray()), ...(await wal.replay({ key: 'k' }).toArray())]
  expect([...reads, ...consumed].map(({ data }) => data)).toEqual(Array(4).fill(['a', 1, '2']))
})
