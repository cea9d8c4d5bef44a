// A schema without Standard JSON Schema gives an older entry no default, so a view that counts the field gains NaN.
import { firstValueFrom } from 'rxjs'
import * as v from 'valibot'
import { beforeEach, describe, expect, test, vi } from 'vitest'
import * as mini from 'zod/mini'
import { z } from 'zod/v3'
import { NanPlaces } from '../../../src/event-sourcing/scan-log/nan-places.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, json, openWal, snapshotStore, type WalFollower } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { fakeLogger } from '../../helpers/fake-logger.js'

type Sale = { cents: number; fee?: number }
type State = { net: number; rows: number[] }

const schema = z.object({ cents: z.number(), fee: z.number().default(0) })
const COMPLETE = { cents: 50, fee: 10 }
const SPOILED = { code: 'WAL_INVALID_ENTRY', index: 2, message: expect.stringContaining("lacks 'fee'") }
const LARGE = 10_000

let fileSystem: SimulatedFileSystem
beforeEach(() => {
  fileSystem = new SimulatedFileSystem()
})

const open = () => openWal('/log', { encoding: json<object>(), fileSystem })
const follow = (options: object) =>
  followWal('/log', { encoding: json<Sale>(options), fileSystem, logger: fakeLogger().logger })

function net(follower: WalFollower<Sale>, { size = 0, ...options }: { size?: number; saveIntervalMs?: number } = {}) {
  const initial = (): State => ({ net: 0, rows: Array(size).fill(0) })
  // A sale of nothing makes NaN without a missing field.
  const evolve = (state: State, { cents, fee }: Sale) =>
    Object.assign(state, { net: state.net + (cents || Number.NaN) - fee! })
  return scanLog(follower, 'net', { initial, evolve, directory: '/view', revision: 1, ...options })
}

async function replay(options: object, size = 0): Promise<number> {
  await using follower = await follow(options)
  return (await firstValueFrom(net(follower, { size }))).net
}

const withFee = { schema, upcast: (sale: Sale) => ({ fee: 0, ...sale }) }

test.each<[string, object, object?]>([
  ['Zod 3', { schema }],
  ['Zod 3 with validateOnRead', { schema, validateOnRead: true }],
  ['Zod Mini', { schema: mini.object({ cents: mini.number(), fee: mini._default(mini.number(), 0) }) }],
  ['Valibot', { schema: v.object({ cents: v.number(), fee: v.optional(v.number(), 0) }) }],
  ['an upcast that converts it', { schema, upcast: (sale: Sale) => ({ ...sale, fee: sale.fee! * 1 }) }],
  ['an upcast that renames', { schema, upcast: (sale: { old: number }) => ({ cents: sale.old, ...sale }) }, { old: 7 }],
])('stops a replay at an entry that lacks a default, and heals: %s', async (_, options, older = { cents: 7 }) => {
  await using wal = await open()
  await wal.appendBatch([COMPLETE, older])
  await expect(replay(options)).rejects.toMatchObject(SPOILED)
  expect(await replay({ schema, upcast: (sale: object) => ({ cents: 7, fee: 0, ...sale }) })).toBe(47)
})

test.each<[string, object]>([
  ['no entry lacks a field', { schema }],
  ['an upcast removes the field', { schema, upcast: ({ cents }: Sale) => ({ cents }) }],
  ['the schema rejects its own output', { schema: z.object({ Cents: z.number(), Fee: z.number().default(0) }) }],
])('saves NaN if %s', async (_, options) => {
  await using wal = await open()
  await wal.append({ cents: 0, fee: 1 })
  expect(await replay(options)).toBeNaN()
})

test('does not run the schema while the state gains no NaN', async () => {
  const check = vi.fn(() => true)
  await using wal = await open()
  await wal.appendBatch([COMPLETE, { cents: 7 }])
  expect(await replay({ ...withFee, schema: schema.refine(check) })).toBe(47)
  expect(check).not.toHaveBeenCalled()
})

describe('a running view', () => {
  /** Resolves once the view has emitted its first state, and `sale` is appended after that. */
  async function running(sale: Sale, options: Parameters<typeof net>[1]) {
    const [wal, follower] = [await open(), await follow({ schema })]
    await wal.append(COMPLETE)
    const [totals, errors]: [number[], unknown[]] = [[], []]
    net(follower, options).subscribe({ next: state => totals.push(state.net), error: error => errors.push(error) })
    await vi.waitUntil(() => totals.includes(40))
    await wal.append(sale)
    const savedIndex = async () => (await snapshotStore('/view/net', { fileSystem, revision: 1 }).load(wal))!.index
    const close = () => follower.close().then(() => wal.close())
    return { follower, totals, errors, savedIndex, [Symbol.asyncDispose]: close }
  }

  test('stops before it emits a small state with NaN', async () => {
    await using view = await running({ cents: 7 }, {})
    await vi.waitUntil(() => view.errors.length > 0)
    expect([view.errors[0], view.totals.includes(Number.NaN)]).toMatchObject([SPOILED, false])
  })

  test('stops before it saves a large state with NaN', async () => {
    await using view = await running({ cents: 7 }, { size: LARGE, saveIntervalMs: 1 })
    await vi.waitUntil(() => view.errors.length > 0)
    expect([view.errors[0], await view.savedIndex()]).toMatchObject([SPOILED, 1])
  })

  test('leaves a large state with NaN to its next start if the log closes', async () => {
    await using view = await running({ cents: 7 }, { size: LARGE })
    await vi.waitUntil(() => view.totals.includes(Number.NaN))
    await view.follower.close()
    await expect(replay({ schema }, LARGE)).rejects.toMatchObject(SPOILED)
    expect([view.errors, await replay(withFee, LARGE)]).toEqual([[], 47])
  })

  test.each([{}, { size: LARGE, saveIntervalMs: 1 }])('saves NaN of complete entries, with %o', async options => {
    await using view = await running({ cents: 0, fee: 1 }, options)
    await vi.waitUntil(() => view.totals.includes(Number.NaN))
    if (options.size === undefined) await view.follower.close()
    await vi.waitUntil(async () => (await view.savedIndex()) === 2)
    expect(view.errors).toEqual([])
  })
})

test('tells a new NaN in a typed array from the earlier ones', () => {
  const grid = Float64Array.of(Number.NaN, Number.NaN, 1)
  const earlier = new NanPlaces({ grid })
  grid[0] = 1
  expect(new NanPlaces({ grid }).exceeds(earlier)).toBe(false)
  grid[2] = Number.NaN
  expect(new NanPlaces({ grid }).exceeds(earlier)).toBe(true)
})
