/* A read model's run joins the chunks of a backlog, and decodes each entry only when it applies it. */

import { expect, test, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { keepView } from '../../../src/event-sourcing/projections/keep-view.js'
import type { View } from '../../../src/event-sourcing/projections/view.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type Entry, json, type Wal } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import fc from '../../helpers/fast-check.js'
import { openLog } from '../../helpers/open-log.js'
import { useTuning } from '../../helpers/use-tuning.js'
import { walError } from '../../helpers/waiting.js'
import { entries } from './inputs.js'

useTuning({ targetChunkBytes: 256, firstWindowBytes: 1024, liveWindowBytes: 1024 })

/** Runs a view in memory until it has the whole log, or fails. */
async function build<T>(wal: Wal<T>, joinsChunks: boolean, lastIndex = wal.lastIndex) {
  const calls: Entry<T>[][] = []
  const stopping = new AbortController()
  let position: string | null = null
  const view: View<T> = {
    call: 'run()',
    joinsChunks,
    readPosition: () => position,
    apply(chunk) {
      if (chunk.previousPosition !== position) return false
      // A transaction that meets a lock is repeated with the same chunk.
      for (const i of chunk.keys()) chunk.entryAt(i)
      calls.push(chunk.map((_, i) => chunk.entryAt(i)))
      position = chunk.position
      if (chunk.lastIndex === lastIndex) stopping.abort()
      return true
    },
  }
  const options = { signal: stopping.signal, retry: { minDelayMs: 1, maxDelayMs: 1 } }
  const error = await keepView(settings => wal.consumer('view', settings), view, options).catch(error => error)
  return { calls, applied: calls.flat(), error }
}

async function fill(wal: Wal<string>): Promise<void> {
  for (let i = 1; i <= 60; i += 2) await wal.appendBatch([`entry ${i}`, `entry ${i + 1}`])
}

test('joined chunks have the entries of a replay, in whole batches', async () => {
  const batches = fc.array(fc.array(entries, { minLength: 1, maxLength: 4 }), { minLength: 1 })
  const property = fc.asyncProperty(batches, async batches => {
    await using wal = await openLog(new SimulatedFileSystem())
    const ends: number[] = []
    for (const batch of batches) await wal.appendEntries(batch).then(() => ends.push(wal.lastIndex))
    const { calls, applied } = await build(wal, true)
    expect(applied).toStrictEqual(await wal.replay({ copy: true }).toArray())
    for (const call of calls) expect(ends).toContain(call.at(-1)!.index)
  })
  await fc.assert(property, { numRuns: 40 })
})

test('large entries are not joined', async () => {
  await using wal = await openLog(new SimulatedFileSystem())
  for (let i = 0; i < 3; i++) await wal.append('x'.repeat(800 << 10))
  expect((await build(wal, true)).calls).toHaveLength(3)
})

test.each([true, false])('a view stops before the batch of an undecodable entry (joined: %s)', async joins => {
  const upcast = (data: unknown) => (data === 'entry 40' ? expect.fail('bad') : (data as string))
  const { logger, lines } = fakeLogger()
  await using wal = await openLog(new SimulatedFileSystem(), { logger, encoding: json({ upcast }) })
  await fill(wal)
  const { applied, error } = await build(wal, joins)
  expect([applied.length, error.code, error.index]).toEqual([38, 'WAL_INVALID_ENTRY', 40])
  expect(JSON.stringify(lines)).not.toContain('splitting')
})

test.each([true, false])('a view gets the entries before corrupt bytes (joined: %s)', async joins => {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs)
  await fill(wal)
  const file = await fs.open(wal.segments()[0]!.path, 'write')
  const bytes = Buffer.alloc(await file.size())
  await file.read(bytes, 0, bytes.length, 0)
  await file.write(Buffer.from('E'), 0, 1, bytes.indexOf('entry 40'))
  await file.close()

  const { applied, error } = await build(wal, joins)
  expect([applied.length, error.message]).toEqual([38, (await walError(wal.replay().toArray(), 'WAL_CORRUPT')).message])
})

test.each([0, 2])(
  'a truncation to %i entries before the end of what was joined applies exactly the rest',
  async removed => {
    await using wal = await openLog(new SimulatedFileSystem())
    await fill(wal)
    const kept = 12 - removed
    const { log } = internalsOf(wal)!
    const open = log.cursor.bind(log)
    vi.spyOn(log, 'cursor').mockImplementationOnce(options => {
      const cursor = open({ ...options!, chunkMaxEntries: 2 })
      const next = cursor.next.bind(cursor)
      cursor.next = () =>
        cursor.nextIndex === 13 && wal.lastIndex > kept ? wal.truncateAfter(kept).then(() => next()) : next()
      return cursor
    })
    const { applied, error } = await build(wal, true, kept)
    expect([applied.length, wal.lastIndex, error]).toEqual([kept, kept, undefined])
  },
)
