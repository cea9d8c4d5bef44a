import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, test } from 'vitest'
import { linesOf } from '../../src/aggregates/lines.js'
import { internalsOf } from '../../src/core/internals.js'
import { aggregates, command, type Encoding, json, text, type Wal } from '../../src/index.js'
import type { SharedWal, ShareOptions } from '../../src/shared/index.js'
import { deferred } from '../../src/util/waiters.js'
import { checkAgainstReplay, type Event, history } from '../contract/aggregates-suite.js'
import { commandSuite } from '../contract/command-suite.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { eventually, sharedFixture } from '../shared/helpers.js'

async function setup<T = Event>(encoding: Encoding<T>, clientOptions: ShareOptions = {}) {
  const { share } = sharedFixture()
  const owning = deferred<Wal<T>>()
  const options = { encoding } as ShareOptions
  const owner = await share({ ...options, onOwner: wal => owning.resolve(wal as Wal<T>) })
  const client = (await share({ ...options, ...clientOptions })) as SharedWal<T>
  return { owner: owner as SharedWal<T>, client, owned: await owning.promise }
}

describe.runIf(CAN_SHARE).each(['owner', 'client'] as const)('command() on the %s of a shared log', role => {
  commandSuite(async () => {
    const logs = await setup(text())
    return { wal: logs[role], writer: logs.owned }
  })

  test('runs again if truncateAfter() lets another entry reuse the version and index', async () => {
    const { [role]: wal, owned } = await setup(json<Event>())
    const store = aggregates(wal, history)
    await owned.append({ id: 'old' }, { key: 'a' })
    await command(wal, async ({ load, append }) => {
      const saw = await load(store, 'a')
      append('b', { id: saw })
      if (saw.includes('old')) await owned.truncateAfter(0).then(() => owned.append({ id: 'new' }, { key: 'a' }))
    })
    expect((await owned.get(2)).data.id).toBe(' a1:new')
  })
})

describe.runIf(CAN_SHARE)('aggregates() on a client of a shared log', () => {
  /** Commands go through the client. The other operations and the reference replay use the owner's log. */
  async function open(encoding: Encoding<Event>) {
    const { owner, client, owned } = await setup(encoding)
    const close = () => client.close().then(() => owner.close())
    return Object.assign(owned, { client, [Symbol.asyncDispose]: close })
  }

  test('equals a fresh replay under truncations and deletions', () =>
    checkAgainstReplay(open, {
      truncations: ['truncateAfter', 'truncateBefore', 'reset', 'deleteKey', 'trim'],
      numRuns: 4,
    }))

  test('returns the states of a fresh replay from concurrent commands', () =>
    checkAgainstReplay(open, { truncations: [], numRuns: 2 }))

  test('outlasts another process that wins 20 races in a row', async () => {
    const { client, owned } = await setup(json<Event>())
    let attempts = 0
    const { version } = await aggregates(client, history).update('a', () => {
      if (++attempts <= 20) owned.submit({ id: 'rival' }, { key: 'a' })
      return [{ id: 'x' }]
    })
    expect(version).toBe(21)
  })

  test('decides again if truncateBefore() lets another entry reuse the version', async () => {
    const { client, owned } = await setup(json<Event>())
    await owned.append({ id: 'old' }, { key: 'a' })
    const { state } = await aggregates(client, history).update('a', saw => {
      if (saw.includes('old')) {
        void owned.truncateBefore(2)
        void owned.append({ id: 'new' }, { key: 'a' })
      }
      return [{ id: 'x' }]
    })
    expect(state).toBe(' a1:new a2:x')
  })
})

describe.runIf(CAN_SHARE)('a key that several processes of a shared log compete for', () => {
  const count = { initial: () => 0, evolve: (total: number) => total + 1 }

  /** Returns a function that appends the number of entries of key 'a', after `think` has resolved. */
  function counter(wal: Wal<number> | SharedWal<number>, think?: () => unknown) {
    const counts = aggregates(wal, count)
    return () =>
      command(wal, async ({ load, append }) => {
        append('a', await load(counts, 'a'))
        await think?.()
      })
  }

  async function expectSerial(wal: Wal<number>) {
    const stored = (await wal.replay().toArray()).map(({ data }) => data)
    expect(stored).toEqual([...stored.keys()])
  }

  test.each(['owner', 'owned'] as const)('lets a slow command finish while the %s log keeps it busy', async rival => {
    const logs = await setup(json<number>())
    const increment = counter(logs[rival])
    let isDone = false
    async function keepBusy() {
      while (!isDone) await increment()
    }
    const rivals = Promise.all([keepBusy(), keepBusy(), keepBusy()])
    await counter(logs.client, () => sleep(20))().finally(() => {
      isDone = true
    })
    await rivals
    await expectSerial(logs.owned)
  })

  test('moves on when the command that has the turn is stuck in another process', async () => {
    const { owner, client, owned } = await setup(json<number>())
    const increment = counter(owner)
    let attempts = 0
    void counter(client, () => (++attempts === 1 ? increment() : new Promise(() => undefined)))()
    await eventually(() => expect(attempts).toBe(2))
    await Promise.all([increment(), counter(owned)()])
    expect(owned.lastIndex).toBe(3)
  })

  test('makes a command wait in line for longer than timeoutMs', async () => {
    const { client, owned } = await setup(json<number>(), { timeoutMs: 1000 })
    const turn = linesOf(internalsOf(owned)!.log).join(['a'], Infinity)
    const result = counter(client)()
    await Promise.race([result, sleep(1200)])
    expect(owned.lastIndex).toBe(0)
    turn.end()
    expect((await result).lastIndex).toBe(1)
  })

  test('fails no waiting command when the owner hands over', async () => {
    const { owner, client, owned } = await setup(json<number>())
    linesOf(internalsOf(owned)!.log).join(['a'], Infinity)
    const increment = counter(client)
    const results = Promise.all([increment(), increment(), increment()])
    await Promise.race([results, sleep(20)])
    await owner.close()
    await results
    expect((await client.replay().toArray()).map(({ data }) => data)).toEqual([0, 1, 2])
  })
})
