import { afterAll, beforeEach, describe, expect, it } from 'vitest'
import { json } from '../../src/codec/encodings/encoding.js'
import { MemoryStorage, openMemoryWal } from '../../src/testing/index.js'
import { walError } from '../helpers/waiting.js'
import { abortSuite } from './abort-suite.js'
import { appendSuite } from './append-suite.js'
import { appendSyncSuite, heldAppendSyncSuite } from './append-sync-suite.js'
import { closeSuite } from './close-suite.js'
import { eventSuite } from './event-suite.js'
import { followSuite, idleCursorSuite } from './follow-suite.js'
import { headersSuite } from './headers-suite.js'
import { markerSuite } from './marker-suite.js'
import { memoryWorld } from './memory-world.js'
import { pressureSuite } from './pressure-suite.js'
import { readSuite } from './read-suite.js'
import { reverseSuite } from './reverse-suite.js'
import { rotationSuite } from './rotation-suite.js'
import { sideBySideSuite } from './side-by-side-suite.js'
import { truncateSuite } from './truncate-suite.js'
import { watermarkSuite } from './watermark-suite.js'

/** What a log in memory does not do, and the tests of it by title. Every other test of the suites is run on it. */
const skips: Readonly<Record<string, readonly string[]>> = {
  'it has no sync policy, and what is committed is durable at once': [
    'an entry that is written counts for nothing before it is synced',
    'entries accepted while a commit is under way share the next one',
    'what an append has resolved survives the power cut that follows',
    'closing makes durable what is committed',
    'no append causes a sync, however long it takes',
    'sealing makes durable what is committed',
    'sync() makes durable what is committed',
    'truncateAfter makes durable what it keeps',
    'waitForDurable() makes durable what is committed',
    'a failed background sync fails the log: both marks fall to durable',
    'a power cut takes from the end only what was acknowledged since the last sync',
    'an entry is committed once the system has it, durable within the interval of the first unsynced commit',
    'appends go on while the sync runs',
    'what is written while a sync takes longer than the interval becomes durable too',
    'an idle sync() syncs nothing',
    "'finish' comes after durability, whatever the policy but 'never'",
    'commits and syncs what was accepted',
    'whose sync fails rejects with WAL_FAILED, frees the lock, and can be tried no more',
    'a subscriber that throws harms nobody',
  ],
  'it holds all its entries in memory': ['cursors that never read cost the writer nothing'],
  'it has no files': [
    'leaves no file open',
    'of a log nobody wrote to changes nothing; reopening it is clean',
    'hears what opening found',
    'that throws harms nobody',
    'carry the payload of the events, with the directory',
  ],
  'it rotates when it is asked to and not by itself': [
    'by a trigger that is an AsyncIterable, which is left when the log is closed',
    'by a trigger with subscribe, which is left when the log is closed',
    'by age goes on after a reopening with the age the segment has',
    'by age, counted from the creation of the segment, not of an empty one',
    'by bytes used, softly: at least one entry, and no more than the limit',
    'by entries: exactly as many, whatever the commits; a batch is never cut',
    'survives a reopening: sealed segments stay as they are',
    'goes on over segments, once the event loop turns, and after a reopening',
    'that finds no space leaves the log going on in the old segment, and is tried again',
    'whose name or directory sync fails: the log is failed, and comes back with everything',
    'makes n the first index, removes what lies wholly below, and survives a reopening',
    'each says what happened',
  ],
  'its writes take no time: nothing is under way while others wait': [
    'never accepts more than the mark and one chunk, and finishes durable',
    'streams and direct appends share commits',
    'drained() rejects when the log fails',
    'one that falls behind what is kept in memory reads the disk, and comes back',
  ],
  'each reader and each wait has what is its own': [
    'a chunk is the reader’s own array; entries of bytes in it may be shared, and cannot be changed',
    'waits for indexes of one commit share one promise',
  ],
}

const titles = Object.values(skips).flat()
const skipped = new Set<string>()

describe('a log in memory', () => {
  beforeEach(context => {
    if (!titles.includes(context.task.name)) return
    skipped.add(context.task.name)
    context.skip()
  })
  afterAll(() => expect([...skipped].sort()).toEqual([...titles].sort()))

  for (const suite of [
    appendSuite,
    appendSyncSuite,
    headersSuite,
    readSuite,
    sideBySideSuite,
    followSuite,
    idleCursorSuite,
  ])
    suite(memoryWorld)
  for (const suite of [reverseSuite, markerSuite]) suite(memoryWorld)
  for (const suite of [
    heldAppendSyncSuite,
    watermarkSuite,
    pressureSuite,
    rotationSuite,
    eventSuite,
    truncateSuite,
    abortSuite,
    closeSuite,
  ])
    suite(memoryWorld)
})

describe('openMemoryWal', () => {
  it('is ready at once, and there again on the same storage, with the places of its consumers', async () => {
    const storage = new MemoryStorage()
    const wal = openMemoryWal({ encoding: json<{ n: number }>(), storage })
    await wal.appendBatch([{ n: 1 }, { n: 2 }, { n: 3 }])
    await wal.consumer('view').checkpoint(2)
    expect(() => openMemoryWal({ encoding: json(), storage })).toThrow(expect.objectContaining({ code: 'WAL_LOCKED' }))
    await wal.close()
    expect(() => openMemoryWal({ storage })).toThrow(expect.objectContaining({ code: 'WAL_MISMATCH' }))
    const again = openMemoryWal({ encoding: json<{ n: number }>(), storage })
    expect([again.lastIndex, again.consumer('view').checkpointIndex]).toEqual([3, 2])
    for await (const [entry] of again.consumer('view').chunks()) {
      expect(entry).toMatchObject({ index: 3, data: { n: 3 } })
      break
    }
    await again.close()
  })

  it('tells a consumer of entries that truncateAfter took away', async () => {
    const wal = openMemoryWal({ encoding: json<number>() })
    await wal.appendBatch([1, 2, 3])
    const view = wal.consumer('view')
    await view.checkpoint(3)
    await wal.truncateAfter(1)
    await wal.appendBatch([4, 5])
    expect(await walError(view.chunks().next(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after', firstIndex: 2 })
    await wal.close()
  })

  it('has no backup, and knows no option that says how files are written', async () => {
    const wal = openMemoryWal()
    expect(await walError(wal.backup('elsewhere'), 'WAL_UNSUPPORTED')).toMatchObject({
      message: expect.stringContaining('backup()'),
    })
    expect(() => openMemoryWal({ sync: 'never' } as never)).toThrow(/option 'sync'/)
    expect(() => wal.consumer('view', { directory: 'elsewhere' })).toThrow(/option 'directory'/)
    await wal.close()
  })

  it('pauses and fails when a test wants it to', async () => {
    const wal = openMemoryWal()
    wal.setDisk('full')
    const held = wal.append('held')
    await new Promise<void>(resolve => wal.once('pause', () => resolve()))
    await walError(wal.append('refused'), 'WAL_NO_SPACE')
    wal.setDisk('ok')
    await wal.resume()
    expect(await held).toBe(1)
    wal.setDisk('broken')
    await walError(wal.append('lost'), 'WAL_FAILED')
    await wal.close()
  })
})
