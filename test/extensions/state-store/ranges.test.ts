import fc from 'fast-check'
import { expect, it, vi } from 'vitest'
import type { KeyRange } from '../../../src/extensions/state-store/index.js'
import { toQuery } from '../../../src/extensions/state-store/range.js'
import { Changes, State } from '../../../src/extensions/state-store/state.js'
import { until, walError } from '../../helpers/waiting.js'
import { setUp, upTo } from './helpers.js'

function select<Value>(model: Map<string, Value>, range: KeyRange): [string, Value][] {
  const { prefix = '', gt, gte, lt, lte, reverse, limit } = range
  const isAbove = (key: string) => (gte === undefined ? gt === undefined || key > gt : key >= gte)
  const isBelow = (key: string) => (lte === undefined ? lt === undefined || key < lt : key <= lte)
  const keys = [...model.keys()].filter(key => key.startsWith(prefix) && isAbove(key) && isBelow(key)).sort()
  return (reverse ? keys.reverse() : keys).slice(0, limit).map(key => [key, model.get(key)!])
}

it('reads ranges of the latest and of the committed state like a sorted array', () => {
  const key = fc.string({ unit: fc.constantFrom('a', 'b', '/', '\0', '\uffff'), maxLength: 2 })
  const sometimes = <T>(value: fc.Arbitrary<T>) => fc.oneof(fc.constant(undefined), fc.constant(undefined), value)
  const bound = sometimes(key)
  const bounds = { prefix: bound.map(prefix => prefix ?? ''), gt: bound, gte: bound, lt: bound, lte: bound }
  const range = fc.record({ ...bounds, reverse: fc.boolean(), limit: sometimes(fc.nat(3)) })
  const steps = fc.array(fc.tuple(key, fc.option(fc.nat(), { nil: undefined, freq: 3 }), range), { size: 'medium' })

  const property = fc.property(fc.tuple(steps, steps, steps), commits => {
    const [state, latest] = [new State(), new Map<string, number>()]
    let committed = latest
    for (const [number, steps] of commits.entries()) {
      const changes = new Changes()
      if (number === 1) committed = new Map(latest)
      if (number > 0) state.hide(changes)
      for (const [key, value, range] of steps) {
        const item = value === undefined ? undefined : { value, size: 1 }
        state.put(key, item, changes)
        if (value === undefined) latest.delete(key)
        else latest.set(key, value)
        expect(state.entries(toQuery('', range))).toEqual(select(latest, range))
        expect(state.committedEntries(toQuery('', range))).toEqual(select(committed, range))
        expect(state.committedEntries(toQuery('')).sort()).toEqual([...committed].sort())
        expect(state.getCommitted(key)?.value).toBe(committed.get(key))
      }
    }
  })
  fc.assert(property, { numRuns: 100 })
})

const scattered = (count: number) => upTo(count).map(number => String((number * 7919) % 20_011))

it('keeps the order while blocks split and disappear', () => {
  const [state, model] = [new State(), new Map<string, number>()]
  const all = scattered(12_000)
  // Fills the state, empties it, and starts again. The first blocks split before anything has sorted them.
  for (const [step, key] of [...all, ...all.toSorted(), ...all.slice(0, 100)].entries()) {
    expect(state.get(key)?.value).toBe(model.get(key))
    if (!model.delete(key)) model.set(key, step)
    state.put(key, model.has(key) ? { value: step, size: 1 } : undefined)
    expect(state.get(key)?.value).toBe(model.get(key))
    if (step < 9000 || step % 397 !== 0) continue

    const range = { gte: key.slice(0, step % 3), lt: step % 5 === 0 ? undefined : '77', reverse: step % 2 === 0 }
    expect(state.entries(toQuery('', range)).join()).toBe(select(model, range).join())
  }
  expect(state.size).toBe(model.size)
})

it.each([false, true])('splits large blocks for a first read (reverse: %s)', reverse => {
  const model = new Map(scattered(20_000).map(key => [key, 0]))
  for (const range of [{}, { gt: '15', lte: '3', limit: 4000 }, { prefix: '777' }, { gte: '5', lt: '4' }]) {
    const state = new State()
    for (const key of model.keys()) state.put(key, { value: 0, size: 1 })
    const last = [...model.keys()].at(-1)!
    state.get(last)
    expect(state.entries(toQuery('', { ...range, reverse })).join()).toBe(select(model, { ...range, reverse }).join())
    state.put(last, undefined)
    expect(state.get(last)).toBeUndefined()
  }
})

it('scans every key that stays, with its current value, while blocks split and disappear', () => {
  const state = new State()
  const all = scattered(20_000)
  const [old, fresh] = ['old', 'new'].map(value => ({ value, size: 1 }))
  for (const key of all) state.put(key, old)
  const seen = new Map<string, unknown>()
  for (const [key, item] of state.scan()) {
    seen.set(key, item!.value)
    if (seen.size !== 10) continue
    for (const each of all) state.put(each, each < '5' ? undefined : fresh)
    for (const each of all) if (each >= '5') state.put(`${each}+`, fresh)
  }
  expect([...seen.keys()].filter(key => key < '5').length).toBeLessThanOrEqual(10)
  expect(all.filter(key => key >= '5' && seen.get(key) !== 'new')).toEqual([])
})

it('sorts only a bounded part of the keys for a first read', async () => {
  const { store } = await setUp()
  await store.update(tx => scattered(10_000).map(key => tx.set(`due/${key}`, 0)))
  const sort = vi.spyOn(Array.prototype, 'sort')
  const first = store.keys({ prefix: 'due/', limit: 2 })
  const sorted = sort.mock.contexts.flat().length
  sort.mockRestore()
  expect(first).toEqual(
    scattered(10_000)
      .map(key => `due/${key}`)
      .sort()
      .slice(0, 2),
  )
  expect(sorted).toBeLessThan(2000)
})

it('gives tx its own changes, and the store only the committed ones', async () => {
  const { store, changelog } = await setUp()
  await store.update(tx => upTo(4).map(n => tx.set(`k${n}`, n)))
  const range = { prefix: 'k', gt: 'k1', reverse: true, limit: 2 }
  changelog.setDisk('held')
  const update = store.update(tx => {
    tx.delete('k4')
    tx.set('k5', 5)
    return tx.keys(range)
  })
  await until(() => changelog.lastIndex > changelog.committedIndex)
  const during = store.keys(range)
  changelog.setDisk('ok')
  expect([during, await update, store.keys(range)]).toEqual([
    ['k4', 'k3'],
    ['k5', 'k3'],
    ['k5', 'k3'],
  ])
  for (const limit of [-1, Infinity]) expect(store.keys({ limit })).toHaveLength(4)
})

it('refuses a number as a bound, an unknown option and a fraction as the limit', async () => {
  const { store } = await setUp()
  expect(() => store.keys({ lt: 5 as never })).toThrow('padStart')
  expect(() => store.entries(null as never)).toThrow('a prefix or a range')
  for (const range of [{ start: 'a' }, { limit: 1.5 }])
    await walError(
      store.update(tx => tx.keys(range)),
      'WAL_INVALID_OPTION',
    )
})

it.each([undefined, { prefix: undefined }])('refuses the undefined prefix in %o', async range => {
  const { store } = await setUp()
  for (const call of ['keys', 'entries'] as const) {
    expect(() => store[call](range)).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
    await walError(
      store.update(tx => tx[call](range)),
      'WAL_INVALID_OPTION',
    )
    expect(store[call]()).toEqual([])
  }
})
