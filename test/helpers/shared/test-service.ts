import { onTestFinished, vi } from 'vitest'
import { CallRunner } from '../../../src/extensions/calls/call-runner.js'
import { aggregates, command, type Wal, WalError } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { deferred } from '../../../src/util/waiters.js'

/**
 * Makes the calls of these functions reach the owner as if they had waited `waitedMs`, however long they have really
 * taken. The owner refuses a call after a third of its timeout, which a loaded machine must not decide.
 */
export function setWait(waitedMs: number, ...names: (keyof TestFunctions)[]): void {
  const { run } = CallRunner.prototype
  const spy = vi.spyOn(CallRunner.prototype, 'run').mockImplementation(function (this: CallRunner, text, limit, since) {
    const isNamed = names.includes(JSON.parse(text).name)
    return run.call(this, text, limit, isNamed ? systemClock.monotonic() - waitedMs : since)
  })
  onTestFinished(() => spy.mockRestore())
}

/** A `serve` function, with the means to observe and block what it returns. */
export function testService() {
  const runs: unknown[] = []
  const gate = deferred<void>()
  function serve(owned: Wal<unknown>) {
    const counters = aggregates(owned, { initial: () => 0, evolve: count => count + 1 })
    async function add(key: string, id: unknown) {
      runs.push(id)
      const { value } = await command(owned, async ({ load, append }) => {
        append(key, id)
        return load(counters, key)
      })
      return value
    }
    return {
      add,
      count: async (key: string) => (await counters.load(key)).state,
      addAfterGate: async (key: string, id: unknown) => {
        runs.push('waiting')
        await gate.promise
        return add(key, id)
      },
      echo(...args: unknown[]) {
        runs.push(args)
        return args[0]
      },
      result: (name: string) => CHANGED_BY_JSON[name],
      text: (length: number) => 'x'.repeat(length),
      fail(name: string): never {
        throw THROWN[name]
      },
    }
  }
  return { serve, runs, openGate: () => gate.resolve() }
}

export type TestFunctions = ReturnType<ReturnType<typeof testService>['serve']>

const circular: Record<string, unknown> = {}
circular['self'] = circular

export const CHANGED_BY_JSON: Record<string, unknown> = {
  date: { when: new Date(0) },
  nan: [Number.NaN],
  infinity: Infinity,
  bigint: 1n,
  map: new Map([[1, 2]]),
  buffer: Buffer.from('a'),
  function: { run() {} },
  symbol: Symbol('a'),
  hole: [undefined],
  arrayWithProperty: Object.assign([1], { total: 7 }),
  arraySubclass: new (class Rows extends Array {})(),
  instance: new (class Money {
    cents = 1
  })(),
  toJSON: Object.defineProperty({}, 'toJSON', { value: () => 1 }),
  circular,
}

export const THROWN: Record<string, unknown> = {
  refusal: Object.assign(new RangeError('Sold out', { cause: new Error('No seats') }), {
    status: 409,
    details: { seats: ['12A'], next: null },
    socket: circular,
  }),
  named: Object.assign(new Error('Custom'), { name: 'WalError' }),
  wal: new WalError('WAL_WRONG_EXPECTED_VERSION', 'Conflict', { key: 'a', expected: 1, actual: 2 }),
  object: { status: 404, message: 'Missing' },
  string: 'Plain text',
  prototype: Object.defineProperty(new Error('Forged'), '__proto__', { value: { a: 1 }, enumerable: true }),
  getter: Object.defineProperty(new Error('Broken'), 'field', { get: () => JSON.parse(''), enumerable: true }),
}
