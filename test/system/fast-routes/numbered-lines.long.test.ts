/* The lines that follow an admitted one take acceptNumbered(). A line that is written alone takes the general route. */
import { pipeline } from 'node:stream/promises'
import { expect, test } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { systemClock } from '../../../src/util/clock.js'
import fc from '../../helpers/fast-check.js'
import { openLog } from '../../helpers/open-log.js'
import { useTuning } from '../../helpers/use-tuning.js'
import { entries, producerIds } from './inputs.js'

useTuning({ commitMaxBytes: 512 })

const lines = fc.array(
  entries.map(({ data }) => `${data.replaceAll('\n', '')}\n`),
  { minLength: 2, maxLength: 40, size: 'max' },
)
const settings = fc.record({
  format: fc.constantFrom('binary', 'ndjson'),
  highWaterMark: fc.constantFrom(300, 1 << 20),
  maxEntryBytes: fc.constantFrom(4070, 1 << 20),
  rotation: fc.constant({ maxEntries: 7 }),
})

test('lines in one chunk store the same entries and producer states as lines in chunks of their own', async () => {
  const clock = { ...systemClock, now: () => 1 }
  const property = fc.asyncProperty(lines, producerIds, settings, async (lines, id, settings) => {
    await using wal = await openLog(new SimulatedFileSystem(), { ...settings, clock, reserveBytes: 0 })
    async function store(chunks: string[]) {
      const sink = wal.writable({ input: 'lines', producer: { id }, highWaterMark: 1 })
      const error = await pipeline(chunks, sink).catch((error: Error) => error.message)
      const result: unknown[] = [error, sink.committedEntries, await wal.replay().toArray(), await wal.producers()]
      // Each entry has its own state, and the checksum of an entry covers it.
      await wal.truncateAfter(wal.lastIndex >> 1)
      result.push(await wal.producers())
      await wal.truncateAfter(0)
      return result
    }
    expect(await store([lines.join('')])).toEqual(await store(lines))
  })
  await fc.assert(property, { numRuns: 40 })
})
