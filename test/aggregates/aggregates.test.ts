import { renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import fc from 'fast-check'
import { expect, onTestFinished, test, vi } from 'vitest'
import { aggregates, json, WalError } from '../../src/index.js'
import { openMemoryWal } from '../../src/testing/index.js'
import { checkAgainstReplay, type Event, freshReplay, history } from '../contract/aggregates-suite.js'
import { openLog } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { until, walError } from '../helpers/waiting.js'

async function setup() {
  const wal = await openMemoryWal({ encoding: json<Event>() })
  onTestFinished(() => {
    wal.setDisk('ok')
    return wal.close().catch(() => undefined)
  })
  const evolve = vi.fn(history.evolve)
  return { wal, evolve, store: aggregates(wal, { ...history, evolve, maxCached: 2 }) }
}

test('equals a fresh replay under every kind of truncation', () =>
  checkAgainstReplay(encoding => openMemoryWal({ encoding }), {
    truncations: ['truncateAfter', 'truncateBefore', 'reset', 'deleteKey', 'trim'],
    numRuns: 40,
  }))

test('returns the states of a fresh replay from concurrent commands', () =>
  checkAgainstReplay(encoding => openMemoryWal({ encoding }), { truncations: [], numRuns: 20 }))

test('reads only newer entries, and evicts the least recently used key', async () => {
  const { wal, store, evolve } = await setup()
  for (const key of 'aabc') await wal.append({ id: 'x' }, { key })
  for (const key of 'abac') await store.load(key)
  evolve.mockClear()
  await wal.append({ id: 'y' }, { key: 'a' })
  for (const key of 'ab') await store.load(key)
  expect(evolve.mock.calls.map(([, , { key, version }]) => key + version)).toEqual(['a3', 'b1'])
})

test('shares a commit, and waits for a slow decide neither to commit nor to load', async () => {
  const { wal, store } = await setup()
  const before = wal.stats().commits
  const fast = ['1', '2', '3'].map(id => store.update('a', () => [{ id }]))
  void store.update('a', () => new Promise(() => undefined))
  await Promise.all(fast)
  expect(wal.stats().commits - before).toBe(1)
  expect((await store.load('a')).version).toBe(3)
})

test('withholds an empty result until its state is committed, and decides again if it is truncated', async () => {
  const { wal, store } = await setup()
  wal.setDisk('held')
  const first = store.update('a', () => [{ id: '1' }]).catch(error => error.code)
  const decide = vi.fn((_state: string) => [])
  const second = store.update('a', decide)
  await until(() => decide.mock.calls.length === 1)
  const truncated = wal.truncateAfter(0)
  wal.setDisk('ok')
  await truncated
  expect([await first, await second]).toEqual(['WAL_TRUNCATED', { state: '', version: 0, lastIndex: 0 }])
  expect(decide.mock.calls).toEqual([[' a1:1'], ['']])
})

test.each(['truncateAfter', 'truncateBefore'] as const)(
  'decides again if %s() lets another entry reuse the version',
  async method => {
    const { wal, store } = await setup()
    await wal.append({ id: 'old' }, { key: 'a' })
    const { state } = await store.update('a', saw => {
      if (saw.includes('old')) {
        void wal[method](method === 'truncateAfter' ? 0 : 2)
        void wal.append({ id: 'new' }, { key: 'a' })
      }
      return [{ id: 'x' }]
    })
    expect(state).toBe(' a1:new a2:x')
  },
)

test.each([
  [undefined, 50],
  [0, 1],
])('with expectedVersion %s, gives up after %i conflicts', async (expectedVersion, attempts) => {
  const { wal, store } = await setup()
  const decide = () => wal.append({ id: 'other' }, { key: 'a' }).then(() => [{ id: 'x' }])
  await walError(store.update('a', decide, { expectedVersion }), 'WAL_WRONG_EXPECTED_VERSION')
  expect(wal.lastIndex).toBe(attempts)
})

test('does not retry WAL_OUTCOME_UNKNOWN, and then sees the stored events', async () => {
  const { wal, store } = await setup()
  const appendBatch = wal.appendBatch.bind(wal)
  vi.spyOn(wal, 'appendBatch').mockImplementationOnce(async (events, options) => {
    await appendBatch(events, options)
    throw new WalError('WAL_OUTCOME_UNKNOWN', 'No answer.')
  })
  await walError(
    store.update('a', () => [{ id: '1' }]),
    'WAL_OUTCOME_UNKNOWN',
  )
  expect(await store.load('a')).toEqual({ state: ' a1:1', version: 1 })
})

test('reports WAL_OUTCOME_UNKNOWN if the events are erased before they are read back', async () => {
  const encoding = json<Event>({ upcast: (_, { index }) => ({ id: String(index) }) })
  await using wal = await openMemoryWal({ encoding })
  const getRange = wal.getRange.bind(wal)
  vi.spyOn(wal, 'getRange').mockImplementationOnce(async (from, to) => {
    await wal.deleteKey('a', { id: 'erased' })
    await wal.compact()
    return getRange(from, to)
  })
  const events = Array.from({ length: 40 }, () => ({ id: 'x' }))
  await walError(
    aggregates(wal, history).update('a', () => events),
    'WAL_OUTCOME_UNKNOWN',
  )
})

test('stores the bytes that the state was computed from, if encoding again would give others', async () => {
  const { wal, store } = await setup()
  let calls = 0
  const { state } = await store.update('a', () => [{ toJSON: () => ({ id: `call${++calls}` }) } as never])
  expect(state).toBe(` a1:${(await wal.get(1)).data.id}`)
})

test('equals a fresh replay after a restore in which other entries reuse the versions', () => {
  const commands = fc.array(fc.constantFrom('a', 'b'), { maxLength: 4 })
  const property = fc.asyncProperty(commands, commands, commands, async (kept, lost, added) => {
    const root = tempDirectory('aggregates')
    onTestFinished(() => rmSync(root, { recursive: true }))
    const [directory, backup] = [join(root, 'log'), join(root, 'backup')]
    const original = await openLog(directory, { encoding: json<Event>() })
    const stale = aggregates(original, history)
    await Promise.all(kept.map(key => stale.update(key, saw => [{ id: 'kept', saw }])))
    await original.backup(backup)
    await Promise.all(lost.map(key => stale.update(key, saw => [{ id: 'lost', saw }])))
    await original.close()
    rmSync(directory, { recursive: true })
    renameSync(backup, directory)

    await using restored = await openLog(directory, { encoding: json<Event>() })
    const store = aggregates(restored, history)
    await Promise.all(added.map(key => store.update(key, saw => [{ id: 'added', saw }])))
    for (const key of ['a', 'b']) {
      expect(await store.load(key)).toEqual(await freshReplay(restored, key))
      await walError(stale.load(key), 'WAL_CLOSED')
    }
  })
  return fc.assert(property, { numRuns: 4 })
})

test('rejects invalid arguments', async () => {
  const { wal, store } = await setup()
  expect(() => aggregates({} as never, history)).toThrow(TypeError)
  expect(() => aggregates(wal, { initial: history.initial } as never)).toThrow("'evolve'")
  await walError(store.load(''), 'WAL_INVALID_OPTION')
  await expect(store.update('a', () => ({ id: '1' }) as never)).rejects.toThrow('array of events')
})
