import { expect, expectTypeOf, it } from 'vitest'
import { z } from 'zod'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { aggregates, type Encoding, json } from '../../src/index.js'

it("types what is read with the schema's defaults, and what is appended without them", async () => {
  const schema = z.strictObject({ quantity: z.number().default(1) })
  const encoding = json({ schema, upcast: stored => ({ quantity: 1, ...(stored as object) }) })
  expectTypeOf(encoding).toEqualTypeOf<Encoding<z.input<typeof schema>, { quantity: number }>>()
  expectTypeOf(json({ schema })).toEqualTypeOf(encoding)
  // This upcast applies no defaults.
  const asStored = json({ schema, upcast: stored => stored as z.input<typeof schema> })
  expectTypeOf(asStored).toEqualTypeOf<Encoding<z.input<typeof schema>>>()

  await using wal = await openMemoryWal({ encoding })
  const carts = aggregates(wal, { initial: () => 0, evolve: (sum, { quantity }) => sum + quantity })
  expect(await carts.update('cart', () => [{}, { quantity: 2 }])).toMatchObject({ state: 3 })
})

it('types what is read by the upcast if the schema only checks', () => {
  const schema = z.object({ at: z.iso.datetime() })
  const encoding = json({ schema, upcast: stored => ({ at: new Date((stored as { at: string }).at) }) })
  expectTypeOf(encoding).toEqualTypeOf<Encoding<{ at: string }, { at: Date }>>()
})

const cause = new Error('unknown shape')
const failing = json({
  upcast(): unknown {
    throw cause
  },
})

it.each<[string, Encoding<unknown>]>([
  ['json()', failing],
  [
    'an encoding that wraps json()',
    { name: 'wrapped', encode: failing.encode, decode: stored => failing.decode(stored) },
  ],
])('names a failing upcast of %s, and not the encoding', async (_, encoding) => {
  await using wal = await openMemoryWal({ encoding })
  await wal.append(1)
  for (const read of [() => wal.get(1), () => wal.replay().toArray()]) {
    const error = await read().catch(error => error)
    expect(error).toMatchObject({ code: 'WAL_INVALID_ENTRY', index: 1 })
    expect(error.cause).toBe(cause)
    expect(error.message).toMatch(/upcast.*unknown shape/)
    expect(error.message).not.toContain('encoding')
  }
})

it('sets no statusCode if the schema refuses an append, because a framework would blame the client', async () => {
  await using wal = await openMemoryWal({ encoding: json({ schema: z.int() }) })
  const error = await wal.append(1.5).catch(error => error)
  expect([error.code, error.statusCode]).toEqual(['WAL_INVALID_ENTRY', undefined])
})
