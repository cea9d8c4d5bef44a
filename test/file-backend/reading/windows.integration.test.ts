import { afterEach, describe, expect, it, vi } from 'vitest'
import { BinaryFormat } from '../../../src/codec/binary/binary.js'
import type { ScanState } from '../../../src/codec/bytes/memory.js'
import { resize, sizes } from '../../../src/common/tuning.js'
import type { Entry } from '../../../src/common/types/entries.js'
import type { WalFollower } from '../../../src/common/types/log.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal } from '../../../src/index.js'
import fc from '../../helpers/fast-check.js'
import { type BytesWal, openBytes } from '../../helpers/open-log.js'
import { SMALL } from '../../helpers/tuning.js'

/** Sizes near multiples of the SMALL window sizes. */
const around = fc
  .tuple(
    fc.constantFrom(512, 2048, 5120, 8192),
    fc.constantFrom(1, 2, 10),
    fc.constantFrom(-80, -48, -33, -32, -8, -1, 0, 1, 8, 80),
  )
  .map(([at, times, by]) => at * times + by)
const size = fc.oneof(
  { weight: 6, arbitrary: fc.nat({ max: 100 }) },
  { weight: 2, arbitrary: fc.nat({ max: 9000 }) },
  { weight: 1, arbitrary: around },
)
const batch = fc.oneof(
  fc.array(size, { minLength: 1, maxLength: 1 }),
  fc.array(size, { minLength: 2, maxLength: 6 }),
  // Many small entries that together exceed a window.
  fc
    .tuple(fc.integer({ min: 50, max: 250 }), fc.integer({ min: 5, max: 60 }))
    .map(([n, bytes]) => new Array<number>(n).fill(bytes)),
)
/** Batches appended concurrently share a commit, up to its size limit. */
const commits = fc.array(fc.array(batch, { minLength: 1, maxLength: 5 }), { minLength: 1, maxLength: 3 })

const payload = (index: number, bytes: number) => Buffer.alloc(bytes, index % 251)

let wal: BytesWal | undefined
let restore: (() => void) | undefined
afterEach(async () => {
  restore?.()
  vi.restoreAllMocks()
  await wal?.close()
})

async function write(format: 'binary' | 'ndjson', sizesByCommit: number[][][]) {
  const fs = new SimulatedFileSystem()
  const log = await openBytes(fs, { format, segmentMaxBytes: sizes.windowBytes * 16 })
  wal = log
  const model: number[] = []
  for (const batches of sizesByCommit) {
    await Promise.all(
      batches.map(sizes => {
        const entries = sizes.map((bytes, i) => payload(model.length + 1 + i, bytes))
        model.push(...sizes)
        return entries.length === 1 ? log.append(entries[0]!) : log.appendBatch(entries)
      }),
    )
  }
  return { fs, log, model }
}

/** Compares the entries with `model`, the list of payload sizes. */
async function expectModel(source: AsyncIterable<Entry<Buffer>>, model: readonly number[], from = 1): Promise<void> {
  let next = from
  for await (const { index, data } of source) {
    expect(index).toBe(next++)
    if (!data.equals(payload(index, model[index - 1]!))) expect.fail(`entry ${index} has the wrong payload`)
    if (next > model.length) break
  }
  expect(next).toBe(model.length + 1)
}

async function* flatten(chunks: AsyncIterable<readonly Entry<Buffer>[]>) {
  for await (const chunk of chunks) yield* chunk
}

async function expectEveryReader(log: BytesWal, fs: SimulatedFileSystem, model: readonly number[]): Promise<void> {
  const middle = Math.ceil(model.length / 2)
  await expectModel(log.replay(), model)
  await expectModel(log.replay({ chunkMaxBytes: 1000 }), model)
  await expectModel(log.replay({ from: middle }), model, middle)
  await expectModel(log.tail(), model)
  await expectModel(flatten(log.tail({ chunkMaxBytes: 300 }).chunks()), model)
  await expectModel(log.tail({ from: middle, copy: true }), model, middle)
  await expectModel(log.readable({ live: false }), model)
  const consumer = log.consumer('all')
  await expectModel(flatten(consumer.chunks()), model)
  await consumer.close()
  const follower = await followWal('/log', { fileSystem: fs })
  await follower.waitForCommit(model.length)
  await expectModel(follower.tail(), model)
  await expectModel(follower.replay(), model)
  await follower.close()
}

describe.each(['binary', 'ndjson'] as const)('entries, batches and commits larger than a window, %s', format => {
  it('are delivered intact by every kind of reader', async () => {
    restore = resize(SMALL)
    await fc.assert(
      fc.asyncProperty(commits, async sizesByCommit => {
        const { fs, log, model } = await write(format, sizesByCommit)
        await expectEveryReader(log, fs, model)
        await log.close()
      }),
      { numRuns: 15 },
    )
  })

  it.each([
    ['small entries, then one larger than the window', [[1, 2, 3, 4, 5, 6].map(() => [50]).concat([[300_000]])]],
    ['small entries, then a batch with a large entry', [[[50], [50], [50], [1000, 300_000, 10, 10, 10, 10]]]],
    ['small entries, then a long batch', [[[50], [50], new Array<number>(200).fill(2000)]]],
    ['a batch of large entries', [[[50], new Array<number>(12).fill(400_000), [50]]]],
  ])('are delivered if a commit contains %s', async (_, sizesByCommit) => {
    const { fs, log, model } = await write(format, sizesByCommit)
    await expectEveryReader(log, fs, model)
  })

  it('are delivered to concurrent replays that exceed the memory budget', async () => {
    restore = resize(SMALL)
    const { log, model } = await write(format, [
      [[50], [50], new Array<number>(60).fill(20), [10], [1000, 10, 10]],
      [new Array<number>(90).fill(100), [50], [512, 10], new Array<number>(40).fill(200)],
      [[9000, 9000], [1], new Array<number>(100).fill(90)],
    ])
    const cursors = Array.from({ length: 64 }, () => log.replay())
    // Every cursor takes a window before any continues.
    for (const cursor of cursors) expect((await cursor.next()).value?.index).toBe(1)
    await Promise.all(cursors.map(cursor => expectModel(cursor, model, 2)))
  })
})

describe('a cursor fails with WAL_INTERNAL if a scan returns', () => {
  /** Tampers with the result of every scan. */
  function breakScan(change: (state: ScanState, found: { count: number; checkedIn: unknown }) => void): void {
    const scan = BinaryFormat.prototype.scan
    vi.spyOn(BinaryFormat.prototype, 'scan').mockImplementation(function (this: BinaryFormat, window, state, found) {
      const stop = scan.call(this, window, state, found)
      change(state, found)
      return stop
    })
  }

  const read = async (log: WalFollower<Buffer>) => {
    const seen: number[] = []
    const error = await (async () => {
      for await (const { index } of log.replay()) seen.push(index)
    })().catch((thrown: unknown) => thrown)
    return { seen, error }
  }

  it.each([
    ['more slots than were found', (_: ScanState, found: { count: number }) => void (found.count += 1)],
    ['fewer slots than were found', (_: ScanState, found: { count: number }) => void (found.count -= 1)],
    [
      'slots of another window',
      (_: ScanState, found: { checkedIn: unknown }) => void (found.checkedIn = new Uint8Array()),
    ],
    [
      'no progress',
      (state: ScanState, found: { count: number }) => {
        found.count = 0
        state.offset = 4096
      },
    ],
  ])('%s', async (_, change) => {
    const { log } = await write('binary', [
      [[10], [10], [10]],
      [[10], [10]],
    ])
    breakScan(change)
    const { seen, error } = await read(log)
    expect(error).toMatchObject({ code: 'WAL_INTERNAL' })
    expect(seen).toEqual([])
    vi.restoreAllMocks()
    expect((await read(log)).seen).toEqual([1, 2, 3, 4, 5])
  })
})
