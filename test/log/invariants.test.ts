import { describe, expect, it } from 'vitest'
import { BinaryFormat } from '../../src/codec/binary/binary.js'
import { EntryPositions } from '../../src/codec/bytes/memory.js'
import { FileLog } from '../../src/log/file-log.js'
import { BlockSource } from '../../src/log/reading/block-source.js'
import { IndexedCursor } from '../../src/log/reading/indexed-cursor.js'
import { Slices } from '../../src/log/reading/slices.js'
import { Watermarks } from '../../src/log/writing/watermarks.js'
import { SegmentStore } from '../../src/segments/writing/segment-store.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { openBytes, openLog } from '../helpers/open-log.js'
import { turns, walError } from '../helpers/waiting.js'

const broken = (call: () => void) => expect(call).toThrow(expect.objectContaining({ code: 'WAL_INTERNAL' }))

/** Breaks a method of a class until the function it returns is called. */
function replace<T extends object>(prototype: T, name: keyof T, make: (original: never) => unknown): () => void {
  const original = prototype[name]
  Object.defineProperty(prototype, name, { value: make(original as never), configurable: true, writable: true })
  return () => Object.defineProperty(prototype, name, { value: original, configurable: true, writable: true })
}

describe('the watermarks', () => {
  const at = (end: number) => new Watermarks('/log', end, () => 1)

  it('take an entry only behind the last one', () => {
    broken(() => at(7).accepted(9))
    broken(() => at(7).accepted(7))
  })

  it('take a commit only behind the last one, and of what was accepted', () => {
    const marks = at(7)
    marks.accepted(8)
    broken(() => marks.committed(9, 9))
    broken(() => marks.committed(8, 7))
    broken(() => marks.committed(8, 9))
    marks.committed(8, 8)
    expect([marks.lastIndex, marks.committedIndex, marks.durableIndex]).toEqual([8, 8, 7])
  })

  it('give back the last entry only, and none that is committed', () => {
    const marks = at(7)
    marks.accepted(8)
    broken(() => marks.rollBack(7))
    broken(() => marks.rollBack(9))
    marks.committed(8, 8)
    broken(() => marks.rollBack(8))
    expect(marks.lastIndex).toBe(8)
  })

  it('take as durable only what is committed', () => {
    const marks = at(7)
    marks.accepted(8)
    broken(() => marks.synced(8))
  })
})

describe('a broken rule', () => {
  async function stops(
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

  it('stops the log before it writes', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { sync: 'never' })
    await wal.append('acknowledged')
    // The commit counts for everybody but the watermarks: the next one does not follow what they know.
    const restore = replace(Watermarks.prototype, 'committed', () => () => undefined)
    await wal.append('second').finally(restore)
    const bytes = fs.contents('/log/0000000000000001-0000000000000001.wal')
    const error = await walError(wal.append('third'), 'WAL_INTERNAL')
    expect([error.firstIndex, error.lastIndex, wal.status]).toEqual([3, 1, 'failed'])
    expect(fs.contents('/log/0000000000000001-0000000000000001.wal').equals(bytes)).toBe(true)
    await wal.close()
  })

  it('of the store: a commit that does not follow the one before, an end that moves back', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs)
    await wal.append('a')
    let store: SegmentStore | undefined
    const restore = replace(
      SegmentStore.prototype,
      'writing',
      (original: SegmentStore['writing']) =>
        function (this: SegmentStore, bodies: Parameters<SegmentStore['writing']>[0]) {
          store = this
          return original.call(
            this,
            bodies.map(body => Object.assign(Object.create(body), { firstIndex: 9 })),
          )
        },
    )
    const error = await walError(wal.append('b'), 'WAL_INTERNAL').finally(restore)
    expect([error.firstIndex, error.segment]).toEqual([9, store!.active.path])
    broken(() => store!.advance(store!.active.end))
    await wal.close()
    const again = await openLog(fs.kill())
    expect(again.lastIndex).toBe(1)
    await again.close()
  })

  it('found while accepting fails the log, too', async () => {
    await stops(new SimulatedFileSystem(), wal => {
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

describe('the admission', () => {
  it('stops at an entry that was laid out outside of its commit, before it has an index', async () => {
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

  it('stops at an entry that is not the next one of its commit', async () => {
    const wal = await openLog()
    await wal.append('acknowledged')
    // The log does not notice that the one before was accepted.
    const restore = replace(Watermarks.prototype, 'accepted', () => () => undefined)
    wal.submit('second')
    const appended = wal.append('third')
    restore()
    const error = await walError(appended, 'WAL_INTERNAL')
    expect(error.message).toContain('as number 2 of a commit that begins at 2')
    expect([error.index, wal.status, wal.lastIndex]).toEqual([2, 'failed', 1])
    await wal.close()
  })
})

describe('what a scan has found', () => {
  it('is of one window, and only gets less when it goes back', () => {
    const found = new EntryPositions()
    found.beginScan(new Uint8Array(8))
    found.push(0)
    broken(() => found.beginScan(new Uint8Array(8)))
    broken(() => found.keep(2))
    broken(() => found.keep(-1))
    expect(found.count).toBe(1)
  })
})

describe('a reader', () => {
  /** Entries 1 to 6, and a cursor that stands at the second. */
  async function reading() {
    const wal = await openBytes()
    for (let n = 1; n <= 6; n++) await wal.append(`entry ${n}`)
    return { wal, cursor: wal.replay({ from: 2 }) }
  }

  it('refuses entries that begin behind the one it asked for', async () => {
    const { wal, cursor } = await reading()
    const restore = replace(
      BlockSource.prototype,
      'next',
      (original: BlockSource['next']) =>
        async function (this: BlockSource, ...wanted: Parameters<BlockSource['next']>) {
          const piece = await original.apply(this, wanted)
          return piece && { ...piece, firstIndex: 4 }
        },
    )
    const error = await walError(cursor.next(), 'WAL_INTERNAL').finally(restore)
    expect(error).toMatchObject({ index: 2, firstIndex: 2, lastIndex: 3 })
    // It ends the reader; what is stored is not touched, and others read it.
    expect([wal.status, String((await wal.get(2)).data)]).toEqual(['open', 'entry 2'])
    await wal.close()
  })

  it('hands out nothing that does not go on from where it stands', async () => {
    const { wal, cursor } = await reading()
    const restore = replace(Slices.prototype, 'own', () => () => [])
    const error = await walError(cursor.next(), 'WAL_INTERNAL').finally(restore)
    expect(error).toMatchObject({ index: 2, firstIndex: 2, lastIndex: 1 })
    await wal.close()
  })

  it('of a log that finds entries by index is held to the same', async () => {
    const log = { name: 'log', status: 'open', isClosed: false, failure: undefined, firstIndex: 1, committedIndex: 9 }
    const run = { firstIndex: 5, lastIndex: 6, bytesOf: () => 1, endsBatch: () => true, read: () => undefined }
    const source = { load: () => run, invalidate: () => {}, outlivesLog: true, chunkMaxEntries: 9, chunkMaxBytes: 9 }
    const host = { ...log, status: 'open', openCursors: new Set<never>(), indexAtTime: () => 1 } as const
    const cursor = new IndexedCursor<string>(
      host,
      source,
      { index: 2, floating: false, seek: undefined },
      { live: false },
    )
    expect(await walError(cursor.next(), 'WAL_INTERNAL')).toMatchObject({ index: 2, firstIndex: 5, lastIndex: 6 })
  })
})

describe('a checkpoint', () => {
  it('is never stored ahead of what is durable', async () => {
    const wal = await openLog(undefined, { sync: 'never' })
    await wal.appendBatch(['1', '2', '3'])
    const consumer = wal.consumer('early')
    await consumer.chunks().next()
    // The log says that entry 3 is durable, and it is not.
    const restore = replace(FileLog.prototype, 'durable', () => async () => undefined)
    const error = await walError(consumer.checkpoint(), 'WAL_INTERNAL').finally(restore)
    expect(error).toMatchObject({ index: 3, lastIndex: 0 })
    // Once it is, the same position is stored.
    await consumer.checkpoint()
    expect(wal.durableIndex).toBe(3)
    await wal.close()
  })
})
