/* A follower's tail reads a new commit at once, into a buffer that it reuses. `inlineIo: false` selects the general code. */

import { expect, test } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { follow } from '../../../src/file-backend/follow.js'
import { bytes, type Encoding, text, type Wal } from '../../../src/index.js'
import fc from '../../helpers/fast-check.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'
import { entries } from './inputs.js'

/** Collects what a tail returns, and the error that ends it. */
async function tailOf(fileSystem: SimulatedFileSystem, encoding: Encoding<never, unknown>, inlineIo: boolean) {
  const clock = new ManualClock()
  const { wal, log } = await follow(directory, { fileSystem, encoding, inlineIo }, clock)
  const seen: unknown[] = []
  let isDone = false
  const cursor = log.cursor({ live: true })
  async function read() {
    for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) seen.push(...chunk)
  }
  read().catch(error => {
    seen.push(error.message)
    isDone = true
  })

  async function catchUp() {
    await log.refresh()
    await turns(1)
    while (!isDone && cursor.nextIndex <= wal.lastIndex) {
      clock.advance(20) // A failed read is retried after a pause.
      await turns(1)
    }
    return { seen, firstIndex: wal.firstIndex, lastIndex: wal.lastIndex, erasures: log.erasures }
  }
  return { catchUp, [Symbol.asyncDispose]: () => wal.close() }
}

/** Each follows an append, before the followers have seen that. */
const changes: Record<string, (wal: Wal<string>, fs: SimulatedFileSystem) => Promise<unknown>> = {
  nothing: async () => {},
  append: wal => wal.append('more', { producer: { id: 'p', sequence: wal.lastIndex + 1 } }),
  record: wal => wal.deleteProducer('p'),
  rotate: wal => wal.rotate(),
  compact: wal => wal.compact(),
  truncateBefore: wal => wal.truncateBefore(wal.lastIndex),
  truncateAfter: wal => wal.truncateAfter(wal.lastIndex - 1),
  async corrupt(wal, fs) {
    const { log } = internalsOf(wal)!
    const { path, end } = (log as FileLog<string, string>).segments.at(-1)!
    const file = await fs.open(path, 'write')
    await file.write(Uint8Array.of(0xff), 0, 1, end.offset - 4)
    await file.close()
  },
}

test.each([
  ['binary', 'text'],
  ['binary', 'bytes'],
  ['ndjson', 'text'],
] as const)('both routes return the same entries and errors (%s, as %s)', async (format, as) => {
  const encoding = as === 'text' ? text() : { ...bytes(), name: 'text' }
  const change = fc.oneof(fc.constant('nothing'), fc.constantFrom(...Object.keys(changes)))
  const property = fc.asyncProperty(fc.array(fc.tuple(entries, change), { minLength: 6 }), async steps => {
    const fs = Object.assign(new SimulatedFileSystem(), { isLocal: async () => true, watch: () => () => {} })
    await using wal = await openLog(fs, { format })
    await using fast = await tailOf(fs, encoding, true)
    await using general = await tailOf(fs, encoding, false)
    for (const [entry, change] of steps) {
      await wal.appendEntries([entry])
      if (change !== 'compact' || format === 'binary') await changes[change]!(wal, fs)
      await (internalsOf(wal)!.log as FileLog<string, string>).flushWatermark()

      const result = await fast.catchUp()
      expect(JSON.stringify(result)).toBe(JSON.stringify(await general.catchUp()))
      expect([result.firstIndex, result.lastIndex]).toEqual([wal.firstIndex, wal.lastIndex])
      if (change === 'corrupt') return void expect(result.seen.at(-1)).toBeTypeOf('string')
    }
  })
  await fc.assert(property, { numRuns: 25 })
})
