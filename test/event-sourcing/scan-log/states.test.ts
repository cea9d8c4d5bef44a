// A state either comes back from its snapshot as it was, or is refused with a remedy that works.
import { firstValueFrom } from 'rxjs'
import { expect, test } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type Encoding, json, openWal, structured } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { walError } from '../../helpers/waiting.js'

type State = { value?: unknown }

/** Returns a program whose view stores `value` at its only entry. Each call is a restart. */
function programWith(value: unknown) {
  const fileSystem = new SimulatedFileSystem()
  return async (encoding?: Encoding<State>) => {
    await using wal = await openWal('/log', { fileSystem, logger: fakeLogger().logger })
    if (wal.lastIndex === 0) await wal.append('entry')
    const view = scanLog(wal, 'view', { initial: (): State => ({}), evolve: () => ({ value }), encoding })
    return (await firstValueFrom(view)).value
  }
}

const builtIns: (new (...args: never[]) => object)[] = [Map, Set, Date, RegExp, ArrayBuffer, Float64Array, Error]

test.each([
  ...builtIns.map(Base => ({ Base, name: Base.name })),
  { Base: Map, name: 'Cache' },
  { Base: Error, name: 'TypeError' },
  { Base: Uint8Array, name: 'Buffer' },
] as { Base: new () => object; name: string }[])(
  'refuses a subclass of $Base.name whose name and tag are $name',
  async ({ Base, name }) => {
    class Subclass extends Base {}
    Object.defineProperty(Subclass, 'name', { value: name })
    Object.defineProperty(Subclass.prototype, Symbol.toStringTag, { value: name })
    await expect(programWith(new Subclass())()).rejects.toThrow('without its class')
  },
)

test('restores the built-in types themselves', async () => {
  const value = [...builtIns.map(Type => new Type()), Buffer.of(1), new TypeError('wrong')]
  const run = programWith(value)
  await run()
  expect(await run()).toEqual(value)
})

class Money {
  round = Math.round
}
const chainOf = (length: number): object => (length === 0 ? {} : { next: chainOf(length - 1) })

test.each([undefined, json<State>()])('saves a state that contains the deepest value of an entry', async encoding => {
  const deepest = chainOf(255)
  expect(() => json().encode(deepest)).not.toThrow()
  const run = programWith([deepest])
  await run(encoding)
  expect(await run(encoding)).toEqual([deepest])
  expect(() => json().encode([deepest])).toThrow('256 levels')
})

test.each([
  { problem: 'An instance of Money', value: new Money() },
  { problem: "The function 'compare'", value: { compare: () => 0 } },
  { problem: 'could not be cloned', value: [Symbol('id')] },
  { problem: '512 levels', value: chainOf(600) },
  { problem: 'An instance of Date', value: new Date(0), current: json<State>() },
  { problem: 'an instance of Map', value: new Map([[1, 2]]), current: json<State>() },
  { problem: 'a BigInt', value: 1n, current: json<State>() },
  { problem: 'Infinity', value: Infinity, current: json({ upcast: state => state as State }) },
])('leads from $problem to a wrapper of the current encoding', async ({ problem, value, current }) => {
  const run = programWith(value)
  const { message } = await walError(run(current), 'WAL_INVALID_ENTRY')
  expect(message).toContain(problem)
  expect(message).toContain('#objects-of-a-library')
  // The first would lose the value, and the second cannot load the view's snapshots.
  expect(message).not.toMatch(/lossy|structured\(\)/)

  const plain = current ?? structured<State>()
  const wrapper: Encoding<State> = {
    name: plain.name,
    encode: state => plain.encode({ value: state.value && 'converted' }),
    decode: bytes => ({ value: plain.decode(bytes).value && value }),
  }
  await run(wrapper)
  expect(await run(wrapper)).toBe(value)
})

test('accepts a Date with json({ lossy: true })', async () => {
  const run = programWith(new Date(0))
  await run(json({ lossy: true }))
  expect(await run(json({ lossy: true }))).toBe('1970-01-01T00:00:00.000Z')
})
