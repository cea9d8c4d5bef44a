import { runInNewContext } from 'node:vm'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { CallRunner } from '../../src/extensions/calls/call-runner.js'
import type { Caller } from '../../src/extensions/shared/index.js'
import { aggregates, command, type Wal, WalError } from '../../src/index.js'
import { systemClock } from '../../src/util/clock.js'
import { deferred } from '../../src/util/waiters.js'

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

const CHANGED_BY_JSON: Record<string, unknown> = {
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

const THROWN: Record<string, unknown> = {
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

type Start = (serve: ReturnType<typeof testService>['serve']) => Promise<Caller<TestFunctions>>

/** The behavior of call() that no transport may change. `sizeLimit` returns the transport's size limit in bytes. */
export function callSuite(title: string, sizeLimit: () => number, start: Start): void {
  async function setUp() {
    const service = testService()
    return { ...service, limit: sizeLimit(), caller: await start(service.serve) }
  }
  const errorOf = (call: Promise<unknown>) => call.then(() => expect.unreachable()).catch(error => error)

  describe(title, () => {
    it('copies arguments and results, and allows an undefined result', async () => {
      const { caller, runs } = await setUp()
      const shared = { n: 1 }
      const value = { list: [shared, shared, null, 'é\ud800'], other: runInNewContext('({ a: [1] })'), no: undefined }
      const echoed = caller.call('echo', value)
      shared.n = 2

      expect(await echoed).toStrictEqual({ list: [{ n: 1 }, { n: 1 }, null, 'é\ud800'], other: { a: [1] } })
      expect(await caller.call('echo')).toBeUndefined()
      expect(await caller.call('echo', null)).toBeNull()
      expect(runs).toHaveLength(3)
    })

    it('refuses arguments that JSON would change or that are too large, and runs nothing', async () => {
      const { caller, runs, limit } = await setUp()
      for (const value of [...Object.values(CHANGED_BY_JSON), undefined])
        await expect(caller.call('echo', 1, value)).rejects.toThrow(
          /JSON would change .* arguments\[1\].*Nothing was run/,
        )
      expect(await errorOf(caller.call('echo', 'é'.repeat(limit / 2)))).toMatchObject({ code: 'WAL_ENTRY_TOO_LARGE' })
      expect(runs).toEqual([])

      const largest = 'x'.repeat(limit - 100)
      expect((await caller.call('echo', largest)) === largest).toBe(true)
    })

    it('says that the function ran if its result or error cannot be sent', async () => {
      const { caller, limit } = await setUp()
      const calls = Object.keys(CHANGED_BY_JSON).map(name => caller.call('result', name))
      calls.push(caller.call('text', limit), caller.call('fail', 'getter'))

      for (const error of await Promise.all(calls.map(errorOf)))
        expect(error).toMatchObject({
          code: 'WAL_OUTCOME_UNKNOWN',
          message: expect.stringMatching(/^Function '\w+' ran/),
        })
    })

    it('keeps the class, name, message, stack and JSON properties of an error', async () => {
      const { caller } = await setUp()
      const thrown = (name: string) => errorOf(caller.call('fail', name))

      const refusal = await thrown('refusal')
      expect(refusal).toBeInstanceOf(RangeError)
      expect({ ...refusal }).toEqual({ status: 409, details: { seats: ['12A'], next: null } })
      expect([refusal.message, refusal.cause.message]).toEqual(['Sold out', 'No seats'])
      expect(refusal.stack).toContain('call-suite')

      const conflict = await thrown('wal')
      expect(conflict).toBeInstanceOf(WalError)
      expect({ ...conflict }).toEqual({ ...(THROWN['wal'] as object) })
      expect(conflict.message).toBe((THROWN['wal'] as Error).message)

      expect(await thrown('named')).not.toBeInstanceOf(WalError)
      expect(await thrown('named')).toMatchObject({ name: 'WalError', message: 'Custom' })
      expect(await thrown('object')).toMatchObject({ status: 404, message: 'Missing' })
      expect(await thrown('string')).toMatchObject({ message: 'Plain text' })
      expect(await thrown('prototype')).toBeInstanceOf(Error)
    })

    it('treats inherited names as unknown functions', async () => {
      const { caller } = await setUp()
      for (const name of ['missing', 'constructor', 'toString', '__proto__', 'hasOwnProperty', '']) {
        const expected = { code: 'WAL_UNSUPPORTED', message: expect.stringContaining('everywhere before using it') }
        await expect(caller.call(name as 'echo')).rejects.toMatchObject(expected)
      }
      await expect(caller.call(['echo'] as never as 'echo')).rejects.toThrow(TypeError)
    })

    it('starts calls in order, and answers others while one is blocked', async () => {
      const { caller, runs, openGate } = await setUp()
      const blocked = caller.call('addAfterGate', 'a', 'last')
      const ids = Array.from({ length: 30 }, (_, i) => i)
      await Promise.all(ids.map(id => caller.call('add', `key-${id}`, id)))
      expect(runs).toEqual(['waiting', ...ids])

      openGate()
      expect(await blocked).toBe(1)
    })
  })
}
