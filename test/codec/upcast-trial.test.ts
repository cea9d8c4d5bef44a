import { randomUUID } from 'node:crypto'
import { describe, expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { type Encoding, type EntryMetadata, json } from '../../src/index.js'
import { upcastTrialSuite, WRITES, WRITES_OF_ONE_WRITER } from '../helpers/upcast-trial-suite.js'

async function open(encoding: Encoding<unknown>) {
  const wal = await openMemoryWal({ encoding })
  onTestFinished(() => wal.close())
  return wal
}

describe('json()', () => upcastTrialSuite([...WRITES, ...WRITES_OF_ONE_WRITER], open))

describe('an encoding that wraps json()', () =>
  upcastTrialSuite([...WRITES, ...WRITES_OF_ONE_WRITER], ({ encode, decode }) =>
    open({ name: 'wrapped', encode: data => Buffer.from(encode(data)), decode: stored => decode(stored) }),
  ))

const withDate = (stored: unknown) => ({ ...(stored as object), at: new Date((stored as { at: string }).at) })
const at = new Date(1000)

it('stores a masked secret beside a Date that the upcast revives', async () => {
  const card = z.string().length(16)
  const schema = z.object({ at: z.coerce.date(), card: card.transform(digits => digits.slice(-4)) })
  const encoding = json<unknown>({ schema, upcast: withDate })
  const stored = Buffer.from(encoding.encode({ at: 1000, card: '1111222233334444' }))
  expect(String(stored)).toBe('{"at":"1970-01-01T00:00:01.000Z","card":"4444"}')
  expect(encoding.decode(stored)).toEqual({ at, card: '4444' })
})

it('refuses a given Date that the schema would coerce, unless the upcast revives it', () => {
  const schema = z.object({ at: z.coerce.date() })
  expect(() => json({ schema }).encode({ at })).toThrow('data.at cannot be stored')
  expect(() => json({ schema, upcast: withDate }).encode({ at })).not.toThrow()
})

it('lets validateOnRead check the Date that the upcast has revived', async () => {
  const wal = await open(json<unknown>({ schema: z.object({ at: z.date() }), upcast: withDate, validateOnRead: true }))
  expect((await wal.get(await wal.append({ at }))).data).toEqual({ at })
})

it('lets the upcast convert a field that the schema only checks or fills', async () => {
  const schema = z.object({ n: z.string().transform(Number), at: z.iso.datetime() })
  const wal = await open(json<unknown>({ schema, upcast: withDate }))
  expect((await wal.get(await wal.append({ n: '1', at: at.toJSON() }))).data).toEqual({ n: 1, at })

  const filling = json({ schema: z.object({ at: z.number().default(() => Date.now()) }), upcast: withDate })
  expect(() => filling.encode({})).not.toThrow()
})

describe.each<[string, z.ZodType, unknown]>([
  ['a Date', z.date(), at],
  ['a boolean from text', z.stringbool(), 'yes'],
])('beside %s, whose stored form the schema rejects', (_, other, given) => {
  function roundTrip(schema: z.ZodType, record: object, convert: (stored: { n: number }) => unknown) {
    const upcast = (stored: unknown) => {
      const row = stored as { n: number; other: string }
      return { other: given === at ? new Date(row.other) : row.other, n: convert(row) }
    }
    const { encode, decode } = json<unknown>({ schema, upcast })
    return decode(Buffer.from(encode({ other: given, ...record })))
  }
  const inMs = ({ n }: { n: number }) => n * 1000

  it.each<[string, z.ZodType, object]>([
    ['a default', z.number().default(5), { unlisted: 1 }],
    ['a coerced number', z.coerce.number(), { n: '5' }],
  ])('lets the upcast convert %s', (_, n, record) => {
    expect(roundTrip(z.object({ other, n }), record, inMs)).toMatchObject({ n: 5000 })
  })

  it('refuses an upcast that repeats a change of unit', () => {
    const schema = z.object({ other, n: z.number().transform(n => n * 1000) })
    expect(() => roundTrip(schema, { n: 5 }, inMs)).toThrow('data.n cannot be stored')
  })

  it.each([z.number(), z.number().default(0)])('refuses an upcast that repeats it after a rename', seconds => {
    const schema = z.object({ other, seconds }).transform(({ other, seconds }) => ({ other, n: seconds * 1000 }))
    expect(() => roundTrip(schema, { seconds: 5 }, inMs)).toThrow('data.n cannot be stored')
  })
})

it('refuses an upcast that repeats a conversion by hand', () => {
  const schema = z.object({ amount: z.string().transform(euros => Number(euros) * 100) })
  const upcast = (stored: unknown) => ({ amount: Number((stored as { amount: string }).amount) * 100 })
  expect(() => json({ schema, upcast }).encode({ amount: '1.5' })).toThrow('data.amount cannot be stored')
})

it('names the converted field and both steps, and not a generated id', () => {
  const schema = z.object({ id: z.string().default(randomUUID), cents: z.string().transform(Number) })
  const { encode } = json({ schema, upcast: stored => schema.parse(stored) })
  expect(() => encode({ cents: '1' })).toThrow(/data\.cents .*revive only what JSON cannot hold.*only check/)
})

it('does not apply the trial of a direct encode() to the next append', async () => {
  const upcast = (stored: unknown, { key }: EntryMetadata) => (key === undefined ? null : stored)
  json<unknown>({ schema: z.string().transform(Number), upcast }).encode('1')
  const wal = await open(json())
  expect(await wal.append(1)).toBe(1)
})
