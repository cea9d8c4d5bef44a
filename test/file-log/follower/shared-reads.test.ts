import { expect, test } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { follow } from '../../../src/file-log/follow.js'
import { text } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'
import { CountingFileSystem } from '../../system/guard/counting-file-system.js'

const track = closeAfterEach()

/** Twenty tails keep up with five commits. An unread cursor keeps those in the cache. */
async function followFiveCommits() {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  const counting = new CountingFileSystem(fs)
  const options = { fileSystem: counting.fileSystem, encoding: text(), pollIntervalMs: 1 }
  const { wal: follower, log } = await follow(directory, options, systemClock)
  track(follower)
  const unread = log.cursor({ live: true })
  const tails = Array.from({ length: 20 }, () => follower.tail())
  counting.clear()
  for (const key of 'abcde') await Promise.all([...tails.map(tail => tail.next()), wal.append(key, { key })])
  return { wal, follower, unread, counting }
}

test('the tails of a follower share their reads, and a lagging one gets its backlog in one chunk', async () => {
  const { unread, counting } = await followFiveCommits()
  expect(await unread.next()).toHaveLength(5)
  expect(counting.calls(/^read(Sync)? segment/)).toBeLessThan(20)
})

test('corruption before the tails is not scanned again for each commit', async () => {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  for (let i = 0; i < 4; i++) await wal.append('x'.repeat(100_000))
  const file = await fs.open(wal.segments()[0]!.path, 'write')
  await file.write(Buffer.from('y'), 0, 1, 250_000).finally(() => file.close())
  const counting = new CountingFileSystem(fs)
  const options = { fileSystem: counting.fileSystem, encoding: text(), pollIntervalMs: 1 }
  const follower = track((await follow(directory, options, systemClock)).wal)
  const tails = [follower.tail(5), follower.tail(5)]
  for (let i = 0; i < 4; i++) {
    counting.clear()
    await Promise.all([...tails.map(tail => tail.next()), wal.append('entry')])
  }
  expect(counting.bytes(/^read(Sync)? segment/)).toBeLessThan(100_000)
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
