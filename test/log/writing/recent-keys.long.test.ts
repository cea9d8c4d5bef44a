/* A writer remembers the versions of recent keys. They must always agree with the key index, which readers use. */

import { expect, onTestFinished, test, vi } from 'vitest'
import type { Log } from '../../../src/core/backend/log.js'
import { internalsOf } from '../../../src/core/internals.js'
import { resize } from '../../../src/core/tuning.js'
import type { Wal } from '../../../src/core/types/log.js'
import { DiskSwitch } from '../../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import fc from '../../helpers/fast-check.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { until, walError } from '../../helpers/waiting.js'

const logOf = (wal: Wal<string>) => internalsOf(wal)!.log as unknown as Log<string>

const KEYS = ['a', 'b', 'c', 'a key that is long enough to be copied']
const keys = fc.constantFrom(...KEYS)

/** `back` selects an index, counted from the end of the log. */
const operations: Record<string, (wal: Wal<string>, key: string, back: number) => Promise<unknown>> = {
  append: (wal, key) => wal.append('x', { key }),
  appendToAll: wal => wal.appendEntries(KEYS.map(key => ({ data: 'x', key }))),
  deleteKey: (wal, key) => wal.deleteKey(key, 'x'),
  deleteEarlier: (wal, key) => wal.append('x', { key, deletes: 'earlier' }),
  truncateBefore: (wal, _, back) => wal.truncateBefore(Math.max(wal.firstIndex, wal.lastIndex + 1 - back)),
  truncateAfter: (wal, _, back) => wal.truncateAfter(Math.max(wal.firstIndex - 1, wal.lastIndex - back)),
  reset: (wal, _, back) => wal.reset(Math.max(1, wal.lastIndex + 2 - back)),
  compact: wal => wal.compact(),
  rotate: wal => wal.rotate(),
}

test.each([2, 8192])('with room for %i keys, no operation leaves a stale version or deletion', async recentKeys => {
  onTestFinished(resize({ recentKeys }))
  const steps = fc.record({ name: fc.constantFrom(...Object.keys(operations)), key: keys, back: fc.nat(5), next: keys })
  const property = fc.asyncProperty(fc.array(steps, { maxLength: 25, size: 'max' }), async steps => {
    await using wal = await openLog()
    for (const { name, key, back, next } of steps) {
      await operations[name]!(wal, key, back)
      for (const key of KEYS) expect(logOf(wal).writer.conditions.version(key)).toBe(await wal.version(key))

      const { first, last } = await wal.versions(next)
      const { version, firstVersion } = await wal.get(await wal.append('x', { key: next, expectedVersion: last }))
      const isReused = last > 0 && first > last
      expect([version, firstVersion]).toEqual([last + 1, isReused ? last + 1 : undefined])
    }
  })
  await fc.assert(property, { numRuns: 25 })
})

test('a key restarts at version 1 once retention has removed its entries', async () => {
  await using wal = await openLog(undefined, { rotation: { maxEntries: 1 }, retention: { maxSegments: 2 } })
  for (const key of 'aabbb') await wal.append('x', { key })
  await until(() => wal.firstIndex > 2)
  expect(await wal.get(await wal.append('x', { key: 'a', expectedVersion: 0 }))).toMatchObject({ version: 1 })
})

test('queued keys are not forgotten with the committed ones', async () => {
  onTestFinished(resize({ recentKeys: 2 }))
  await using wal = await openLog()
  const committed = wal.appendEntries(KEYS.map(key => ({ data: 'x', key })))
  const rotated = wal.rotate()
  const queued = wal.append('x', { key: 'a' })
  await committed
  expect(wal.committedIndex).toBe(KEYS.length)
  await Promise.all([rotated, queued, wal.append('x', { key: 'a', expectedVersion: 2 })])
  expect(await wal.version('a')).toBe(3)
})

test('a log forgets its committed keys, and only those, once it is idle, whatever other logs do', async () => {
  const fs = new SimulatedFileSystem()
  const disk = new DiskSwitch(fs)
  const clock = new ManualClock()
  await using wal = await openLog(fs, { clock })
  await using other = await openLog()
  await wal.appendEntries(KEYS.map(key => ({ data: 'x', key })))
  const lookUp = vi.spyOn(internalsOf(wal)!.log.keyIndex, 'visit')
  expect(logOf(wal).writer.conditions.version('a')).toBe(1)
  expect(lookUp).not.toHaveBeenCalled()

  disk.set('held')
  // Otherwise close() would wait for the disk, and a failed assertion would show as a timeout.
  using _ = { [Symbol.dispose]: () => disk.set('ok') }
  const queued = wal.append('x', { key: 'b' })
  await other.append('x', { key: 'a' })
  clock.advance(1000)
  expect(logOf(wal).writer.conditions.version('a')).toBe(1)
  expect(lookUp).not.toHaveBeenCalled()

  clock.advance(1000)
  expect(['a', 'b'].map(key => logOf(wal).writer.conditions.version(key))).toEqual([1, 2])
  expect(lookUp.mock.calls.map(([key]) => key)).toEqual(['a'])
  disk.set('ok')
  await queued
})

test.each([
  ['broken', 'WAL_FAILED'],
  ['full', 'WAL_NO_SPACE'],
] as const)('the version of an entry that a %s disk has rejected is forgotten', async (state, code) => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  await wal.append('x', { key: 'a' })
  new DiskSwitch(fs).set(state)
  const rejected = walError(wal.append('x', { key: 'a' }), code)
  await until(() => wal.status !== 'open')
  await Promise.all([wal.close(), rejected])
  expect(logOf(wal).writer.conditions.version('a')).toBe(1)
})
