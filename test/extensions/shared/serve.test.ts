import { Socket } from 'node:net'
import { describe, expect, expectTypeOf, it, onTestFinished, vi } from 'vitest'
import { type SharedWal, shareWal } from '../../../src/extensions/shared/index.js'
import { CALL_LIMIT } from '../../../src/extensions/shared/protocol.js'
import { aggregates, health, json, type Wal } from '../../../src/index.js'
import { callSuite } from '../../contract/call-suite.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { dataOf, eventually, sharedFixture } from '../../helpers/shared/fixture.js'
import { setWait, type TestFunctions, testService } from '../../helpers/shared/test-service.js'

type Service = SharedWal<unknown, unknown, TestFunctions>

function fixture() {
  const { share, ...rest } = sharedFixture()
  const service = testService()
  const join = (options: Parameters<typeof share>[0] = {}) =>
    share({ serve: service.serve, ...options }) as Promise<Service>
  return { ...rest, ...service, join }
}

describe.runIf(CAN_SHARE)('call() on a shared log', () => {
  callSuite(
    'in the owner',
    () => CALL_LIMIT.bytes,
    serve => fixture().join({ serve }),
  )
  callSuite(
    'in another member',
    () => CALL_LIMIT.bytes,
    async serve => {
      const { join } = fixture()
      await join({ serve })
      return join({ serve: undefined })
    },
  )

  it('infers names, arguments and results from serve', async () => {
    await using wal = await shareWal(fixture().directory, {
      encoding: json<{ n: number }>(),
      serve: owned => ({ add: (n: number, key?: string) => owned.append({ n }, { key }) }),
    })
    expectTypeOf(await wal.call('add', 1)).toEqualTypeOf<number>()
    // @ts-expect-error The argument has the wrong type.
    await wal.call('add', 'one')
    // @ts-expect-error There is no such function.
    await expect(wal.call('remove')).rejects.toMatchObject({ code: 'WAL_UNSUPPORTED' })
  })

  it('rejects, and releases the log, if serve() uses aggregates() beside retention', async () => {
    const { directory } = fixture()
    const serve = (owned: Wal<unknown>) => ({ load: aggregates(owned, { initial: () => 0, evolve: n => n + 1 }).load })
    const options = { encoding: json(), serve }
    await expect(shareWal(directory, { ...options, retention: { maxSegments: 2 } })).rejects.toThrow("has 'retention'")

    await using wal = await shareWal(directory, options)
    expect(await wal.call('load', 'order')).toEqual({ state: 0, version: 0 })
  })

  it('fails no call and repeats none during clean handovers', async () => {
    const { join, runs } = fixture()
    const owners = [await join(), await join(), await join()]

    let sent = 0
    const keepCalling = async (wal: Service) => {
      while (wal.status === 'open') await wal.call('add', `key-${sent}`, sent++)
    }
    const callers = owners.flatMap(wal => Array.from({ length: 4 }, () => keepCalling(wal)))
    for (let i = 0; i < owners.length; i++) {
      const goal = sent + 30
      await eventually(() => expect(sent).toBeGreaterThan(goal))
      await (await eventually(() => owners.find(wal => wal.isOwner) ?? expect.unreachable())).close()
    }
    await Promise.all(callers)

    const ids = Array.from({ length: sent }, (_, i) => i)
    const sorted = (values: unknown[]) => (values as number[]).toSorted((a, b) => a - b)
    expect(sorted(runs)).toEqual(ids)
    expect(sorted(await dataOf(await join()))).toEqual(ids)
  })

  it('lets a running function finish before it hands over, and serves others meanwhile', async () => {
    const { join, runs, openGate } = fixture()
    const [owner, other] = [await join(), await join()]
    const slow = other.call('addAfterGate', 'a', 'slow')
    await eventually(() => expect(runs).toEqual(['waiting']))

    const closing = owner.close()
    expect(await other.call('add', 'a', 'fast')).toBe(1)
    openGate()
    expect(await slow).toBe(2)
    await closing
    expect(await other.call('count', 'a')).toBe(2)
  })

  it('does not send a call to the next owner if its function outlasts close()', async () => {
    const { join, runs } = fixture()
    const owner = await join({ timeoutMs: 200 })
    const other = await join()
    const stuck = other.call('addAfterGate', 'a', 1).catch(error => error)
    await eventually(() => expect(runs).toEqual(['waiting']))

    await owner.close()
    expect(await stuck).toMatchObject({ code: 'WAL_OUTCOME_UNKNOWN', message: expect.stringContaining('gave up') })
    expect(await other.call('count', 'a')).toBe(0)
    expect(runs).toEqual(['waiting'])
  })

  it('keeps working after a function with large arguments never returns', async () => {
    const { join } = fixture()
    await join()
    const other = await join({ timeoutMs: 2000 })
    setWait(0, 'addAfterGate')
    const stuck = other.call('addAfterGate', 'a', 'x'.repeat(5 << 20))
    await expect(stuck).rejects.toMatchObject({ code: 'WAL_OUTCOME_UNKNOWN' })
    await eventually(async () => expect(await other.call('count', 'a')).toBe(0))
    expect(health(other).ok).toBe(true)
  })

  it('refuses a call that finds no free place in time, and never runs it', async () => {
    const { join, runs, openGate } = fixture()
    await expect(join({ maxRunningCalls: 0 })).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
    const owner = await join({ maxRunningCalls: 1 })
    const other = await join({ timeoutMs: 30_000 })
    const first = owner.call('addAfterGate', 'a', 1)
    await eventually(() => expect(runs).toEqual(['waiting']))

    setWait(9900, 'add')
    await expect(other.call('add', 'a', 2)).rejects.toMatchObject({ code: 'WAL_OVERLOADED' })
    expect(health(other).ok).toBe(true)
    openGate()
    expect([await first, await owner.call('count', 'a'), runs]).toEqual([1, 1, ['waiting', 1]])
  })

  it('does not join large results into one frame, which could exceed the longest string', async () => {
    const wal = await fixture().join()
    const write = vi.spyOn(Socket.prototype, 'write')
    onTestFinished(() => write.mockRestore())

    const results = await Promise.all(Array.from({ length: 4 }, () => wal.call('text', 1 << 20)))
    expect(results.map(({ length }) => length)).toEqual(Array(4).fill(1 << 20))
    expect(Math.max(...write.mock.calls.map(([frame]) => frame.length))).toBeLessThan(2 << 20)
  })

  it('reports an unknown outcome after a crash, and sends the call again only after a goodbye', async () => {
    for (const ending of ['crash', 'handOver'] as const) {
      const { join, runs, silentOwner } = fixture()
      const owner = await silentOwner()
      const wal = await join()
      const outcome = wal.call('add', 'a', 'id').catch(error => error.code)
      await eventually(() => expect(owner.appends).toHaveLength(1))

      await owner[ending]()
      expect(await outcome).toBe(ending === 'crash' ? 'WAL_OUTCOME_UNKNOWN' : 1)
      expect(await wal.call('count', 'a')).toBe(runs.length)
    }
  })

  it('rejects with WAL_TIMEOUT if no owner receives the call', async () => {
    const { join, runs, serve } = fixture()
    const owner = await join()
    const starting = testService()
    const slowServe = async (owned: Wal<unknown>) => {
      await starting.serve(owned).addAfterGate('start', 0)
      return serve(owned)
    }
    const other = await join({ serve: slowServe, timeoutMs: 300 })
    await owner.close()
    await eventually(() => expect(starting.runs).toEqual(['waiting']))

    await expect(other.call('add', 'a', 1)).rejects.toMatchObject({ code: 'WAL_TIMEOUT' })
    starting.openGate()
    await eventually(async () => expect(await other.call('count', 'a')).toBe(0))
    expect(runs).toEqual([])
  })

  it('rejects shareWal() and releases the log if serve fails', async () => {
    const { join } = fixture()
    await expect(join({ serve: () => JSON.parse('') })).rejects.toThrow(SyntaxError)
    await expect(join({ serve: () => undefined as never })).rejects.toThrow('must return a plain object')
    await expect(join({ serve: () => new Map() })).rejects.toThrow('must return a plain object')
    await expect(join({ serve: () => ({ limit: 4 }) })).rejects.toThrow("'limit' is 4")
    expect((await join()).isOwner).toBe(true)
  })

  it('leaves the log to another member if serve fails in a takeover', async () => {
    const { join } = fixture()
    const owner = await join()
    const broken = await join({ serve: () => Promise.reject(new Error('Bad release')) })
    await owner.close()
    await eventually(() => expect(health(broken).reasons.join()).toContain('Bad release'))

    await join()
    await eventually(async () => expect(await broken.call('add', 'a', 1)).toBe(1))
    expect(broken.isOwner).toBe(false)
  })

  it('runs a new function once the owner has it', async () => {
    const { join } = fixture()
    const old = await join({ serve: undefined })
    const current = await join()
    await expect(current.call('add', 'a', 1)).rejects.toMatchObject({ code: 'WAL_UNSUPPORTED' })
    await old.close()
    expect(await current.call('add', 'a', 1)).toBe(1)
    await expect(old.call('count', 'a')).rejects.toMatchObject({ code: 'WAL_CLOSED' })
  })
})
