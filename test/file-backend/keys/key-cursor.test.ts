// Orders of events that KeyCursor guards against, and that the key suites in test/contract do not reach.
import { describe, expect, it } from 'vitest'
import type { Wal } from '../../../src/common/types/log.js'
import type { Cursor, ReplayOptions } from '../../../src/common/types/reading.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { turns, until, walError } from '../../helpers/waiting.js'

const track = closeAfterEach()

/** Appends one entry per letter in one commit, with that letter as its key. */
async function appendKeys(wal: Wal<string>, letters: string): Promise<void> {
  await wal.appendEntries([...letters].map(key => ({ key, data: key })))
}

async function openWith(letters: string): Promise<Wal<string>> {
  const wal = track(await openLog())
  await appendKeys(wal, letters)
  return wal
}

async function indexesOf(cursor: Cursor<string>): Promise<number[]> {
  const entries = await cursor.toArray()
  return entries.map(({ index }) => index)
}

it.each(['234', '243', '324', '342', '423', '432'])('key tails each end at their own bound: %s', async bounds => {
  const wal = await openWith('a')
  const ended: number[] = []
  for (const to of [...bounds].map(Number)) void indexesOf(wal.tail({ key: 'a', to })).then(() => ended.push(to))
  await turns(10)
  for (const index of [2, 3, 4]) {
    await appendKeys(wal, 'b')
    await turns(10)
    expect(ended.splice(0)).toEqual([index])
  }
})

describe('a key cursor and head truncation', () => {
  it('survives the removal of other keys before its first read', async () => {
    const wal = await openWith('ab')
    const tail = wal.tail({ key: 'a', from: 2, to: 5 })
    await appendKeys(wal, 'bba')
    await wal.truncateBefore(4)
    expect(await indexesOf(tail)).toEqual([5])
  })

  it.each([false, true])('fails if `from` is removed before its first read (reverse: %s)', async reverse => {
    // The key table of the removed entries is deleted with their segment.
    const wal = await openWith('aa')
    await wal.rotate()
    await appendKeys(wal, 'aa')

    const replay = wal.replay({ key: 'a', from: 1, reverse })
    await wal.truncateBefore(3)
    expect(await walError(replay.toArray(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'before' })
  })

  it('finds a version below fromVersion in the key index once the key has restarted', async () => {
    const wal = await openWith('aaab')
    const tail = wal.tail({ key: 'a', fromVersion: 3, to: 5 })
    await tail.next()
    await wal.truncateBefore(4)
    await appendKeys(wal, 'ab')
    // This makes the cursor drop what the feed gave it.
    await wal.truncateAfter(5)
    expect(await tail.toArray()).toMatchObject([{ index: 5, version: 1 }])
  })

  it('fails if the version that it was waiting for is removed unread', async () => {
    const wal = await openWith('ab')
    const tail = wal.tail({ key: 'a', fromVersion: 2, to: 5 })
    await appendKeys(wal, 'abb')
    // This makes the cursor drop its copy of entry 3.
    await wal.truncateAfter(4)
    await wal.truncateBefore(4)
    await appendKeys(wal, 'a')
    expect(await walError(tail.toArray(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'before' })
  })
})

describe('a key cursor and deletions', () => {
  it('counts as new again once a truncation has removed everything that its filter skipped', async () => {
    const wal = await openWith('baa')
    const tail = wal.tail({ key: 'a', filter: ({ data }) => data === 'wanted' })
    const next = tail.next()
    await until(() => tail.caughtUp)

    await wal.truncateAfter(1)
    await wal.appendBatch(['x', 'y', 'z'], { key: 'a', deletes: 'key' })
    await wal.append('wanted', { key: 'a' })
    expect((await next).value).toMatchObject({ version: 4 })
  })

  it('does not extend a replay with fromVersion to a later snapshot', async () => {
    const wal = await openWith('aa')
    const replay = wal.replay({ key: 'a', fromVersion: 3 })
    await wal.append('snapshot', { key: 'a', deletes: 'earlier' })
    expect(await indexesOf(replay)).toEqual([])
  })

  it('fails at an erased entry whose deletion was truncated, unless it reads from the start', async () => {
    const wal = await openWith('a')
    await wal.append('snapshot', { key: 'a', deletes: 'earlier' })
    await wal.deleteKey('a', 'deleted')
    await wal.compact()
    await wal.truncateAfter(2)

    expect(await walError(wal.replay({ key: 'a' }).toArray(), 'WAL_TRUNCATED')).toMatchObject({ index: 2 })
    expect(await indexesOf(wal.replay({ key: 'a', from: 'start' }))).toEqual([])
  })

  it('looks for a deletion before each chunk if the log has grown', async () => {
    const wal = await openWith('aaaa')
    const replay = wal.replay({ key: 'a', chunkMaxEntries: 1 })
    await replay.next()
    await appendKeys(wal, 'b')
    await replay.next()

    await wal.deleteKey('a', 'deleted')
    await walError(replay.next(), 'WAL_TRUNCATED')
  })

  it('fails at the deletion of a key that has restarted at a lower version', async () => {
    const wal = await openWith('aaaa')
    await wal.deleteKey('a', 'deleted')
    const tail = wal.tail({ key: 'a' })
    const first = tail.next()
    await until(() => tail.caughtUp)
    await wal.truncateBefore(6)
    await appendKeys(wal, 'a')
    expect((await first).value).toMatchObject({ version: 1 })

    await wal.deleteKey('a', 'deleted again')
    await walError(tail.next(), 'WAL_TRUNCATED')
  })
})

describe('a key tail and the feed', () => {
  it('ignores entries after `to` in the commit that reaches it', async () => {
    const wal = await openWith('a')
    const tail = wal.tail({ key: 'a', to: 2 })
    const indexes = indexesOf(tail)
    await until(() => tail.caughtUp)
    await appendKeys(wal, 'aa')
    expect(await indexes).toEqual([1, 2])
  })

  it('does not repeat an entry that a lagging feed has yet to pass on', async () => {
    const wal = await openWith('b')
    const startsFeed = wal.tail({ key: 'b', from: 2 })
    await turns()

    // The feed takes many chunks to read these entries, and the new tail finds the last one in the key index first.
    for (let i = 0; i < 20; i++) wal.submit('x'.repeat(100_000))
    const index = await wal.append('a', { key: 'a' })
    const tail = wal.tail({ key: 'a', from: index, to: index + 1 })
    await appendKeys(wal, 'a')

    expect(await indexesOf(tail)).toEqual([index, index + 1])
    await startsFeed.return?.()
  })

  it('keeps the order if an entry arrives while older ones are only listed', async () => {
    const wal = await openWith('b')
    const tail = wal.tail({ key: 'a', from: 2, to: 5 })
    await turns()

    // The first entry fills the queue, so only the indexes of the next two are kept.
    await wal.appendBatch(['x'.repeat(1 << 20), 'y', 'z'], { key: 'a' })
    await turns()
    await tail.next()
    await appendKeys(wal, 'a')
    await turns()

    expect(await indexesOf(tail)).toEqual([3, 4, 5])
  })
})

it('a key replay ends each chunk at chunkMaxBytes', async () => {
  const wal = await openWith('b')
  await wal.appendBatch(Array(5).fill('x'.repeat(100)), { key: 'a' })
  const sizes: number[] = []
  for await (const chunk of wal.replay({ key: 'a', chunkMaxBytes: 250 }).chunks()) sizes.push(chunk.length)
  expect(sizes).toEqual([2, 2, 1])
})

// The check of fromVersion is asynchronous, so close() begins before the tail can subscribe to the key feed.
it('a key tail that starts just before close() does not end before the final commit', async () => {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  await appendKeys(wal, 'a')
  const disk = deferred<void>()
  fs.slow = ({ kind }) => (kind === 'write' ? disk.promise : undefined)

  const outcome = indexesOf(wal.tail({ key: 'a', fromVersion: 2 })).catch(error => error.code)
  wal.submit('last', { key: 'a' })
  const closed = wal.close()
  await turns()
  disk.resolve()
  await closed

  // A tail that close() leaves behind may fail, but a normal end means that it has delivered everything.
  expect([[2], 'WAL_CLOSED']).toContainEqual(await outcome)
})

describe('a key replay while close() waits for the disk', () => {
  async function replay(options: ReplayOptions<string>): Promise<number[]> {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs))
    await appendKeys(wal, 'aba')
    const cursor = wal.replay({ key: 'a', ...options })

    const disk = deferred<void>()
    fs.slow = ({ kind }) => (kind === 'write' ? disk.promise : undefined)
    const [, , indexes] = await Promise.all([wal.append('last'), wal.close(), indexesOf(cursor).finally(disk.resolve)])
    return indexes
  }

  it('finds its start by timestamp', async () => {
    expect(await replay({ from: { timestamp: 0 } })).toEqual([1, 3])
    expect(await replay({ from: { timestamp: 0 }, reverse: true })).toEqual([3, 1])
  })

  it('refuses a version that the key has not reached', async () => {
    await walError(replay({ fromVersion: 9 }), 'WAL_INDEX_OUT_OF_RANGE')
  })
})
