// What a replay may cost the deletions of a log, and what they may cost the replay.
import { expect, it, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, text } from '../../../src/index.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'

const follow = (fileSystem: SimulatedFileSystem) => followWal(directory, { fileSystem, encoding: text() })

it('a reverse replay of a follower ends without an error where retention has moved the start', async () => {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs, { retention: { maxSegments: 7 } })
  async function addSegments(count: number) {
    for (let i = 0; i < count; i++) await wal.appendBatch(Array(200).fill('x')).then(() => wal.rotate())
  }
  await addSegments(6)
  await using follower = await follow(fs)
  const replay = follower.replay({ reverse: true })
  await replay.next()

  await addSegments(3)
  await follower.catchUp()
  expect([follower.firstIndex, (await replay.toArray()).at(-1)?.index]).toEqual([601, 601])
})

it('retention waits for the replay of a key in the oldest segment', async () => {
  await using wal = await openLog(new SimulatedFileSystem(), { retention: { maxSegments: 2 } })
  await wal.appendBatch(Array(3000).fill('x'.repeat(1000)), { key: 'k' })
  await wal.rotate()
  const replay = wal.replay({ key: 'k' })
  await replay.next()

  await wal.append('other')
  await wal.rotate()
  await turns(50)
  expect(await replay.toArray()).toHaveLength(2999)
  await vi.waitUntil(() => wal.firstIndex === 3001, { timeout: 30_000 })
})

it('a replay at startup outlasts the deletion of 50 segments that have expired', async () => {
  const fs = new SimulatedFileSystem()
  const rotation = { maxEntries: 2 }
  await using before = await openLog(fs, { rotation })
  for (let i = 0; i < 104; i++) await before.append('x')
  await before.close()

  await using wal = await openLog(fs, { rotation, retention: { maxSegments: 2 } })
  const replay = wal.replay()
  const first = (await replay.next()).value!.index
  await turns(200)
  expect(await replay.toArray()).toHaveLength(104 - first)
})

it('the stalled replay of a follower makes a full log drop no more entries', async () => {
  async function entriesKept(isStalled: boolean) {
    const fs = new SimulatedFileSystem()
    const retention = { maxSegments: 1000, whenFull: 'drop-oldest' } as const
    await using wal = await openLog(fs, { rotation: { maxEntries: 10 }, retention })
    for (let i = 0; i < 80; i++) await wal.append('x'.repeat(50_000))
    fs.capacityBytes = fs.usedBytes
    await using follower = await follow(fs)
    await using replay = isStalled ? follower.replay() : undefined
    await replay?.next()
    for (let i = 0; i < 35; i++) await wal.append('x'.repeat(50_000)).then(() => follower.catchUp())
    return wal.lastIndex - wal.firstIndex + 1
  }
  expect(await entriesKept(true)).toBeGreaterThanOrEqual(await entriesKept(false))
})

it.each(['truncateBefore', 'compact'])('stalled replays keep no space that %s() has freed', async method => {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs)
  for (let i = 0; i < 5; i++) await wal.append('x'.repeat(1_000_000), { key: 'k' }).then(() => wal.rotate())
  await using follower = await follow(fs)
  await using _ofWriter = wal.replay()
  await using _ofFollower = follower.replay()
  const index = await wal.append('snapshot', { key: 'k', deletes: 'earlier' })
  const used = fs.usedBytes

  await (method === 'compact' ? wal.compact() : wal.truncateBefore(index))
  await follower.catchUp()
  await vi.waitFor(() => expect(used - fs.usedBytes).toBeGreaterThan(4_500_000), { timeout: 30_000 })
})

it('truncateBefore() frees space for an earlier append that waits on a full disk', async () => {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs)
  await wal.appendBatch(['a', 'b'])
  fs.capacityBytes = 0
  const index = wal.submit('x'.repeat(2 << 20))
  await wal.truncateBefore(index)
  // The reason why its documentation says to await a snapshot first.
  expect([wal.firstIndex, wal.committedIndex]).toEqual([3, 2])

  fs.capacityBytes = Infinity
  await wal.resume()
})
