import { describe, expect, it } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { type Encoding, json, structured } from '../../src/index.js'

/** The classes are text, so that no compiler rewrites their private members. */
const instanceOf = (members: string, base = 'Object') =>
  new Function(`return new (class Money extends ${base} { currency = 'EUR'; ${members} })()`)()

const AMOUNT = '#cents = 1; get cents() { return this.#cents }'

describe.each<[string, Encoding<unknown>]>([
  ['json()', json()],
  ['structured()', structured()],
])('%s', (_, encoding) => {
  it.each([
    ['behind a getter', instanceOf(AMOUNT)],
    ['that only a static method reads', instanceOf('#größe = 1; static of(money) { return money.#größe }')],
    ['in its base class', instanceOf('', `class { ${AMOUNT} }`)],
    ['that TypeScript has compiled', instanceOf('get cents() { return __classPrivateFieldGet(this, _cents, "f") }')],
  ])('refuses an instance with a private field %s', async (_, price) => {
    await using wal = await openMemoryWal({ encoding })
    const refusal = { code: 'WAL_INVALID_ENTRY', message: expect.stringMatching(/Money.*#private/) }
    await expect(wal.append({ prices: [price] })).rejects.toMatchObject(refusal)
    expect(wal.lastIndex).toBe(0)
  })

  it.each([
    ['a private method', '#check() {} check() { [1].map(this.#check); this.#check() }'],
    ['a private getter', 'get #name() { return this.currency } toString() { return this.#name }'],
    ['a static private field', 'static #made = 0; static count() { return this.#made }'],
    ['a # in a text', "color() { return '#fff' }"],
  ])('stores an instance with %s', async (_, members) => {
    await using wal = await openMemoryWal({ encoding })
    expect((await wal.get(await wal.append(instanceOf(members)))).data).toEqual({ currency: 'EUR' })
  })
})

it('stores the toJSON() of an instance with a private field', async () => {
  await using wal = await openMemoryWal({ encoding: json() })
  const price = instanceOf(`${AMOUNT} toJSON() { return this.#cents }`)
  expect((await wal.get(await wal.append({ price }))).data).toEqual({ price: 1 })
})
