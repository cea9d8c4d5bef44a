import { type } from 'arktype'
import * as v from 'valibot'
import { expectTypeOf, test } from 'vitest'
import { z } from 'zod'
import { bytes, json, text } from '../../src/codec/encodings/encoding.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import type { Encoding, JsonOptions, StandardSchema, Stored, Wal } from '../../src/index.js'

interface Flight {
  origin: string
  delay: number
}

test('built-in encodings declare their input and output types', () => {
  expectTypeOf(bytes()).toEqualTypeOf<Encoding<Uint8Array | string, Buffer>>()
  expectTypeOf(text()).toEqualTypeOf<Encoding<string>>()
  expectTypeOf(json<Flight>()).toEqualTypeOf<Encoding<Flight>>()
  expectTypeOf(json()).toEqualTypeOf<Encoding<unknown>>()
})

test('json infers the type from a schema of any vendor', () => {
  expectTypeOf(json({ schema: z.object({ origin: z.string(), delay: z.number() }) })).toEqualTypeOf<Encoding<Flight>>()
  expectTypeOf(json({ schema: v.object({ origin: v.string(), delay: v.number() }) })).toEqualTypeOf<Encoding<Flight>>()
  expectTypeOf(json({ schema: type({ origin: 'string', delay: 'number' }) })).toEqualTypeOf<Encoding<Flight>>()
})

interface Session {
  id: string
  endsAt: Date
}
type StoredSession = { id: string; endsAt: string }
type Read<E> = E extends Encoding<never, infer Out> ? Out : never

test('json types a Date as a string for readers, and as a Date for writers', () => {
  expectTypeOf(json<Session>()).toEqualTypeOf<Encoding<Session, StoredSession>>()
  expectTypeOf(json<Session>({ lossy: true })).toEqualTypeOf<Encoding<Session, StoredSession>>()
  expectTypeOf(json<Session>({ validateOnRead: false })).toEqualTypeOf<Encoding<Session, StoredSession>>()
  expectTypeOf(json<Session>({ upcast: stored => stored as Session })).toEqualTypeOf<Encoding<Session>>()
})

test('Stored follows toJSON() through objects, lists and unions, and drops methods', () => {
  class Money {
    cents = 0
    add(): void {}
  }
  type Deep<T> = { a: { b: { c: { d: { e: { f: { g: T } } } } }[] } }
  type Tree<T> = { at: T; children: Tree<T>[] }

  expectTypeOf<Stored<Date | null>>().toEqualTypeOf<string | null>()
  expectTypeOf<Stored<{ at?: Date; url: URL }>>().toEqualTypeOf<{ at?: string; url: string }>()
  expectTypeOf<Stored<readonly [Date, number]>>().toEqualTypeOf<readonly [string, number]>()
  expectTypeOf<Stored<Record<string, Date[]>>>().toEqualTypeOf<Record<string, string[]>>()
  expectTypeOf<Stored<Session | Flight>>().toEqualTypeOf<StoredSession | Flight>()
  expectTypeOf<Stored<{ toJSON(key: string): Session }>>().toEqualTypeOf<StoredSession>()
  expectTypeOf<Stored<{ price: Money; extra: unknown }>>().toEqualTypeOf<{ price: { cents: number }; extra: unknown }>()
  expectTypeOf<Stored<Tree<Date>>['children'][0]['at']>().toEqualTypeOf<string>()
  const deep = json<Deep<Date>>()
  expectTypeOf<Read<typeof deep>>().toEqualTypeOf<Deep<string>>()
})

test('a log cannot be given a type with a Date in any other place', async () => {
  // @ts-expect-error Readers get a string.
  await using named = await openMemoryWal<Session>({ encoding: json() })
  // @ts-expect-error Readers get a string.
  await using declared: Wal<Session> = await openMemoryWal({ encoding: json() })
  // @ts-expect-error Readers get a string.
  const encoding: Encoding<Session> = json()
  await using wal: Wal<Stored<Session>, Session> = await openMemoryWal({ encoding: json<Session>() })
  expectTypeOf([named, declared, encoding, wal]).toBeArray()
})

test('generic wrappers of json compile', () => {
  const plain = <T>(): Encoding<T> => json<T>()
  const inferred = <T extends object>(): Encoding<T> => json()
  const withOptions = <T>(options: JsonOptions<T>): Encoding<T> => json(options)
  const withSchema = <T>(schema: StandardSchema<T>): Encoding<T> => json({ schema })
  const withZod = <T>(schema: z.ZodType<T, T>): Encoding<T> => json({ schema })
  const withAnyZod = <S extends z.ZodType>(schema: S): Encoding<z.input<S>> => json<z.input<S>>({ schema })
  const inEnvelope = <T>(): Encoding<{ id: string; body: T }> => json<{ id: string; body: T }>()
  expectTypeOf([plain, inferred, withOptions, withSchema, withZod, withAnyZod, inEnvelope]).toBeArray()
})

test("gives a generic wrapper the schema's output type", () => {
  const encodingOf = <S extends z.ZodType>(schema: S): Encoding<z.input<S>, z.output<S>> => json({ schema })
  const encoding = encodingOf(z.object({ a: z.number().default(1) }))
  expectTypeOf(encoding.decode).returns.toEqualTypeOf<{ a: number }>()
})
