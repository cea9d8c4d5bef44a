// After a failed fsync, Linux serves the new manifest from its cache, and the old one once it has evicted that page.
import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { follow } from '../../../src/file-backend/follow.js'
import { text } from '../../../src/index.js'
import { readManifestSync } from '../../../src/segments/catalog/load.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'

const track = closeAfterEach(() => undefined) // The first writer of each test fails.
const MANIFEST = `${directory}/manifest`

async function dataOf(entries: AsyncIterable<{ data: unknown }>): Promise<unknown[]> {
  const all = []
  for await (const { data } of entries) all.push(data)
  return all
}

/** Fails the `nth` fsync of the manifest in which a compaction has changed `counter`. The follower sees that value. */
async function loseCounter(counter: 'erasures' | 'compactions', nth: number) {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  await wal.append('old a', { key: 'a' })
  await wal.append('old b', { key: 'b' })
  await wal.append('new a', { key: 'a', deletes: 'earlier' })

  let onDisk = fs.contents(MANIFEST)
  const fault = fs.failNth(nth, {
    filter({ kind, path }) {
      // The first writer has the file open under its temporary name.
      if (!path.startsWith(MANIFEST) || fault.fired > 0) return false
      if (kind === 'write') onDisk = fs.contents(MANIFEST)
      return kind === 'sync' && readManifestSync(fs, directory)[counter] !== undefined
    },
  })
  await expect(wal.compact()).rejects.toMatchObject({ code: 'WAL_FAILED' })
  await wal.close().catch(() => undefined)

  // With this clock, the follower reads the manifest only when a test or a read asks it to.
  const { wal: follower, log } = await follow(directory, { fileSystem: fs, encoding: text() }, new ManualClock())
  track(follower)

  async function evictAndCompactAgain(): Promise<void> {
    fs.place(MANIFEST, onDisk)
    await using next = await openLog(fs)
    await next.append('new b', { key: 'b', deletes: 'earlier' })
    await next.compact()
    await log.refresh()
  }
  return { follower, evictAndCompactAgain }
}

it.each([1, 2])(
  'fails a replay that would miss both values of a key, if fsync %i of an erasure was lost',
  async nth => {
    const { follower, evictAndCompactAgain } = await loseCounter('erasures', nth)
    const replay = follower.replay()
    await evictAndCompactAgain()
    await expect(dataOf(replay)).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  },
)

it.each([1, 2])('stops serving erased entries, if fsync %i at the end of an earlier compaction was lost', async nth => {
  const { follower, evictAndCompactAgain } = await loseCounter('compactions', nth)
  expect(await dataOf(follower.replay())).toEqual(['old b', 'new a'])
  await evictAndCompactAgain()
  expect(await dataOf(follower.replay())).toEqual(['new a', 'new b'])
})
