// The tails of a follower share their reads. Each must still behave as it does alone.
import { describe, expect, test } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { follow } from '../../../src/file-backend/follow.js'
import { bytes, type Encoding, type Entry, followWal, json, text } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { turns, until } from '../../helpers/waiting.js'
import { WatchedReads } from '../../helpers/watched-reads.js'

const SEGMENT_READS = /^read(Sync)? segment/
const track = closeAfterEach()
const dataOf = (entries: readonly Entry<unknown>[] | undefined) => entries?.map(entry => entry.data)

/** A follower on a local file system reads new commits on the main thread. */
const createDisk = (isLocal: boolean) => Object.assign(new SimulatedFileSystem(), { isLocal: async () => isLocal })

async function openPair(isLocal: boolean, readCacheBytes?: number) {
  const fs = createDisk(isLocal)
  const wal = track(await openLog(fs))
  const watched = new WatchedReads(fs)
  const counting = new CountingFileSystem(watched.fileSystem)
  const options = { fileSystem: counting.fileSystem, encoding: text(), pollIntervalMs: 1, readCacheBytes }
  const { wal: follower, log } = await follow(directory, options, systemClock)
  track(follower)

  /** Appends an entry once the tails are waiting, and resolves when all of them have it. */
  async function deliver(tails: { next(): Promise<unknown> }[], data: string, key?: string) {
    const received = Promise.all(tails.map(tail => tail.next()))
    await turns()
    await Promise.all([received, wal.append(data, { key })])
  }
  return { fs, wal, follower, log, watched, counting, deliver }
}

describe.each([false, true])('with isLocal: %s', isLocal => {
  /** Twenty tails keep up with five commits. An unread cursor keeps those in the cache. */
  async function followFiveCommits() {
    const pair = await openPair(isLocal)
    const unread = pair.log.cursor({ live: true })
    const tails = Array.from({ length: 20 }, () => pair.follower.tail())
    pair.counting.clear()
    for (const key of 'abcde') await pair.deliver(tails, key, key)
    return { ...pair, unread, tails }
  }

  test('tails share their reads, and a lagging one gets its backlog in one chunk', async () => {
    const { unread, counting } = await followFiveCommits()
    expect(dataOf(await unread.next())).toEqual([...'abcde'])
    expect(counting.calls(SEGMENT_READS)).toBeLessThan(20)
  })

  test('a truncated entry is not served from the cache', async () => {
    const { wal, follower } = await followFiveCommits()
    await wal.truncateAfter(3)
    await wal.append('new')
    await follower.catchUp()
    expect(await follower.get(4)).toMatchObject({ data: 'new' })
  })

  test('an erased entry is not served from the cache', async () => {
    const { wal, follower, unread } = await followFiveCommits()
    await wal.deleteKey('a', 'deleted')
    await wal.compact()
    await follower.catchUp()
    expect((await unread.next())![0]).toMatchObject({ data: 'b' })
  })

  test('every tail reports a corrupt commit', async () => {
    const { fs, wal, follower, tails } = await followFiveCommits()
    await wal.append('damaged')
    await follower.catchUp()
    await damage(fs, wal.segments()[0]!.path, 'damaged')
    const codes = await Promise.all(tails.map(tail => tail.next().catch(error => error.code)))
    expect(codes).toEqual(tails.map(() => 'WAL_CORRUPT'))
  })

  test('corruption before the tails is not scanned again for each commit', async () => {
    const { fs, wal, follower, counting, deliver } = await openPair(isLocal)
    for (const word of ['first', 'second', 'damaged', 'fourth']) await wal.append(word.padEnd(100_000))
    await follower.catchUp()
    await damage(fs, wal.segments()[0]!.path, 'damaged')
    const tails = [follower.tail(5), follower.tail(5)]
    await deliver(tails, 'entry')

    counting.clear()
    for (let i = 0; i < 4; i++) await deliver(tails.reverse(), 'entry')
    expect(counting.bytes(SEGMENT_READS)).toBeLessThan(100_000)
  })

  test('a tail that misses the cache does not read earlier commits again', async () => {
    const { log, counting, deliver } = await openPair(isLocal, 0)
    const [fast, slow] = [log.cursor({ live: true }), log.cursor({ live: true })]
    await deliver([fast, slow], 'x'.repeat(20_000))
    await deliver([fast], 'evicted')
    await deliver([fast], 'cached')

    counting.clear()
    expect(dataOf(await slow.next())).toEqual(['evicted', 'cached'])
    expect(counting.bytes(SEGMENT_READS)).toBeLessThan(20_000)
  })

  test('a tail that sets chunkMaxBytes gets a backlog in chunks of that size', async () => {
    const { wal, follower, log, deliver } = await openPair(isLocal)
    const large = log.cursor({ live: true, chunkMaxBytes: 1_000_000, mergeCommits: () => true })
    await deliver([large, log.cursor({ live: true })], 'first')
    for (let i = 0; i < 30; i++) await wal.append('x'.repeat(90_000))
    await follower.catchUp()

    const lengths = []
    while (large.nextIndex <= wal.lastIndex) lengths.push((await large.next())!.length)
    expect(Math.max(...lengths)).toBeGreaterThanOrEqual(10)
  })

  const reversed = {
    name: 'reversed',
    encode: (word: string) => Buffer.from(word).reverse(),
    decode: (stored: Buffer) => stored.reverse().toString(),
  }
  function readAndWipe(data: Buffer): string {
    const word = data.toString()
    data.fill(0)
    return word
  }
  test.each([
    { by: 'a decoder that works in place', encoding: reversed, wrap: String, take: String, copy: false },
    { by: 'a changed object', encoding: json(), wrap: Array.of, take: (list: string[]) => list.pop(), copy: false },
    { by: 'a wiped copy', encoding: bytes(), wrap: String, take: readAndWipe, copy: true },
  ])('other tails are not affected by $by', async ({ encoding, wrap, take, copy }) => {
    const options = { fileSystem: createDisk(isLocal), encoding: encoding as Encoding<unknown, never> }
    const wal = track(await openLog(options.fileSystem, options))
    const follower = track(await followWal(directory, { ...options, pollIntervalMs: 1 }))
    const tails = Array.from({ length: 3 }, () => follower.tail({ copy }))
    for (const word of ['first', 'second', 'third']) {
      await wal.append(wrap(word))
      for (const tail of tails) expect(take((await tail.next()).value!.data)).toBe(word)
    }
  })
})

describe('while a shared read is in flight', () => {
  /** Twenty cursors wait for the second entry, whose read is blocked until `release()`. */
  async function blockRead() {
    const pair = await openPair(false)
    const { wal, follower, log, watched, deliver } = pair
    const cursors = Array.from({ length: 20 }, () => log.cursor({ live: true }))
    await deliver(cursors, 'first')
    await wal.append('second', { key: 'k' })
    await follower.catchUp()

    watched.hold()
    const chunks = cursors.map(cursor => cursor.next())
    await until(() => watched.pending > 0)
    await turns(2 * cursors.length)
    return { ...pair, cursors, chunks, release: watched.holdOnlyPending() }
  }

  test('close() lets every tail finish', async () => {
    const { follower, chunks, release } = await blockRead()
    const closing = follower.close()
    release()
    for (const chunk of await Promise.all(chunks)) expect(dataOf(chunk)).toEqual(['second'])
    await closing
  })

  test('truncateBefore() fails no tail', async () => {
    const { wal, follower, chunks, release } = await blockRead()
    await wal.truncateBefore(3)
    await follower.catchUp()
    release()
    for (const chunk of await Promise.all(chunks)) expect(dataOf(chunk)).toEqual(['second'])
  })

  test('the tail that started it can leave', async () => {
    const { cursors, chunks, release } = await blockRead()
    cursors[0]!.close()
    release()
    for (const chunk of await Promise.all(chunks.slice(1))) expect(dataOf(chunk)).toEqual(['second'])
  })

  test('truncateAfter() gives every tail the replacement', async () => {
    const { wal, follower, chunks, release } = await blockRead()
    await wal.truncateAfter(1)
    await wal.append('new')
    await follower.catchUp()
    release()
    for (const chunk of await Promise.all(chunks)) expect(dataOf(chunk)).toEqual(['new'])
  })

  test('an erasure keeps its block out of the cache', async () => {
    const { wal, follower, chunks, release } = await blockRead()
    await wal.deleteKey('k', 'deleted')
    await wal.compact()
    await follower.catchUp()
    release()
    await Promise.all(chunks)
    expect(dataOf(await follower.replay(2).toArray())).toEqual(['deleted'])
  })

  test('its failure affects only the tail that started it, and later reads are shared again', async () => {
    const { fs, cursors, chunks, counting, deliver, release } = await blockRead()
    fs.failNth(1, { filter: ({ kind, path }) => kind === 'read' && path.endsWith('.wal') })
    release()
    await expect(chunks[0]).rejects.toMatchObject({ code: 'WAL_IO' })
    for (const chunk of await Promise.all(chunks.slice(1))) expect(dataOf(chunk)).toEqual(['second'])

    counting.clear()
    await deliver(cursors.slice(1), 'third')
    expect(counting.calls(SEGMENT_READS)).toBeLessThan(10)
  })
})

test('the cached start of a commit is dropped if its end shows a stale block', async () => {
  const fs = createDisk(false)
  await (await openLog(fs)).close()
  const copy = fs.killImage({ seed: 0 })
  const { wal: follower, log } = await follow(directory, { fileSystem: fs, encoding: text() }, systemClock)
  track(follower)

  /** Writes one commit of many batches, which a tail reads in several blocks. */
  async function fill(disk: SimulatedFileSystem, word: string, afterFirst?: Promise<unknown>) {
    await using wal = await openLog(disk)
    await Promise.all([wal.append('first'), afterFirst])
    await Promise.all(Array.from({ length: 300 }, () => wal.append(word.padEnd(1000))))
    return wal.segments().at(-1)!.path
  }
  const [cursor, unread] = [log.cursor({ live: true }), log.cursor({ live: true })]
  const path = await fill(fs, 'fresh', Promise.all([cursor.next(), unread.next()]))
  const stale = copy.contents(await fill(copy, 'stale'))
  await follower.catchUp()
  const start = stale.indexOf('stale', 20_000) + 100
  await overwrite(fs, path, start, stale.subarray(start, start + 4096))

  const { index } = (await cursor.next())!.find(({ data }) => String(data).startsWith('stale'))!
  async function readToEnd() {
    while (cursor.nextIndex <= follower.lastIndex) await cursor.next()
  }
  await expect(readToEnd()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
  await expect(follower.replay({ from: index, to: index }).toArray()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
})

test.runIf(CAN_SHARE)('a slow tail of a shared log gets every entry at close(), beside a fast one', async () => {
  // This is more than the number of chunks that close() reads ahead.
  const commits = 300
  const shared = await sharedFixture().share()
  const [fast, slow] = [shared.tail(), shared.tail()]
  await Promise.all([fast.next(), slow.next(), shared.append('first')])
  for (let i = 0; i < commits; i++) await Promise.all([fast.next(), shared.append(i)])
  await shared.close()

  let received = 0
  for await (const { data } of slow) expect(data).toBe(received++)
  expect(received).toBe(commits)
})

/** Overwrites the first byte of `word` in a segment. */
function damage(fs: SimulatedFileSystem, path: string, word: string): Promise<void> {
  return overwrite(fs, path, fs.contents(path).indexOf(word), Buffer.from('?'))
}

async function overwrite(fs: SimulatedFileSystem, path: string, position: number, content: Buffer): Promise<void> {
  const file = await fs.open(path, 'write')
  await file.write(content, 0, content.length, position)
  await file.sync()
  await file.close()
}
