import { expect, test } from 'vitest'
import { BinaryFormat } from '../../../src/codec/binary/binary.js'
import { bytes } from '../../../src/codec/encodings/encoding.js'
import type { Log } from '../../../src/common/backend/log.js'
import { internalsOf } from '../../../src/common/internals.js'
import type { Chunk } from '../../../src/common/types/reading.js'
import { ReaderScheduler } from '../../../src/engine/reading/reader-scheduler.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { openFileLog } from '../../helpers/open-file-log.js'
import { openBytes } from '../../helpers/open-log.js'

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
  const original = BinaryFormat.prototype.materializeForReaders
  BinaryFormat.prototype.materializeForReaders = function (this: BinaryFormat, ...range) {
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
    BinaryFormat.prototype.materializeForReaders = original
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
