import { describe, expect, it } from 'vitest'
import { trimWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type Cursor, followWal, type ReplayOptions, text } from '../../../src/index.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'

const track = closeAfterEach()
const LOST = { code: 'WAL_TRUNCATED', lost: 'before' }
const valuesOf = async (cursor: Cursor<string>) => (await cursor.toArray()).map(({ data }) => data).join('')

/** Three segments: a, then b and c, then an empty one. Retention keeps three. */
async function open(kind: string) {
  const fileSystem = new SimulatedFileSystem()
  const wal = track(await openLog(fileSystem, { retention: { maxSegments: 3 } }))
  const log = kind === 'writer' ? wal : track(await followWal(directory, { fileSystem, encoding: text() }))
  async function fill(): Promise<void> {
    for (const [timestamp, key] of ['a', 'b', 'c'].entries()) {
      await wal.append(key, { key, timestamp })
      if (key !== 'b') await wal.rotate()
    }
    await log.catchUp()
  }
  async function replace(): Promise<void> {
    await wal.append('A', { key: 'a' })
    await wal.truncateBefore(2)
    await log.catchUp()
  }
  await fill()
  return { wal, log, fileSystem, fill, replace }
}

describe.each(['writer', 'follower'])('a replay of a %s beside truncateBefore()', kind => {
  it.each<ReplayOptions<string>>([
    {},
    { to: 3 },
    { keyPrefix: 'a' },
    { from: { timestamp: 0 } },
    { key: 'a', from: 'start' },
    { key: 'a', skipGaps: true },
    { key: 'a', from: { timestamp: 0 } },
  ])('fails instead of missing an entry and its replacement: %j', async options => {
    const { log, replace } = await open(kind)
    const replays = [log.replay(options), log.replay({ ...options, reverse: true })]
    await replace()
    for (const replay of replays) await expect(replay.toArray()).rejects.toMatchObject(LOST)
    expect(await valuesOf(log.replay())).toBe('bcA')
  })

  it('succeeds if it needs no deleted entry, or reaches the replacement', async () => {
    const { log, replace } = await open(kind)
    const reads = [
      log.replay({ from: { timestamp: 2 } }),
      log.replay({ key: 'b', from: 'start' }),
      log.replay({ reverse: true, limit: 2 }),
      log.tail({ to: 4 }),
    ]
    await replace()
    expect(await Promise.all(reads.map(valuesOf))).toEqual(['c', 'b', 'cb', 'bcA'])
  })

  it('passes a truncation that precedes the next append', async () => {
    const { wal, log } = await open(kind)
    const replay = log.replay()
    await wal.truncateBefore(2)
    await wal.append('d')
    await log.catchUp()
    expect(await valuesOf(replay)).toBe('bc')
  })

  it.each(['retention', 'truncation'])('still recognizes %s after reset()', async cause => {
    const { wal, log, fill, replace } = await open(kind)
    await replace()
    await wal.reset(1)
    await fill()
    const replay = log.replay()
    await (cause === 'truncation' ? replace() : wal.append('d').then(() => wal.rotate()))
    await log.catchUp()
    expect(await valuesOf(replay).catch(({ code }) => code)).toBe(cause === 'truncation' ? LOST.code : 'bc')
  })
})

it('trimWal() counts as a truncation, also after the next open', async () => {
  const { wal, log, fileSystem } = await open('follower')
  const replay = log.replay()
  await wal.append('A')
  await wal.close()
  await trimWal(directory, { before: 2, fileSystem })
  track(await openLog(fileSystem))
  await log.catchUp()
  await expect(replay.toArray()).rejects.toMatchObject(LOST)
})
