import fc from 'fast-check'
import { afterEach, describe, expect, it, vi } from 'vitest'
import { BinaryFormat } from '../../src/codec/binary/binary.js'
import type { ScanState } from '../../src/codec/bytes/memory.js'
import { resize, sizes } from '../../src/core/tuning.js'
import type { Entry, WalReader } from '../../src/core/types.js'
import { followWal } from '../../src/index.js'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { type BytesWal, openBytes } from '../helpers/open-log.js'
import { SMALL } from '../helpers/tuning.js'

/** Around what is read at a time in the small world: a header below, at, above; twice and ten times as much. */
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
  // Many small ones, which reach beyond a window together.
  fc
    .tuple(fc.integer({ min: 50, max: 250 }), fc.integer({ min: 5, max: 60 }))
    .map(([n, bytes]) => new Array<number>(n).fill(bytes)),
)
/** What is accepted at the same time becomes one commit, as far as that goes. */
const commits = fc.array(fc.array(batch, { minLength: 1, maxLength: 5 }), { minLength: 1, maxLength: 3 })

const dataOf = (index: number, bytes: number) => Buffer.alloc(bytes, index % 251)

let wal: BytesWal | undefined
let restore: (() => void) | undefined
afterEach(async () => {
  restore?.()
  vi.restoreAllMocks()
  await wal?.close()
})

async function write(format: 'binary' | 'ndjson', given: number[][][]) {
  const fs = new SimulatedFileSystem()
  const log = await openBytes(fs, { format, segmentMaxBytes: sizes.windowBytes * 16 })
  wal = log
  const model: number[] = []
  for (const batches of given) {
    await Promise.all(
      batches.map(sizes => {
        const entries = sizes.map((bytes, i) => dataOf(model.length + 1 + i, bytes))
        model.push(...sizes)
        return entries.length === 1 ? log.append(entries[0]!) : log.appendBatch(entries)
      }),
    )
  }
  return { fs, log, model }
}

/** Reads until it has as many as there are, or more; each the one it says it is. */
async function expectModel(source: AsyncIterable<Entry<Buffer>>, model: readonly number[], from = 1): Promise<void> {
  let next = from
  for await (const { index, data } of source) {
    expect(index).toBe(next++)
    if (!data.equals(dataOf(index, model[index - 1]!))) expect.fail(`entry ${index} has other data than was appended`)
    if (next > model.length) break
  }
  expect(next).toBe(model.length + 1)
}

async function* entriesOf(chunks: AsyncIterable<readonly Entry<Buffer>[]>) {
  for await (const chunk of chunks) yield* chunk
}

async function expectEveryReader(log: BytesWal, fs: SimulatedFileSystem, model: readonly number[]): Promise<void> {
  const middle = Math.ceil(model.length / 2)
  await expectModel(log.replay(), model)
  await expectModel(log.replay({ chunkMaxBytes: 1000 }), model)
  await expectModel(log.replay({ from: middle }), model, middle)
  await expectModel(log.tail(), model)
  await expectModel(entriesOf(log.tail({ chunkMaxBytes: 300 }).chunks()), model)
  await expectModel(log.tail({ from: middle, copy: true }), model, middle)
  await expectModel(log.readable({ live: false }), model)
  const consumer = log.consumer('all')
  await expectModel(entriesOf(consumer.chunks()), model)
  await consumer.close()
  const follower = await followWal('/log', { fileSystem: fs })
  await follower.waitForCommit(model.length)
  await expectModel(follower.tail(), model)
  await expectModel(follower.replay(), model)
  await follower.close()
}

describe.each(['binary', 'ndjson'] as const)('entries, batches and commits larger than a window, %s', format => {
  it('are handed out by every reader as they were appended', async () => {
    restore = resize(SMALL)
    await fc.assert(
      fc.asyncProperty(commits, async given => {
        const { fs, log, model } = await write(format, given)
        await expectEveryReader(log, fs, model)
        await log.close()
      }),
      { numRuns: 15 },
    )
  })

  it.each([
    ['small ones, then one larger than the window', [[1, 2, 3, 4, 5, 6].map(() => [50]).concat([[300_000]])]],
    ['small ones, then a batch with a large one', [[[50], [50], [50], [1000, 300_000, 10, 10, 10, 10]]]],
    ['small ones, then a batch of many', [[[50], [50], new Array<number>(200).fill(2000)]]],
    ['a batch of many large ones', [[[50], new Array<number>(12).fill(400_000), [50]]]],
  ])('are handed out where a commit holds %s', async (_, given) => {
    const { fs, log, model } = await write(format, given)
    await expectEveryReader(log, fs, model)
  })

  it('are handed out to many replays at once, which have less room each', async () => {
    restore = resize(SMALL)
    const { log, model } = await write(format, [
      [[50], [50], new Array<number>(60).fill(20), [10], [1000, 10, 10]],
      [new Array<number>(90).fill(100), [50], [512, 10], new Array<number>(40).fill(200)],
      [[9000, 9000], [1], new Array<number>(100).fill(90)],
    ])
    const cursors = Array.from({ length: 64 }, () => log.replay())
    // All have a window in hand before the first goes on.
    for (const cursor of cursors) expect((await cursor.next()).value?.index).toBe(1)
    await Promise.all(cursors.map(cursor => expectModel(cursor, model, 2)))
  })
})

describe('what was not checked is not handed out', () => {
  /** Lets every scan but the first end in a state that no scan can be in. */
  function breakScan(change: (state: ScanState, found: { count: number; checkedIn: unknown }) => void): void {
    const scan = BinaryFormat.prototype.scan
    vi.spyOn(BinaryFormat.prototype, 'scan').mockImplementation(function (this: BinaryFormat, window, state, found) {
      const stop = scan.call(this, window, state, found)
      change(state, found)
      return stop
    })
  }

  const read = async (log: WalReader<Buffer>) => {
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
      'none where there are some, for ever',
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
