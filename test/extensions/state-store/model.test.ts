import fc from 'fast-check'
import { expect, it } from 'vitest'
import { openStateStore, type StateTransaction } from '../../../src/extensions/state-store/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { dataOf, emitTooMuch, logAt, SMALL_BATCHES } from './helpers.js'

const key = fc.string({ unit: fc.constantFrom('a', 'b'), maxLength: 2 })
const transaction = fc.record({
  /** Undefined deletes the key. */
  changes: fc.array(fc.tuple(key, fc.oneof(fc.constantFrom(undefined, null), fc.constant(undefined), fc.nat()))),
  prefix: key,
  end: fc.constantFrom('return', 'emit', 'throw', 'refused result'),
})
const round = fc.record({
  concurrent: fc.array(transaction, { maxLength: 6 }),
  afterward: fc.constantFrom('nothing', 'compact', 'reopen', 'power loss'),
  seed: fc.nat(),
})
type Plan = typeof transaction extends fc.Arbitrary<infer T> ? T : never

function read(reader: Pick<StateTransaction, 'get' | 'has' | 'keys' | 'entries'>, prefix: string) {
  const entries = reader.entries(prefix)
  return { value: reader.get(prefix), has: reader.has(prefix), keys: reader.keys(prefix), entries }
}

function readMap(map: Map<string, unknown>, prefix: string) {
  const keys = [...map.keys()].filter(key => key.startsWith(prefix)).sort()
  return { value: map.get(prefix), has: map.has(prefix), keys, entries: keys.map(key => [key, map.get(key)]) }
}

/** Reads after every change. */
function applyChanges(target: Pick<StateTransaction, 'set' | 'delete'>, { changes }: Plan, look: () => unknown) {
  return changes.map(([key, value]) => {
    if (value === undefined) target.delete(key)
    else target.set(key, value)
    return look()
  })
}

function runPlan(tx: StateTransaction, plan: Plan) {
  const seen = applyChanges(tx, plan, () => read(tx, plan.prefix))
  if (plan.end !== 'return') tx.emit(tx.keys())
  if (plan.end === 'refused result') emitTooMuch(tx)
  if (plan.end === 'throw') throw new Error('planned')
  return seen
}

class Model {
  state = new Map<string, unknown>()
  readonly results: unknown[] = []

  run(plan: Plan) {
    if (plan.end === 'throw') return 'planned'
    if (plan.end === 'refused result') return 'WAL_BATCH_TOO_LARGE'
    const seen = applyChanges(this.state, plan, () => readMap(this.state, plan.prefix))
    if (plan.end === 'emit') this.results.push([...this.state.keys()].sort())
    return seen
  }
}

async function start(disk: SimulatedFileSystem) {
  const [changelog, output] = [
    await logAt(disk, '/state', { sync: 'never' }),
    await logAt(disk, '/out', { sync: 'never', ...SMALL_BATCHES }),
  ]
  return { disk, changelog, output, store: await openStateStore(changelog, { output }) }
}

it('behaves like a Map under serial transactions, through refusals, rewrites and restarts', async () => {
  const property = fc.asyncProperty(fc.array(round), async rounds => {
    const model = new Model()
    let system = await start(new SimulatedFileSystem())
    for (const { concurrent, afterward, seed } of rounds) {
      const { disk, store, changelog, output } = system
      const outcomes = concurrent.map(plan =>
        store.update(tx => runPlan(tx, plan)).catch(error => error.code ?? error.message),
      )
      expect(await Promise.all(outcomes)).toEqual(concurrent.map(plan => model.run(plan)))

      if (afterward === 'compact') await store.compact()
      if (afterward === 'reopen') system.store = await store.close().then(() => openStateStore(changelog, { output }))
      if (afterward === 'power loss') system = await start(disk.crash({ seed }))
      for (const prefix of ['', 'a']) expect(read(system.store, prefix)).toEqual(readMap(model.state, prefix))
      expect(await dataOf(system.output)).toEqual(model.results)
    }
  })
  await fc.assert(property, { numRuns: IS_SOAK ? 400 : 25 })
})
