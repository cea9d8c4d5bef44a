import { expect, test } from 'vitest'
import { allocateMemory, ENDS_BATCH, EntryPositions } from '../../../src/codec/bytes/memory.js'
import { bytes } from '../../../src/codec/encodings/encoding.js'
import type { Format } from '../../../src/codec/record/format.js'
import type { Log } from '../../../src/core/backend/log.js'
import { internalsOf } from '../../../src/core/internals.js'
import type { Chunk } from '../../../src/core/types/reading.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { Slices } from '../../../src/file-log/reading/slices.js'
import type { EntryBlock } from '../../../src/file-log/reading/tail-cache.js'
import { ReaderScheduler } from '../../../src/log/reading/reader-scheduler.js'
import { openFileLog } from '../../helpers/open-file-log.js'
import { openBytes } from '../../helpers/open-log.js'

const ENTRY_BYTES = 1024

/** A format that counts the entries it creates. */
function countingFormat(): { format: Format; created: () => number } {
  let created = 0
  const format: Pick<Format, 'materializeForReaders'> = {
    materializeForReaders(_window, _found, { from, to, firstIndex }) {
      created += to - from
      return Array.from({ length: to - from }, (_, i) => ({
        index: firstIndex + i,
        term: 0,
        timestamp: 0,
        data: Buffer.alloc(0),
        checksum: 0,
      }))
    },
  }
  return { format: format as Format, created: () => created }
}

function commit(count: number, isShared: boolean): EntryBlock {
  const found = new EntryPositions()
  for (let i = 0; i < count; i++) found.push((i * ENTRY_BYTES) | ENDS_BATCH)
  const length = count * ENTRY_BYTES
  return { window: { ...allocateMemory(length), start: 0, length }, found, firstIndex: 1, isShared }
}

const unlimited = { maxBytes: undefined, maxEntries: undefined }

test('a cached commit is parsed once for all readers', () => {
  const { format, created } = countingFormat()
  const slices = new Slices(format)
  const block = commit(1000, true)
  let from = 0
  while (from < 1000) {
    const range = { from, available: 1000, ...unlimited }
    const chunks = Array.from({ length: 16 }, (_, reader) =>
      reader % 2 === 0 ? slices.shared(block, range) : slices.own(block, range, true),
    )
    expect(new Set(chunks).size).toBe(16)
    expect(new Set(chunks.map(chunk => chunk[0])).size).toBe(9)
    from += chunks[0]!.length
  }
  expect(from).toBe(1000)
  expect(created()).toBe(1000)
})

test('entries are not shared for a single reader or a block read from disk', () => {
  const { format, created } = countingFormat()
  const slices = new Slices(format)
  const range = { from: 0, available: 10, ...unlimited }
  const alone = slices.own(commit(10, true), range, false)
  const block = commit(10, false)
  const [one, other] = [slices.own(block, range, true), slices.own(block, range, true)]
  expect(created()).toBe(30)
  for (const entry of [...alone, ...one, ...other]) expect(Object.isFrozen(entry)).toBe(false)
})

test('the cached slice is not reused for a different range, limit or commit', () => {
  const slices = new Slices(countingFormat().format)
  const block = commit(20, true)
  const range = { from: 0, available: 20, ...unlimited }
  const lengths = [
    slices.shared(block, range),
    slices.shared(block, { ...range, maxEntries: 7 }),
    slices.shared(block, { ...range, maxBytes: 3 * ENTRY_BYTES }),
    slices.shared(block, { ...range, available: 5 }),
    slices.shared(block, { ...range, from: 19 }),
    slices.shared(commit(4, true), { ...range, available: 4 }),
  ].map(entries => entries.length)
  expect(lengths).toEqual([20, 7, 3, 5, 1, 4])
})

test('the scheduler runs readers asynchronously in FIFO order', async () => {
  const scheduler = new ReaderScheduler()
  const order: string[] = []
  const reader = (name: string, again: number) => ({
    run() {
      order.push(name)
      if (again-- > 0) scheduler.schedule(this)
    },
  })
  scheduler.schedule(reader('a', 2))
  scheduler.schedule(reader('b', 0))
  scheduler.schedule(reader('c', 1))
  expect(order).toEqual([])
  await new Promise(resolve => setImmediate(resolve))
  expect(order.join('')).toBe('abcaca')
})

test('only a few chunks are alive at once with many readers', async () => {
  const { log, close } = await openFileLog({ encoding: bytes() })
  const READERS = 50
  const ENTRIES = 5000
  let [alive, most, read] = [0, 0, 0]
  const original = Slices.prototype.own
  Slices.prototype.own = function own(this: Slices, ...range) {
    most = Math.max(most, ++alive)
    return original.apply(this, range)
  }
  const follow = async () => {
    const cursor = log.cursor({ live: true, to: ENTRIES })
    for (let chunk: Chunk<Buffer> | undefined; (chunk = await cursor.next()) !== undefined; ) {
      alive--
      read += chunk.length
    }
  }
  try {
    const following = Array.from({ length: READERS }, follow)
    for (let n = 1; n <= ENTRIES; n++) log.writer.admission.accept(Buffer.alloc(256, n))
    await log.committed(ENTRIES)
    await Promise.all(following)
  } finally {
    Slices.prototype.own = original
  }
  expect(read).toBe(READERS * ENTRIES)
  expect(most).toBeLessThanOrEqual(4)
  await close()
})

test('waiting cursors read a large write group from the tail cache', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openBytes(fs)
  const { log } = internalsOf(wal)! as unknown as { log: Log<Buffer, Buffer> }
  // A real write this large takes an event loop iteration, in which the cursors return to the end of the log. Without
  // the delay, the next group completes within microtasks while they are still reading, so they are not waiting.
  fs.slow = ({ kind }) => (kind === 'write' ? new Promise(resolve => setImmediate(resolve)) : undefined)
  const ENTRIES = 12
  const lagIndexes: number[] = []
  const follow = async () => {
    const cursor = log.cursor({ live: true, to: ENTRIES })
    while ((await cursor.next()) !== undefined) if (!cursor.caughtUp) lagIndexes.push(cursor.nextIndex)
  }
  const following = [follow(), follow()]
  await new Promise(resolve => setImmediate(resolve))
  for (let n = 1; n <= ENTRIES; n++) log.writer.admission.accept(Buffer.alloc(1_055_000, n))
  await log.committed(ENTRIES)
  await Promise.all(following)
  expect(lagIndexes).toEqual([])
  await wal.close()
})
