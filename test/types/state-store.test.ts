import { expect, expectTypeOf, it } from 'vitest'
import { openStateStore } from '../../src/extensions/state-store/index.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { type BackupReport, json } from '../../src/index.js'
import { closeAfterTest, memoryLog } from '../extensions/state-store/helpers.js'

type Json = string | number | Json[] | { [key: string]: Json }
interface Session {
  pages: string[]
  span: [number, number]
}
interface FrozenSession {
  readonly pages: readonly string[]
  readonly span: readonly [number, number]
}
interface State {
  watermark?: number
  settings: Json
  [key: `open/${string}`]: Session
  [key: `seen/${number}`]: boolean
}

const sessions = async () => closeAfterTest(await openMemoryWal({ encoding: json<Session>() }))

it('gives each key and prefix the type of its values', async () => {
  const store = await openStateStore<State, Session>(await memoryLog(), { output: await sessions() })
  const user = String('ada')
  expectTypeOf(store.get('watermark')).toEqualTypeOf<number | undefined>()
  expectTypeOf(store.get(`open/${user}`)).toEqualTypeOf<FrozenSession | undefined>()
  expectTypeOf(store.entries('seen/')).toEqualTypeOf<[`seen/${number}`, boolean][]>()
  expectTypeOf(store.entries('water')).toEqualTypeOf<['watermark', number][]>()
  expectTypeOf(store.keys(`open/${user}/`)).toEqualTypeOf<`open/${string}`[]>()
  expectTypeOf(store.keys('open/ada')).toEqualTypeOf<`open/${string}`[]>()
  expectTypeOf(store.keys()).toEqualTypeOf<(keyof State)[]>()

  await store.update(tx => {
    tx.set('settings', [{ nested: [tx.get('settings') ?? 1] }])
    for (const [key, session] of tx.entries('open/')) {
      tx.emit(session)
      tx.set(key, { ...session, pages: [...session.pages, '/'] })
      // @ts-expect-error Values are frozen.
      session.pages.push('/')
      // @ts-expect-error This key holds a number.
      tx.set('watermark', session)
      // @ts-expect-error The key is misspelled.
      tx.delete('watermak')
    }
  })
})

it('takes one type for all values, also beside a typed output', async () => {
  const store = await openStateStore<Record<string, number>>(await memoryLog(), { output: await sessions() })
  expectTypeOf(store.entries('any/')).toEqualTypeOf<[string, number][]>()
  expectTypeOf(await store.update(tx => tx.get(String('key')))).toEqualTypeOf<number | undefined>()
})

it('infers entries and results without type arguments', async () => {
  const store = await openStateStore(await memoryLog(), { output: await sessions() })
  const running = store.process(await sessions(), 'job', ({ data }, tx) => {
    expectTypeOf(data).toEqualTypeOf<Session>()
    tx.set('n', (tx.get('n') ?? 0) + 1)
    // @ts-expect-error The output holds sessions.
    tx.emit(1)
  })
  await Promise.all([store.close(), running])
})

it('types a range by its prefix', async () => {
  await using store = await openStateStore<State>(await memoryLog())
  expectTypeOf(store.entries({ prefix: 'seen/', lt: 'seen/5', limit: 1 })).toEqualTypeOf<
    [`seen/${number}`, boolean][]
  >()
  expectTypeOf(store.keys({ gte: 'open/', reverse: true })).toEqualTypeOf<(keyof State)[]>()
  await store.update(tx => {
    expectTypeOf(tx.entries({ prefix: 'open/' })).toEqualTypeOf<[`open/${string}`, FrozenSession][]>()
    // @ts-expect-error A number must be padded to a string.
    expect(() => tx.keys({ lt: 5 })).toThrow('padStart')
  })
})

it('gives onError and onDelete the types of the step', async () => {
  const store = await openStateStore<State, Session>(await memoryLog(), { output: await sessions() })
  const running = store.process(await sessions(), 'job', () => undefined, {
    onError(error, entry, tx) {
      expectTypeOf(error).toBeUnknown()
      expectTypeOf(entry.data).toEqualTypeOf<Session | undefined>()
      // @ts-expect-error The output holds sessions.
      tx.emit(entry.index)
    },
    onDelete(key, tx) {
      expectTypeOf(tx.get(`open/${key}`)).toEqualTypeOf<FrozenSession | undefined>()
    },
  })
  await Promise.all([store.close(), running])
})

it("types 'change' and backup()", async () => {
  await using store = await openStateStore<State>(await memoryLog())
  store.on('change', keys => expectTypeOf(keys).toEqualTypeOf<readonly string[]>())
  expectTypeOf(store.backup).returns.resolves.toEqualTypeOf<BackupReport[]>()
  expectTypeOf<BackupReport['warnings']>().toEqualTypeOf<string[]>()
})
