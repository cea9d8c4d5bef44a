/* Readers, key tables and producer replays skip what they do not need. Their answers must not show it. */

import { expect, test } from 'vitest'
import { cursorForCopy, type ReadableLog } from '../../../src/common/backend/log.js'
import { copyEntry, type StoredEntry, verbatimInput } from '../../../src/common/entry.js'
import { internalsOf } from '../../../src/common/internals.js'
import { entryProducer } from '../../../src/common/keys.js'
import type { Entry } from '../../../src/common/types/entries.js'
import type { Wal } from '../../../src/common/types/log.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import fc from '../../helpers/fast-check.js'
import { openLog } from '../../helpers/open-log.js'
import { useTuning } from '../../helpers/use-tuning.js'
import { entries, producerIds, rarely } from './inputs.js'

// A scan then takes several reads.
useTuning({ windowBytes: 16 << 10, firstWindowBytes: 8 << 10 })

const steps = fc.array(
  fc.record({
    entry: entries,
    id: fc.option(producerIds, { nil: undefined }),
    deletedAfter: rarely(producerIds),
    endsCommit: rarely(fc.constant(true)),
  }),
  { minLength: 1, maxLength: 40, size: 'max' },
)
type Steps = typeof steps extends fc.Arbitrary<infer T> ? T : never

/** Each entry's sequence is its index. The log is reopened, so that it knows only what its files say. */
async function written(steps: Steps): Promise<Wal<string>> {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  for (const [i, { entry, id, deletedAfter, endsCommit }] of steps.entries()) {
    const { data, ...options } = entry
    const appended = wal.append(data, { ...options, producer: id === undefined ? undefined : { id, sequence: i + 1 } })
    if (endsCommit) await appended
    if (deletedAfter !== undefined) await wal.deleteProducer(deletedAfter)
  }
  await wal.close()
  return openLog(fs)
}

const logOf = (wal: Wal<string>) => internalsOf(wal)!.log as ReadableLog<string>

test('a reader gets the same entries as a copy, which also gets the producer states', async () => {
  const property = fc.asyncProperty(steps, async steps => {
    await using wal = await written(steps)
    const cursor = cursorForCopy(logOf(wal), {})
    const complete = []
    for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) complete.push(...chunk)

    expect(await wal.replay().toArray()).toStrictEqual(complete)
    expect(complete.map(entry => entryProducer(entry)?.id)).toEqual(steps.map(({ id }) => id))
  })
  await fc.assert(property, { numRuns: 40 })
})

test('text that is decoded in its window equals text that is decoded from a copy, also with filters', async () => {
  const isOdd = ({ index }: { index: number }) => index % 2 === 1
  const property = fc.asyncProperty(steps, async steps => {
    await using wal = await written(steps)
    for (const options of [{}, { filter: isOdd }, { filterMetadata: isOdd }, { reverse: true }])
      expect(await wal.replay(options).toArray()).toStrictEqual(await wal.replay({ ...options, copy: true }).toArray())
  })
  await fc.assert(property, { numRuns: 30 })
})

test('a run gets the same entries as a replay, although it keeps only references to them', async () => {
  const property = fc.asyncProperty(steps, async steps => {
    await using wal = await written(steps)
    const consumer = wal.consumer('all')
    const delivered: Entry<string>[] = []
    const running = consumer.run(chunk => void delivered.push(...chunk))
    await wal.waitForProcessed('all', wal.lastIndex)
    await Promise.all([consumer.stop(), running])
    expect(delivered).toStrictEqual(await wal.replay().toArray())
  })
  await fc.assert(property, { numRuns: 40 })
})

test.each([{}, { concurrency: 3 }])('retries, onError and dead letters get those entries too, with %j', async mode => {
  const property = fc.asyncProperty(steps, async steps => {
    await using wal = await written(steps)
    const stored = await wal.replay().toArray()
    const seen: Entry<unknown>[] = []
    const letters: Entry<unknown>[] = []
    const consumer = wal.consumer('all')
    const refuse = (chunk: readonly Entry<string>[]) => {
      seen.push(...chunk.map(copyEntry))
      for (const entry of chunk) Object.assign(entry, { data: 'changed', key: 'changed', timestamp: 0 })
      throw new Error('refused')
    }
    const running = consumer.run(refuse, {
      ...mode,
      retry: { minDelayMs: 1, maxDelayMs: 1 },
      maxRejectionsInRow: Infinity,
      onError(_error, entries, { attempt }) {
        seen.push(...entries)
        return entries.length === 1 && attempt === 1 ? 'retry' : 'dead-letter'
      },
      deadLetter: async entry => void letters.push(entry),
    })
    await wal.waitForProcessed('all', wal.lastIndex)
    await Promise.all([consumer.stop(), running])

    expect(seen).toStrictEqual(seen.map(({ index }) => stored[index - 1]))
    expect(letters).toStrictEqual(letters.map(({ index }) => stored[index - 1]))
    expect(letters.map(({ index }) => index)).toContain(wal.lastIndex)
  })
  await fc.assert(property, { numRuns: 10 })
})

test('the spread of a stored entry is not an entry', () => {
  const stored: StoredEntry = { index: 1, term: 0, timestamp: 0, checksum: 0, data: Buffer.alloc(0) }
  // @ts-expect-error A reference has accessors, which a spread leaves out.
  const spread: Entry<string> = { ...stored, data: '' }
  expect(spread.index).toBe(1)
})

test('an entry from an ordinary read cannot be copied', () => {
  const entry: Entry<string> = { index: 1, term: 0, timestamp: 0, checksum: 0, data: '' }
  // @ts-expect-error It may lack its producer state.
  expect(entryProducer(entry)).toBeUndefined()
  // @ts-expect-error The copy would lose that state.
  verbatimInput(entry)
})

test('the key table has the entries and deletions that a scan finds', async () => {
  const property = fc.asyncProperty(steps, async steps => {
    await using wal = await written(steps)
    const { keyIndex, firstIndex, lastIndex } = logOf(wal)
    const all = await wal.replay().toArray()
    for (const key of new Set(all.flatMap(({ key }) => key ?? []))) {
      const ofKey = all.filter(entry => entry.key === key)
      const postings: number[][] = []
      keyIndex.visit(key, { firstIndex, lastIndex }, (...posting) => postings.unshift(posting) > 0)

      expect(postings).toEqual(ofKey.map(({ index, version }) => [index, version]))
      const deletion = ofKey.findLast(({ firstVersion }) => firstVersion !== undefined)
      expect(keyIndex.lastDeletion(key, { firstIndex, lastIndex })?.index).toBe(deletion?.index)
    }
  })
  await fc.assert(property, { numRuns: 40 })
})

test('the producers are right at every index, in whatever order the indexes are asked for', async () => {
  function sequencesAt(steps: Steps, index: number): Record<string, bigint> {
    const sequences: Record<string, bigint> = {}
    for (const [i, { id, deletedAfter }] of steps.slice(0, index).entries()) {
      if (id !== undefined) sequences[id] = BigInt(i + 1)
      if (deletedAfter !== undefined) delete sequences[deletedAfter]
    }
    return sequences
  }

  const property = fc.asyncProperty(steps, fc.array(fc.nat(40), { minLength: 5 }), async (steps, indexes) => {
    await using wal = await written(steps)
    const { keyIndex } = logOf(wal)
    for (const index of indexes.map(index => index % (steps.length + 1))) {
      const found = [...keyIndex.producersAt(index).values()].map(({ id, sequence }) => [id, sequence])
      expect(Object.fromEntries(found)).toEqual(sequencesAt(steps, index))
    }
  })
  await fc.assert(property, { numRuns: 60 })
})
