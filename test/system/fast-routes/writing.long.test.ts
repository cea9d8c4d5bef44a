/* Each shortcut for a single entry must store the same bytes, and reject the same input, as a batch of one. */
import { pipeline } from 'node:stream/promises'
import { crc32 } from 'node:zlib'
import { describe, expect, test } from 'vitest'
import { storedPayload } from '../../../src/codec/record/stored-payload.js'
import type { AcceptBatchOptions } from '../../../src/common/backend/admission.js'
import type { Log } from '../../../src/common/backend/log.js'
import type { WalError } from '../../../src/common/errors.js'
import { internalsOf } from '../../../src/common/internals.js'
import { MAX_SEQUENCE } from '../../../src/common/keys.js'
import { sizes } from '../../../src/common/tuning.js'
import type { EntryInput } from '../../../src/common/types/entries.js'
import type { Wal } from '../../../src/common/types/log.js'
import { Watermarks } from '../../../src/engine/writing/watermarks.js'
import { FrameBuilder, type PendingFrames } from '../../../src/extensions/jetstream/frame-builder.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { assertBatchFits } from '../../../src/streams/input/unstorable.js'
import { checksumChunk } from '../../../src/streams/producer/input-checksum.js'
import fc from '../../helpers/fast-check.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { entries, keys, producerIds, rarely } from './inputs.js'

type Write<R> = (wal: Wal<string>, log: Log<string>) => Promise<R>

/** Runs each function on its own copy of one empty log, and returns its result and what it stored. */
async function onCopies<R>(options: Pick<LogOptions, 'format' | 'maxEntryBytes'>, writes: Write<R>[]) {
  const original = new SimulatedFileSystem()
  await (await openLog(original, options)).close()
  const names = await original.list(directory)

  const epoch = { counter: 2, id: '0'.repeat(16), startIndex: 1 }
  const outcomes = []
  for (const write of writes) {
    const fs = new SimulatedFileSystem()
    await fs.createDirectory(directory)
    for (const path of names.map(name => `${directory}/${name}`))
      if ((await original.stat(path))?.kind === 'file') fs.place(path, original.contents(path))

    const wal = await openLog(fs, { ...options, clock: new ManualClock(), tuning: { ...sizes, epoch } })
    const result = await write(wal, internalsOf(wal)!.log as unknown as Log<string>)
    await wal.sync()
    const [producers, segments] = [await wal.producers(), wal.segments()]
    await wal.close()
    outcomes.push({ result, producers, bytes: segments.map(({ path }) => fs.contents(path)) })
  }
  return outcomes
}

describe.each(['binary', 'ndjson'] as const)('a single entry in the %s format', format => {
  const options = { format, maxEntryBytes: 4200 }
  const invalidMetadata = fc.constantFrom<Partial<EntryInput<string>>>(
    { key: '' },
    { key: undefined, deletes: 'key' },
    { key: undefined, expectedVersion: 0 },
    { expectedVersion: -1 },
    { term: -1 },
    { timestamp: Number.NaN },
    { headers: { a: '\ud800' } },
  )
  const producers = fc.record({
    id: fc.oneof(producerIds, fc.constant('leased')),
    sequence: fc.oneof(fc.nat(20), fc.constantFrom(2n ** 32n + 5n, 2n ** 64n - 1n, -1)),
    checksum: rarely(fc.constantFrom(0, 0xffffffff)),
    batchChecksum: rarely(fc.constant(7)),
    contiguous: rarely(fc.constant(true)),
  })
  const steps = fc.record({
    entry: entries,
    invalid: rarely(invalidMetadata),
    expectedVersion: rarely(fc.nat(2)),
    expectedLastIndex: rarely(fc.nat(3)),
    producer: fc.option(producers, { nil: undefined, freq: 2 }),
    hasLease: fc.boolean(),
    endsCommit: fc.boolean(),
  })
  type Route = (log: Log<string>, entry: EntryInput<string>, options: AcceptBatchOptions) => number

  test('is stored or rejected by accept() and acceptEncoded() as by acceptBatch()', async () => {
    const routes: Route[] = [
      (log, entry, options) => log.writer.admission.acceptBatch([entry], options).lastIndex,
      (log, entry, options) => log.writer.admission.accept(entry.data, { ...entry, ...options }),
      (log, entry, options) =>
        log.writer.admission.acceptEncoded([{ ...entry, data: log.writer.admission.encode(entry.data) }], options)
          .lastIndex,
    ]
    const property = fc.asyncProperty(fc.array(steps, { maxLength: 30, size: 'max' }), async steps => {
      const writes = routes.map(
        (route): Write<unknown[]> =>
          async (wal, log) => {
            const leased = log.writer.conditions.lease('leased')
            const results = []
            for (const { entry, invalid, expectedVersion, hasLease, endsCommit, ...conditions } of steps) {
              const lease = hasLease && conditions.producer?.id === 'leased' ? leased : undefined
              const options = { ...conditions, lease } as AcceptBatchOptions
              try {
                results.push(route(log, { ...entry, expectedVersion, ...invalid }, options))
              } catch (error) {
                results.push({ ...(error as WalError), message: (error as WalError).message })
              }
              results.push(entry.key && log.writer.conditions.version(entry.key))
              if (endsCommit) await wal.sync()
            }
            return results
          },
      )
      const [general, ...fast] = await onCopies(options, writes)
      expect(fast).toEqual([general, general])
    })
    await fc.assert(property, { numRuns: 60 })
  })

  test("is stored by writable({ input: 'entry' }) as by a batch of one, and keeps its key", async () => {
    const inputs = fc.array(entries, { maxLength: 20 })
    const property = fc.asyncProperty(inputs, rarely(fc.constant('default')), async (inputs, key) => {
      const write =
        (input: 'entry' | 'batch', chunks: unknown[]): Write<void> =>
        async wal => {
          await pipeline(chunks, wal.writable({ input, key } as { input: 'entry' }))
          const stored = await wal.replay().toArray()
          expect(stored.map(entry => entry.key)).toEqual(inputs.map(entry => entry.key ?? key))
        }
      const batches = inputs.map(entry => ({ entries: [entry] }))
      const [general, fast] = await onCopies({ format }, [write('batch', batches), write('entry', inputs)])
      expect(fast).toEqual(general)
    })
    await fc.assert(property, { numRuns: 25 })
  })
})

test('a single entry gives the same JetStream messages as a batch of one', () => {
  function build(inputs: EntryInput<string>[], isBatch: boolean): Buffer[][] {
    const commits: PendingFrames[] = []
    const watermarks = new Watermarks('log', 0, () => 1)
    const config = { watermarks, clock: new ManualClock(), maxEntryBytes: 1e6, maxBatchBytes: 1e6 }
    const limits = { logSeed: 1, frameBytes: 20_000, keyedFrameBytes: 6000, messageBytes: 30_000 }
    const builder = new FrameBuilder({ ...config, enqueue: commit => commits.push(commit) }, 0, limits)
    for (const [i, entry] of inputs.entries()) {
      const [index, key, payload] = [i + 1, entry.key, Buffer.from(entry.data)]
      const keys = [key === undefined ? undefined : { index, key, version: index, firstVersion: undefined }]
      const assignment = { lastIndex: index, keys, producer: { id: 'p', sequence: BigInt(index), checksum: index } }
      if (isBatch) builder.addBatch([payload], [entry], undefined, assignment)
      else builder.add(payload, entry, assignment)
    }
    const start = { nextIndex: 1, lastTerm: 0, maxTimestamp: 0, offset: 0 }
    return commits.map(commit => commit.seal(start, '0'.repeat(16), 1, 'subject').messages)
  }

  const inputs = fc.array(entries, { maxLength: 40, size: 'max' })
  fc.assert(fc.property(inputs, inputs => void expect(build(inputs, false)).toEqual(build(inputs, true))))
})

test("the checksum of a producer's input covers the same bytes for every key", () => {
  const u32 = (value: number) => Buffer.from(Uint32Array.of(value).buffer)
  const property = fc.property(fc.array(entries, { maxLength: 3 }), fc.nat(), (inputs, previous) => {
    const encoded = inputs.map(entry => ({ ...entry, data: Buffer.from(entry.data) }))
    const covered = encoded.flatMap(({ data, key, term, timestamp, headers }) => {
      const fields = [key, term, timestamp, Object.entries(headers ?? {}).sort()]
      const metadata = Buffer.from((key ?? term ?? timestamp ?? headers) === undefined ? '' : JSON.stringify(fields))
      return [u32(data.length), data, u32(metadata.length), metadata]
    })
    expect(checksumChunk(encoded, previous)).toBe(crc32(Buffer.concat([u32(inputs.length), ...covered]), previous))
  })
  fc.assert(property, { numRuns: 1000 })
})

test("keys, versions and producer states have the bytes that Buffer's own methods write", () => {
  const u64 = (value: number | bigint) => Buffer.from(BigUint64Array.of(BigInt(value)).buffer)
  const sized = (text: string) => Buffer.concat([Buffer.of(Buffer.byteLength(text)), Buffer.from(text)])
  const attributes = fc.record({
    key: keys,
    version: fc.maxSafeNat(),
    firstVersion: fc.maxSafeNat(),
    producer: fc.record({
      id: keys,
      sequence: fc.bigInt(0n, MAX_SEQUENCE),
      checksum: fc.integer({ min: 0, max: 2 ** 32 - 1 }),
    }),
  })
  const property = fc.property(attributes, attributes => {
    const { key, version, firstVersion, producer } = attributes
    const state = [u64(producer.sequence), u64(producer.checksum).subarray(0, 4), Buffer.of(1), sized(producer.id)]
    const expected = Buffer.concat([u64(version), sized(key), u64(firstVersion), ...state, Buffer.from('data')])
    expect(storedPayload(Buffer.from('data'), attributes)).toEqual(expected)
  })
  fc.assert(property, { numRuns: 500 })
})

test('the size check for onInvalid counts the largest key, deletion and producer', () => {
  const check = (bytes: number) => () => {
    const entry = { data: Buffer.alloc(bytes), key: 'k'.repeat(255), deletes: 'key' as const }
    assertBatchFits([entry], 'p'.repeat(255), { maxEntryBytes: 2000, maxBatchBytes: 2000 })
  }
  expect(check(2000 - 541)).not.toThrow()
  expect(check(2000 - 540)).toThrow('exceeds maxEntryBytes')
})
