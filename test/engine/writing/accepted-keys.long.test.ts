/* A writer indexes a key when it accepts the entry. Readers and table files must show only what is committed. */

import { expect, test } from 'vitest'
import type { Log } from '../../../src/common/backend/log.js'
import { internalsOf } from '../../../src/common/internals.js'
import type { Wal } from '../../../src/common/types/log.js'
import { DiskSwitch } from '../../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import fc from '../../helpers/fast-check.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { until, walError } from '../../helpers/waiting.js'

const logOf = (wal: Wal<string>) => internalsOf(wal)!.log as unknown as Log<string>

const KEYS = ['a', 'b', 'c', 'a key that is higher than the others']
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

test('no operation leaves a stale version or deletion', async () => {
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
  await using wal = await openLog()
  const committed = wal.appendEntries(KEYS.map(key => ({ data: 'x', key })))
  const rotated = wal.rotate()
  const queued = wal.append('x', { key: 'a' })
  await committed
  expect(wal.committedIndex).toBe(KEYS.length)
  await Promise.all([rotated, queued, wal.append('x', { key: 'a', expectedVersion: 2 })])
  expect(await wal.version('a')).toBe(3)
})

test('each table file is the one that a scan gives, however many segments were queued together', async () => {
  const append = fc.record({ key: fc.option(fc.nat(40), { nil: undefined }), deletes: fc.nat(15), waits: fc.nat(150) })
  const inputs = [fc.array(append, { maxLength: 900, size: 'max' }), fc.constantFrom(1, 7, 90, 400)] as const
  const property = fc.asyncProperty(...inputs, async (appends, maxEntries) => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { rotation: { maxEntries } })
    const versions = new Map<string, number>()
    const calls: Promise<unknown>[] = [wal.append('x', { key: 'odd' })]
    for (const { key: number, deletes, waits } of appends.slice(0, 60 * maxEntries)) {
      // Half of the entries have one key, whose postings then take several blocks.
      const key = number === undefined ? undefined : number > 20 ? 'even' : `key-${number}`
      const expectedVersion = versions.get(key!) ?? 0
      versions.set(key!, expectedVersion + 1)
      calls.push(
        wal.append('x', key === undefined ? {} : { key, expectedVersion, deletes: deletes ? undefined : 'earlier' }),
      )
      if (waits > 0) continue
      await calls.at(calls.length >> 1)
      expect(await wal.replay({ key: 'even' }).toArray()).toSatisfy(isAscending)
    }
    await Promise.all([...calls, wal.rotate()])
    const sealedCount = wal.segments().length - 1
    await wal.close()

    const paths = (await fs.list(directory)).filter(name => name.endsWith('.keys')).map(name => `${directory}/${name}`)
    const contents = () => paths.map(path => fs.contents(path).toString('hex'))
    const saved = contents()
    expect(paths).toHaveLength(sealedCount)
    for (const path of paths) fs.remove(path)
    await (await openLog(fs)).close()
    expect(contents()).toEqual(saved)
  })
  await fc.assert(property, { numRuns: 25 })
})

function isAscending(entries: { version?: number }[]): boolean {
  return entries.every(({ version }, i) => i === 0 || version === entries[i - 1]!.version! + 1)
}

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
  expect(logOf(wal).writer.conditions.version('a')).toBe(wal.status === 'paused' ? 2 : 1)
  await Promise.all([wal.close(), rejected])
  expect(logOf(wal).writer.conditions.version('a')).toBe(1)
})
