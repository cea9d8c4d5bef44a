import { expect, test } from 'vitest'
import type { Log } from '../../src/core/backend.js'
import { iterate } from '../../src/streams/iterator.js'
import { cursorSuite, tail } from '../contract/cursor-suite.js'
import { countRetained } from '../helpers/garbage.js'
import { openFileLog, openTrackedLog } from '../helpers/open-file-log.js'
import { until } from '../helpers/waiting.js'

cursorSuite(openFileLog)

test('a cursor that was left, aborted or has failed lies open nowhere', async () => {
  const { log, cursors } = await openTrackedLog()
  const controller = new AbortController()
  const [left, aborted] = [tail(log), tail(log, { signal: controller.signal })]
  expect(cursors.size).toBe(2)
  await left.return?.()
  controller.abort()
  await expect(aborted.next()).rejects.toThrow()
  expect(cursors.size).toBe(0)
})

test('nor does one that was dropped without return()', async () => {
  const { wal, log, cursors, listeners } = await openTrackedLog()
  await wal.append('a')
  const { signal } = new AbortController()
  const takeOne = async (live: boolean) => {
    const iterator = iterate(log, { cursor: { live }, signal, ref: true })
    expect((await iterator.next()).value?.data).toBe('a')
    return new WeakRef(iterator)
  }
  const held = [await takeOne(true), await takeOne(false)]
  expect([cursors.size, listeners.size]).toEqual([2, 1])
  expect(await countRetained(held)).toBe(0)
  await until(() => cursors.size + listeners.size === 0)
})

test('with a signal that has aborted nothing is opened', async () => {
  const { log, cursors } = await openTrackedLog()
  tail(log, { signal: AbortSignal.abort() })
  expect(cursors.size).toBe(0)
})

test('entries of one chunk are handed out without reading again', async () => {
  const { wal, log, cursors } = await openTrackedLog()
  await wal.appendBatch(['a', 'b', 'c'])
  const cursor = tail(log)
  for (const data of ['a', 'b', 'c']) expect((await cursor.next()).value?.data).toBe(data)
  expect([...cursors][0]?.reads).toBe(1)
})

test('a chunk that arrives all the same after an abort or a return() is not handed out', async () => {
  const entry = { index: 1, term: 0, timestamp: 0, data: 'late', checksum: 0 }
  const chunk = Object.assign([entry], { firstIndex: 1, lastIndex: 1 })
  const cursor = { nextIndex: 1, caughtUp: false, next: async () => chunk, close: () => undefined }
  const log = { cursor: () => cursor } as unknown as Log<string, string>
  const controller = new AbortController()
  const aborted = tail(log, { signal: controller.signal })
  const reading = aborted.next()
  controller.abort('reason')
  await expect(reading).rejects.toBe('reason')
  const left = tail(log)
  const waiting = left.next()
  await left.return?.()
  expect(await waiting).toEqual({ value: undefined, done: true })
})

test('a filter that leaves nothing of ten thousand chunks leaves nothing behind that the next entry has to pass', async () => {
  const entry = { index: 10_000, term: 0, timestamp: 0, data: 'rare', checksum: 0 }
  let reads = 0
  const next = async () => {
    const index = ++reads
    return Object.assign(index < entry.index ? [] : [entry], { firstIndex: index, lastIndex: index })
  }
  const log = { cursor: () => ({ nextIndex: 1, caughtUp: false, next, close: () => undefined }) }
  let isThere = false
  const reading = tail(log as unknown as Log<string, string>).next()
  void reading.then(() => (isThere = true))
  while (reads < entry.index) await undefined
  let steps = 0
  for (; !isThere; steps++) await undefined
  expect((await reading).value?.data).toBe('rare')
  expect(steps).toBeLessThan(20)
})
