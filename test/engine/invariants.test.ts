import { describe, expect, it } from 'vitest'
import { BinaryFormat } from '../../src/codec/binary/binary.js'
import { EntryPositions } from '../../src/codec/bytes/memory.js'
import { internalsOf } from '../../src/common/internals.js'
import { IndexedCursor } from '../../src/engine/reading/indexed-cursor.js'
import { Watermarks } from '../../src/engine/writing/watermarks.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { FileLog } from '../../src/file-backend/file-log.js'
import { BlockSource } from '../../src/file-backend/reading/block-source.js'
import { SegmentStore } from '../../src/segments/writing/segment-store.js'
import { openBytes, openLog } from '../helpers/open-log.js'
import { turns, walError } from '../helpers/waiting.js'

const expectViolation = (call: () => void) => expect(call).toThrow(expect.objectContaining({ code: 'WAL_INTERNAL' }))

/** Replaces a method until the returned function is called. */
function replace<T extends object>(prototype: T, name: keyof T, make: (original: never) => unknown): () => void {
  const original = prototype[name]
  Object.defineProperty(prototype, name, { value: make(original as never), configurable: true, writable: true })
  return () => Object.defineProperty(prototype, name, { value: original, configurable: true, writable: true })
}

describe('the watermarks', () => {
  const at = (end: number) => new Watermarks('/log', end, () => 1)

  it('accept only the next index', () => {
    expectViolation(() => at(7).accepted(9))
    expectViolation(() => at(7).accepted(7))
  })

  it('commit only the next accepted entries', () => {
    const watermarks = at(7)
    watermarks.accepted(8)
    expectViolation(() => watermarks.committed(9, 9))
    expectViolation(() => watermarks.committed(8, 7))
    expectViolation(() => watermarks.committed(8, 9))
    watermarks.committed(8, 8)
    expect([watermarks.lastIndex, watermarks.committedIndex, watermarks.durableIndex]).toEqual([8, 8, 7])
  })

  it('reject a durable index above the committed index', () => {
    const watermarks = at(7)
    watermarks.accepted(8)
    expectViolation(() => watermarks.synced(8))
  })
})

describe('an invariant violation', () => {
  async function expectLogFails(
    fs: SimulatedFileSystem,
    appended: (wal: Awaited<ReturnType<typeof openLog>>) => Promise<unknown>,
  ) {
    const wal = await openLog(fs)
    await wal.append('acknowledged')
    const failed: string[] = []
    wal.on('fail', ({ error }) => failed.push(error.code))
    const error = await walError(appended(wal), 'WAL_INTERNAL')
    await turns()
    expect([wal.status, wal.lastIndex, failed]).toEqual(['failed', 1, ['WAL_INTERNAL']])
    await walError(wal.append('more'), 'WAL_INTERNAL')
    await wal.close()
    return error
  }

  it('fails the log before it writes', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { sync: 'never' })
    await wal.append('acknowledged')
    // The watermarks miss this commit, so the next one appears out of order.
    const restore = replace(Watermarks.prototype, 'committed', () => () => undefined)
    await wal.append('second').finally(restore)
    const bytes = fs.contents('/log/0000000000000001-0000000000000001.wal')
    const error = await walError(wal.append('third'), 'WAL_INTERNAL')
    expect([error.firstIndex, error.lastIndex, wal.status]).toEqual([3, 1, 'failed'])
    expect(fs.contents('/log/0000000000000001-0000000000000001.wal').equals(bytes)).toBe(true)
    await wal.close()
  })

  it('is raised if the store receives a commit out of order or its end does not advance', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs)
    await wal.append('a')
    let store: SegmentStore | undefined
    const restore = replace(
      SegmentStore.prototype,
      'write',
      (original: SegmentStore['write']) =>
        function (this: SegmentStore, bodies: Parameters<SegmentStore['write']>[0]) {
          store = this
          return original.call(
            this,
            bodies.map(body => Object.assign(Object.create(body), { firstIndex: 9 })),
          )
        },
    )
    const error = await walError(wal.append('b'), 'WAL_INTERNAL').finally(restore)
    expect([error.firstIndex, error.segment]).toEqual([9, store!.active.path])
    expectViolation(() => store!.advance(store!.active.end))
    await wal.close()
    const again = await openLog(fs.kill())
    expect(again.lastIndex).toBe(1)
    await again.close()
  })

  it('during admission fails the log', async () => {
    await expectLogFails(new SimulatedFileSystem(), wal => {
      const restore = replace(
        Watermarks.prototype,
        'accepted',
        (original: Watermarks['accepted']) =>
          function (this: Watermarks, index: number) {
            return original.call(this, index + 1)
          },
      )
      const appended = wal.append('lost')
      restore()
      return appended
    })
  })
})

describe('the commit builder', () => {
  it('fails the log if an entry is serialized outside its commit', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs)
    await wal.append('acknowledged')
    for (const wrong of [(position: number) => position, () => 2 ** 31]) {
      const restore = replace(
        BinaryFormat.prototype,
        'writeEntry',
        () => (_memory: unknown, position: number) => wrong(position),
      )
      const appended = wal.append('misplaced')
      restore()
      const error = await walError(appended, 'WAL_INTERNAL')
      expect([error.index, wal.status, wal.lastIndex]).toEqual([2, 'failed', 1])
    }
    await wal.close()
  })

  it('fails the log if an index is assigned twice', async () => {
    const wal = await openLog()
    await wal.append('acknowledged')
    // The watermarks miss the first of these two entries.
    const restore = replace(Watermarks.prototype, 'accepted', () => () => undefined)
    wal.submit('second')
    const appended = wal.append('third')
    restore()
    const error = await walError(appended, 'WAL_INTERNAL')
    expect([error.index, wal.status, wal.lastIndex]).toEqual([2, 'failed', 1])
    await wal.close()
  })
})

describe('EntryPositions', () => {
  it('rejects mixing windows and rewinding out of range', () => {
    const found = new EntryPositions()
    found.beginScan(new Uint8Array(8))
    found.push(0)
    expectViolation(() => found.beginScan(new Uint8Array(8)))
    expectViolation(() => found.keep(2))
    expectViolation(() => found.keep(-1))
    expect(found.count).toBe(1)
  })
})

describe('a reader', () => {
  /** A log with entries 1 to 6 and a cursor at entry 2. */
  async function reading() {
    const wal = await openBytes()
    for (let n = 1; n <= 6; n++) await wal.append(`entry ${n}`)
    return { wal, cursor: wal.replay({ from: 2 }) }
  }

  it('rejects a block that starts after its position', async () => {
    const { wal, cursor } = await reading()
    const restore = replace(
      BlockSource.prototype,
      'next',
      (original: BlockSource['next']) =>
        async function (this: BlockSource, ...args: Parameters<BlockSource['next']>) {
          const block = await original.apply(this, args)
          return block && { ...block, firstIndex: 4 }
        },
    )
    const error = await walError(cursor.next(), 'WAL_INTERNAL').finally(restore)
    expect(error).toMatchObject({ index: 2, firstIndex: 2, lastIndex: 3 })
    // Only this cursor fails.
    expect([wal.status, String((await wal.get(2)).data)]).toEqual(['open', 'entry 2'])
    await wal.close()
  })

  it('rejects a chunk that does not advance its position', async () => {
    const { wal, cursor } = await reading()
    const restore = replace(BinaryFormat.prototype, 'materializeForReaders', () => () => {
      // Only once, so that a cursor without the check fails this test instead of looping.
      restore()
      return []
    })
    const error = await walError(cursor.next(), 'WAL_INTERNAL').finally(restore)
    expect(error).toMatchObject({ index: 2, firstIndex: 2, lastIndex: 1 })
    await wal.close()
  })

  it('based on IndexedCursor rejects a range that excludes its position', async () => {
    const { wal } = await reading()
    const run = { firstIndex: 5, lastIndex: 6, bytesOf: () => 1, endsBatch: () => true, entry: () => ({}) as never }
    const source = { load: () => run, findCached: () => run, invalidate: () => {}, onceChanged: () => () => {} }
    const cursor = new IndexedCursor(internalsOf(wal)!.log as FileLog<never, never>, source, { from: 2, live: false })
    expect(await walError(cursor.next(), 'WAL_INTERNAL')).toMatchObject({ index: 2, firstIndex: 5, lastIndex: 6 })
  })
})

describe('a checkpoint', () => {
  it('is never stored ahead of the durable index', async () => {
    const wal = await openLog(undefined, { sync: 'never' })
    await wal.appendBatch(['1', '2', '3'])
    const consumer = wal.consumer('early')
    await consumer.chunks().next()
    // Make the log claim falsely that entry 3 is durable.
    const restore = replace(FileLog.prototype, 'durable', () => async () => undefined)
    const error = await walError(consumer.checkpoint(3), 'WAL_INTERNAL').finally(restore)
    expect(error).toMatchObject({ index: 3, lastIndex: 0 })
    await consumer.checkpoint(3)
    expect(wal.durableIndex).toBe(3)
    await wal.close()
  })
})
