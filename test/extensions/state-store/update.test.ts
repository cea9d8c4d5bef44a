import { once } from 'node:events'
import { runInNewContext } from 'node:vm'
import { fromEvent } from 'rxjs'
import { describe, expect, it, vi } from 'vitest'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { turns, until, walError } from '../../helpers/waiting.js'
import { block, dataOf, increment, issueNumber, memoryLog, setUp, stateOf, storeOn, upTo } from './helpers.js'

describe('update()', () => {
  it('shares one commit among concurrent calls, without those that throw', async () => {
    const { store, changelog } = await setUp()
    const { commits } = changelog.stats()
    const updates = upTo(100).map(number =>
      store.update(tx => {
        increment(tx)
        if (number % 10 === 0) throw new Error('refused')
      }),
    )
    await Promise.allSettled(updates)
    expect(store.get('n')).toBe(90)
    expect(changelog.stats().commits).toBe(commits + 1)
  })

  it.each(['changelog', 'output'] as const)('shows and answers nothing until the %s is durable', async which => {
    const { store, [which]: log } = await setUp()
    const onSettled = vi.fn()
    log.setDisk('held')
    const updates = [store.update(issueNumber), store.update(tx => tx.get('n'))].map(each => each.finally(onSettled))
    await until(() => log.lastIndex > log.committedIndex)
    await turns()
    const seen = [store.has('n'), onSettled.mock.calls.length]
    log.setDisk('ok')
    expect(seen).toEqual([false, 0])
    expect(await Promise.all(updates)).toEqual([undefined, 1])
  })

  it('does not report an error that depends on a commit that has failed', async () => {
    const { store, changelog } = await setUp()
    changelog.setDisk('broken')
    const soldOut = () => {
      throw new Error('sold out')
    }
    await Promise.all([increment, soldOut].map(change => walError(store.update(change), 'WAL_FAILED')))
  })

  it('gives the event loop a turn between slow functions, which still share a commit', async () => {
    const { store, changelog } = await setUp()
    const { commits } = changelog.stats()
    let hasTurned = false
    const slow = () =>
      store.update(tx => {
        setImmediate(() => (hasTurned = true))
        block(60)
        increment(tx)
        return hasTurned
      })
    expect(await Promise.all([slow(), slow()])).toEqual([false, true])
    expect(changelog.stats().commits).toBe(commits + 1)
  })

  it('refuses an async function or a generator without calling it', async () => {
    const { store } = await setUp()
    const body = vi.fn()
    await expect(store.update(async () => body())).rejects.toThrow('must be synchronous')
    const generate = function* () {
      yield body()
    }
    await expect(store.update(generate)).rejects.toThrow('must be synchronous')
    await expect(store.update(() => generate())).rejects.toThrow('must be synchronous')
    expect(body).not.toHaveBeenCalled()
  })

  it('refuses a returned thenable without calling its then()', async () => {
    const { store } = await setUp()
    const then = vi.fn()
    const update = store.update(tx => {
      increment(tx)
      return Object.fromEntries([['then', then]])
    })
    await expect(update).rejects.toThrow('must be synchronous')
    expect([then.mock.calls, store.keys()]).toEqual([[], []])
  })

  it('refuses an assignment to tx, a key that is not a string, and a tx that has ended', async () => {
    const { store } = await setUp()
    await expect(store.update(tx => Object.assign(tx, { n: 1 }))).rejects.toThrow(TypeError)
    await expect(store.update(tx => tx.set(7 as never, 1))).rejects.toThrow('must be a string, got 7')
    for (const method of Object.values(await store.update(tx => tx)))
      expect(() => method('key')).toThrow(expect.objectContaining({ code: 'WAL_TRANSACTION_CLOSED' }))
  })

  it.each(['get', 'has', 'keys', 'entries', 'update', 'process', 'compact', 'backup', 'close'] as const)(
    'fails if its function calls store.%s(), even if it catches the error',
    async method => {
      const { store } = await setUp()
      const update = store.update(tx => {
        increment(tx)
        expect(() => Reflect.apply(store[method], store, ['n'])).toThrow()
      })
      await expect(update).rejects.toThrow('inside a transaction')
      expect(store.keys()).toEqual([])
    },
  )
})

describe("the event 'change'", () => {
  it('names the keys that a commit has changed, once get() shows them', async () => {
    const { store } = await setUp()
    const seen: unknown[] = []
    fromEvent<string[]>(store, 'change').subscribe(keys => seen.push(keys.toSorted().map(key => [key, store.get(key)])))
    await Promise.allSettled([
      store.update(tx => upTo(2).map(n => tx.set(`k${n}`, n))),
      store.update(tx => {
        tx.delete('k1')
        issueNumber(tx)
      }),
      store.update(tx => {
        tx.set('failed', 0)
        throw new Error('refused')
      }),
      store.update(tx => {
        tx.set('brief', 0)
        for (const key of ['brief', 'absent']) tx.delete(key)
      }),
    ])
    expect(seen).toEqual([
      [
        ['k1', 1],
        ['k2', 2],
      ],
      [
        ['k1', undefined],
        ['n', 1],
      ],
    ])
  })

  it('logs the error of a listener, and goes on', async () => {
    const { logger, lines } = fakeLogger()
    const store = await storeOn(await memoryLog({ logger }))
    const later = vi.fn()
    store.on('change', () => expect.unreachable())
    store.on('change', async () => expect.unreachable()).on('change', later)
    for (const _ of upTo(2)) await store.update(increment)
    expect([store.get('n'), later.mock.calls.length]).toEqual([2, 2])
    expect(lines.filter(({ level }) => level === 'error')).toHaveLength(4)
  })
})

describe('values', () => {
  const circular: unknown[] = []
  circular.push(circular)

  it.each<[string, unknown]>([
    ['value is undefined', undefined],
    ['value.a[1].b is undefined', { a: [1, { b: undefined }] }],
    ['value[0] is undefined', new Array(1)],
    ['is NaN', Number.NaN],
    ['is 1n', 1n],
    ['is a function', { toJSON: () => 1 }],
    ['instance of Date', [new Date()]],
    ['instance of Map', new Map()],
    ['instance of Buffer', Buffer.alloc(1)],
    ['subclass of Array', new (class extends Array {})()],
    ['named properties', /a/.exec('a')],
    ['no prototype', Object.create(null)],
    ["property 'now'", Object.defineProperty({}, 'now', { get: Date.now, enumerable: true })],
    ["property 'hidden'", Object.defineProperty({}, 'hidden', { value: 1 })],
    ['is circular', circular],
  ])('refuses what JSON would change: %s', async (problem, value) => {
    const store = await storeOn(await memoryLog())
    const update = store.update(tx => tx.set('key', value))
    expect((await walError(update, 'WAL_INVALID_ENTRY')).message).toContain(problem)
  })

  it('keeps unusual keys and values, frozen before and after a restart', async () => {
    const { store, changelog } = await setUp()
    const text = '{"":null,"__proto__":{"__proto__":1},"deep":[{"list":[]}],"no":false,"\\ud800":"\\udc00\\u0000"}'
    const fromOtherRealm: object = runInNewContext('JSON.parse(text)', { text })
    await store.update(tx => Object.entries(fromOtherRealm).map(([key, value]) => tx.set(key, value)))
    expect(Object.isFrozen(store.get('deep')[0].list)).toBe(true)
    await store.close()

    const reopened = await storeOn(changelog)
    expect(JSON.stringify(stateOf(reopened))).toBe(text)
    expect([reopened.has(''), Object.isFrozen(reopened.get('deep')[0].list)]).toEqual([true, true])
  })

  it('does not check the items of a growing list again, but counts their depth', async () => {
    const store = await storeOn(await memoryLog())
    const ownKeys = vi.fn(Reflect.ownKeys)
    await store.update(tx => {
      tx.set('list', [new Proxy({}, { ownKeys })])
      tx.set('list', [...tx.get('list'), 0])
      ownKeys.mockClear()
      for (const n of upTo(10)) tx.set('list', [...tx.get('list'), n])
      expect(ownKeys).not.toHaveBeenCalled()
    })

    const wrap = () => store.update(tx => tx.set('list', [tx.get('list')]))
    await Promise.all(upTo(254).map(wrap))
    await walError(wrap(), 'WAL_INVALID_ENTRY')
  })

  it('checks a value that the caller has frozen only at its top', async () => {
    const store = await storeOn(await memoryLog())
    const value = Object.freeze({ at: [new Date()] })
    for (const _ of upTo(2))
      await walError(
        store.update(tx => tx.set('key', value)),
        'WAL_INVALID_ENTRY',
      )
  })

  it('limits each value by maxEntryBytes, but not a commit, however its text is escaped', async () => {
    const store = await storeOn(await memoryLog({ maxEntryBytes: 2 ** 16 }))
    const set = (key: number, length: number) => store.update(tx => tx.set(`${key}`, '\0'.repeat(length)))
    await Promise.all([
      ...upTo(30).map(key => set(key, 1000)),
      walError(set(31, 11_000), 'WAL_ENTRY_TOO_LARGE'),
      set(32, 10_900),
    ])
    expect(store.keys()).toHaveLength(31)
  })
})

describe('emit()', () => {
  it('copies the result and its options at once', async () => {
    const { store, output } = await setUp()
    await store.update(tx => {
      const reused = { name: 'first' }
      tx.emit(reused, { key: 'k', headers: reused, timestamp: 5 })
      reused.name = 'second'
    })
    const first = { name: 'first' }
    expect(await output.get(1)).toMatchObject({ data: first, headers: first, key: 'k', timestamp: 5 })
  })

  it('fails the transaction even if its error is caught', async () => {
    const { store, output } = await setUp()
    const update = store.update(tx => {
      issueNumber(tx)
      expect(() => tx.emit(Number.NaN)).toThrow()
    })
    await walError(update, 'WAL_INVALID_ENTRY')
    expect([store.keys(), output.lastIndex]).toEqual([[], 0])
  })

  it('requires an output', async () => {
    await walError((await storeOn(await memoryLog())).update(issueNumber), 'WAL_INVALID_OPTION')
  })
})

describe.each(['changelog', 'output'] as const)('when the %s is full', which => {
  it('rejects the updates that have not begun, and finishes the one that has', async () => {
    const { store, output, [which]: log } = await setUp()
    log.setDisk('full')
    const begun = store.update(issueNumber)
    await walError(store.update(issueNumber), 'WAL_NO_SPACE')
    await walError(store.update(increment), 'WAL_NO_SPACE')
    log.setDisk('ok')
    await Promise.all([log.resume(), begun])
    expect([store.get('n'), await dataOf(output)]).toEqual([1, [1]])
  })

  it('neither closing nor opening waits for space', async () => {
    const { store, changelog, output, [which]: log } = await setUp()
    log.setDisk('full')
    const begun = walError(store.update(issueNumber), 'WAL_OUTCOME_UNKNOWN')
    await once(log, 'pause')
    await Promise.all([store.close(), begun])
    await walError(storeOn(changelog, output), 'WAL_NO_SPACE')

    log.setDisk('ok')
    await log.resume()
    expect((await storeOn(changelog, output)).get('n') ?? 0).toBe(output.lastIndex)
  })
})

describe('close()', () => {
  it('finishes the requested transactions and a compaction, and then refuses every call', async () => {
    const { store, output } = await setUp()
    const requested = [store.update(issueNumber), store.compact(), store.update(issueNumber)]
    await store.close()
    expect(await dataOf(output)).toEqual([1, 2])
    await Promise.all(requested)
    expect(() => store.get('n')).toThrow('is closed')
    await walError(store.update(increment), 'WAL_CLOSED')
  })

  it.each(['changelog', 'output'] as const)('refuses reads once the %s was closed first', async which => {
    const { store, [which]: log } = await setUp()
    await log.close()
    expect(() => store.get('n')).toThrow('before its logs')
    await store.close()
  })
})
