import { runInNewContext } from 'node:vm'
import { describe, expect, it } from 'vitest'
import type { Caller } from '../../src/extensions/shared/index.js'
import { WalError } from '../../src/index.js'
import { CHANGED_BY_JSON, type TestFunctions, THROWN, testService } from '../helpers/shared/test-service.js'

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
      expect(refusal.stack).toBe((THROWN['refusal'] as Error).stack)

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
