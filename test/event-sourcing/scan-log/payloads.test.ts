// Whoever chooses a payload must not be able to keep a view of plain data from saving, and so from starting.
import { firstValueFrom } from 'rxjs'
import { describe, expect, test } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { json, openWal, structured } from '../../../src/index.js'
import { type ScanLogOptions, scanLog } from '../../../src/rxjs.js'

type Fields = Record<string, unknown>

/** Returns the state of a second start, which has loaded the snapshot of the first. */
async function restartWith(payloads: unknown[], options: ScanLogOptions<Fields, Fields>): Promise<Fields> {
  const fileSystem = new SimulatedFileSystem()
  async function start(values: unknown[], evolve: typeof options.evolve) {
    await using wal = await openWal('/log', { encoding: json<Fields>(), fileSystem })
    await wal.appendBatch(values as Fields[])
    return await firstValueFrom(scanLog(wal, 'view', { ...options, evolve }))
  }
  await start(payloads, options.evolve)
  return start([], () => expect.fail('The snapshot lacks an entry'))
}

describe.each([
  ['the default encoding', undefined],
  ['json()', json<Fields>()],
])('a view with %s', (_name, encoding) => {
  const merging = {
    initial: () => ({}),
    evolve: (state: Fields, change: Fields) => Object.assign(state, change),
    encoding,
  }

  test.each([
    '{"__proto__":{"isAdmin":true}}',
    '{"__proto__":["tea"]}',
    '{"__proto__":{"constructor":"x","__proto__":{}}}',
    '{"__proto__":null}',
    '{"constructor":{"name":1},"toJSON":1,"then":1,"length":4294967295,"4294967294":1}',
    '{"text":"\\ud800\\u0000"}',
  ])('saves the fields of a state that has merged %s', async text => {
    const { __proto__: _, ...fields } = JSON.parse(text)
    expect(JSON.stringify(await restartWith([JSON.parse(text)], merging))).toBe(JSON.stringify(fields))
    expect((await restartWith([{ id: 1 }, JSON.parse(text)], merging)).id).toBe(1)
  })

  test('saves a state that contains the deepest payload', async () => {
    const payload = { list: JSON.parse('['.repeat(255) + ']'.repeat(255)) }
    const evolve = (_: Fields, data: Fields) => ({ orders: [data] })
    expect(await restartWith([payload], { ...merging, evolve })).toEqual({ orders: [payload] })
  })

  test('refuses a state that is too deep', async () => {
    const starting = restartWith(Array(600).fill({}), { ...merging, evolve: previous => ({ previous }) })
    await expect(starting).rejects.toThrow('512 levels deep')
  })
})

describe('an object whose prototype is data', () => {
  const defaults = Object.assign(Object.create({ currency: 'EUR' }), { limit: 5 })

  test.each([
    ['the default encoding', undefined],
    ['structured()', structured<Fields>()],
  ])('keeps what it inherits in a state with %s', async (_name, encoding) => {
    const evolve = (state: Fields, { user }: Fields) => ({ ...state, [user as string]: Object.create(defaults) })
    const { ann, bob } = await restartWith([{ user: 'ann' }, { user: 'bob' }], {
      initial: () => ({}),
      evolve,
      encoding,
    })
    const { limit, currency } = ann as Fields
    expect([limit, currency, Object.keys(ann as Fields)]).toEqual([5, 'EUR', []])
    expect(Object.getPrototypeOf(ann)).toBe(Object.getPrototypeOf(bob))
  })

  test('is refused as an entry that json() would store as {}', async () => {
    await using wal = await openWal('/log', { encoding: json(), fileSystem: new SimulatedFileSystem() })
    await expect(wal.append(Object.create(defaults))).rejects.toMatchObject({ code: 'WAL_INVALID_ENTRY' })
  })
})
