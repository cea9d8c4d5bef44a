import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { StoredKeyTable } from '../../../src/codec/keys/stored-key-table.js'
import type { WalFollower } from '../../../src/common/types/log.js'
import type { Chunk, ReadOptions } from '../../../src/common/types/reading.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { PrefixLookup } from '../../../src/file-backend/reading/prefix-lookup.js'
import { followWal, text } from '../../../src/index.js'
import { keyTableName } from '../../../src/segments/model/name.js'
import type { Segment } from '../../../src/segments/model/segment.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'
import { flipBit, segmentsIn } from '../../helpers/small-log.js'
import { useTuning } from '../../helpers/use-tuning.js'

useTuning({ chunkBytes: 4096, indexIntervalBytes: 256, seekIntervalBytes: 1024, coalesceGapBytes: 256 })
const track = closeAfterEach()
const [SEGMENT, BATCH] = [1500, 150]
/** Every 50th entry is an order, so each batch has three. */
const keyOf = (index: number) => (index % 50 === 0 ? `order-${index % 350}` : `ord${index}`)
const payload = (index: number) => `entry ${index} `.padEnd(150, '.')
const orders = (from: number, to: number) =>
  Array.from({ length: to - from + 1 }, (_, i) => from + i).filter(index => index % 50 === 0)

/** A reopened log of two sealed segments and an active one. */
async function setUp() {
  const fs = new SimulatedFileSystem()
  const writer = await openLog(fs)
  for (let first = 1; first <= 3 * SEGMENT; first += BATCH) {
    if (first > 1 && first % SEGMENT === 1) await writer.rotate()
    const indexes = Array.from({ length: BATCH }, (_, i) => first + i)
    await writer.appendEntries(indexes.map(index => ({ key: keyOf(index), data: payload(index) })))
  }
  await writer.close()
  const counting = new CountingFileSystem(fs)
  return { fs, counting, wal: track(await openLog(counting.fileSystem)) }
}

async function read(reader: WalFollower<string>, options: ReadOptions<string> = {}): Promise<number[]> {
  return (await reader.replay({ keyPrefix: 'order-', ...options }).toArray()).map(({ index }) => index)
}

/** Calls `action` whenever a page of a stored table is listed. */
function onListing(action: (count: number | undefined) => unknown): void {
  const { keys } = StoredKeyTable.prototype
  const spy = vi.spyOn(StoredKeyTable.prototype, 'keys').mockImplementation(function (this: StoredKeyTable, ...args) {
    action(args[1])
    return keys.apply(this, args)
  })
  onTestFinished(() => spy.mockRestore())
}

describe('replay({ keyPrefix })', () => {
  it('reads only the matches of a rare prefix, also in a follower', async () => {
    const { wal, counting } = await setUp()
    const follower = track(await followWal(directory, { fileSystem: counting.fileSystem, encoding: text() }))
    for (const [reader, to] of [[wal, 3 * SEGMENT] as const, [follower, 2 * SEGMENT] as const]) {
      counting.clear()
      expect(await read(reader, { to })).toEqual(orders(1, to))
      expect(counting.bytes(/^read(Sync)? segment/)).toBeLessThan((to * 150) / 4)
    }
  })

  it('returns what a scan returns, for any range and prefix', async () => {
    const { wal } = await setUp()
    await wal.deleteKey('order-50', 'deleted')
    await wal.compact()
    await wal.truncateAfter(2800)
    await wal.truncateBefore(120)
    await wal.append('new', { key: 'order-new' })
    for (const keyPrefix of ['order-', 'order-50', 'ord', 'ord12', 'order-300-and-more', 'x'])
      for (const range of [{}, { from: 400, to: 2700 }, { from: 1490, to: 1600 }])
        expect(await read(wal, { keyPrefix, ...range })).toEqual(
          await read(wal, { keyPrefix, ...range, chunkMaxEntries: 1000 }),
        )
  })

  it('delivers adjacent chunks that do not split a batch', async () => {
    const { wal } = await setUp()
    const chunks: Chunk<string>[] = []
    for await (const chunk of wal.replay({ keyPrefix: 'order-' }).chunks()) chunks.push(chunk)
    expect(chunks.length).toBeGreaterThan(3)
    expect(chunks.map(({ lastIndex }) => lastIndex % BATCH)).toEqual(chunks.map(() => 0))
    expect(chunks.flat().map(({ index }) => index)).toEqual(orders(1, 3 * SEGMENT))
  })

  it('ignores the matches that reuse the indexes of a truncation', async () => {
    const { wal } = await setUp()
    const appendOrder = () => wal.appendEntries(Array.from({ length: 50 }, (_, i) => ({ key: keyOf(i), data: '' })))
    const cursor = wal.replay({ keyPrefix: 'order-' })
    await wal.truncateAfter(110)
    await appendOrder()
    expect((await cursor.toArray()).map(({ index }) => index)).toEqual([50, 100])
  })

  it('lets the event loop run between the pages of a key table', async () => {
    const { wal } = await setUp()
    let [pages, unbroken, longest] = [0, 0, 0]
    onListing(count => {
      pages++
      longest = Math.max(longest, (unbroken += count!))
      setImmediate(() => (unbroken = 0))
    })
    await read(wal, { to: SEGMENT })
    expect(pages).toBeGreaterThan(2)
    expect(longest).toBeLessThan(SEGMENT / 2)
  })

  it('scans a segment whose key table is corrupt', async () => {
    const { fs, wal } = await setUp()
    const path = keyTableName((await segmentsIn(fs))[0]!)
    flipBit(fs, path, fs.contents(path).indexOf('order-'))
    expect(await read(wal)).toEqual(orders(1, 3 * SEGMENT))
  })

  it('fails at a corrupt match', async () => {
    const { fs, wal } = await setUp()
    const [path] = await segmentsIn(fs)
    flipBit(fs, path!, fs.contents(path!).indexOf(payload(1000)))
    await expect(read(wal)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
  })

  it('fails if its entries are deleted during the listing', async () => {
    const { wal } = await setUp()
    let deleting: Promise<unknown> | undefined
    onListing(() => (deleting ??= wal.truncateBefore(SEGMENT + 1)))
    await expect(read(wal, { from: 1 })).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    await deleting
  })
})

// A follower replaces a segment without a truncation when it learns that recovery has moved entries out of it.
it('PrefixLookup asks for a scan if its segment leaves the log during the listing', async () => {
  const segment = { firstIndex: 1, lastIndex: 100 } as Segment
  const side = { state: { segments: [segment] }, getForCursor: async () => [] }
  const emptyTable = { keys: () => ({ keys: [], next: undefined }) }
  const keyIndex = { tableAtHand: () => emptyTable }
  const lookUp = () =>
    new PrefixLookup(side as never, keyIndex as never, Buffer.from('order-')).next({
      segment,
      index: 1,
      lastIndex: 100,
    })
  expect(await lookUp()).toEqual({ stored: [], lastIndex: 100 })

  const pending = lookUp()
  side.state.segments = []
  expect(await pending).toBeUndefined()
})
