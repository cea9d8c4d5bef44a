import { describe, expect, it, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { backupWal, copyWal, trimWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type Cursor, followWal, type ReplayOptions, text } from '../../../src/index.js'
import { readManifest } from '../../../src/segments/catalog/load.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'

const track = closeAfterEach()
const LOST = { code: 'WAL_TRUNCATED', lost: 'before' }
const valuesOf = async (cursor: Cursor<string>) => (await cursor.toArray()).map(({ data }) => data).join('')
const storedEnd = async (fs: SimulatedFileSystem, path = directory) => (await readManifest(fs, path)).endAtTruncation

/** Three segments: a, then b and c, then an empty one. Retention keeps three. */
async function open(kind: string, fileSystem = new SimulatedFileSystem()) {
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

  it('passes what retention deletes while keys are replaced', async () => {
    const { wal, log } = await open(kind)
    const replays = [log.replay(), log.replay({ reverse: true })]
    await wal.append('C', { key: 'c', deletes: 'earlier' })
    await wal.rotate()
    await log.catchUp()
    expect(await Promise.all(replays.map(valuesOf))).toEqual(['bc', 'cb'])
  })

  it('keys() lists a key that is replaced during the call', async () => {
    const { log, replace } = await open(kind)
    const { keyIndex } = internalsOf(log)!.log
    vi.spyOn(keyIndex, 'keys').mockImplementationOnce(async function* (isWanted, range) {
      await replace()
      yield* keyIndex.keys(isWanted, range)
    })
    expect(await log.keys().toArray()).toEqual(['a', 'b', 'c'])
  })

  it('copyWal() includes the replacement of an entry that is deleted while it starts', async () => {
    const { log, replace } = await open(kind)
    const target = track(await openLog(new SimulatedFileSystem()))
    vi.spyOn(internalsOf(log)!.consumers, 'storedPositions').mockImplementationOnce(() => replace().then(() => []))
    await copyWal(log, target)
    expect(await valuesOf(target.replay())).toBe('bcA')
  })

  it('copyWal() with `to` fails instead, like a replay', async () => {
    const { log, replace } = await open(kind)
    const target = track(await openLog(new SimulatedFileSystem()))
    vi.spyOn(internalsOf(log)!.consumers, 'storedPositions').mockImplementationOnce(() => replace().then(() => []))
    await expect(copyWal(log, target, { to: log.committedIndex })).rejects.toMatchObject(LOST)
  })

  it('copyWal() fails if `to` is after the end at its start, but before the replacement', async () => {
    const { wal, log, replace } = await open(kind)
    const target = track(await openLog(new SimulatedFileSystem()))
    vi.spyOn(internalsOf(log)!.consumers, 'storedPositions').mockImplementationOnce(async () => {
      await wal.append('d')
      await replace()
      return []
    })
    await expect(copyWal(log, target, { to: log.committedIndex + 1 })).rejects.toMatchObject(LOST)
  })

  it('copyWal() fails if that happens again', async () => {
    const { wal, log } = await open(kind)
    const target = track(await openLog(new SimulatedFileSystem()))
    vi.spyOn(internalsOf(log)!.consumers, 'storedPositions').mockImplementation(async () => {
      await wal.truncateBefore(await wal.append('snapshot'))
      await log.catchUp()
      return []
    })
    await expect(copyWal(log, target)).rejects.toMatchObject(LOST)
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

it.each(['close()', 'a crash'])('trimWal() after %s counts as a truncation, also after the next open', async end => {
  const { wal, fileSystem: original } = await open('writer')
  await wal.close()
  const fileSystem = original.killImage({ seed: 1 })
  const log = track(await followWal(directory, { fileSystem, encoding: text() }))
  const replay = log.replay()

  // The writer runs on another disk, so that its crash spares the follower.
  const writer = track(await openLog(original))
  await writer.append('A')
  if (end === 'close()') await writer.close()
  for (const name of await original.list(directory))
    if (!['lock', 'consumers'].includes(name))
      fileSystem.place(`${directory}/${name}`, original.contents(`${directory}/${name}`))

  await trimWal(directory, { before: 2, fileSystem })
  await log.catchUp()
  expect(await valuesOf(log.replay())).toBe('bcA')
  track(await openLog(fileSystem))
  await log.catchUp()
  await expect(replay.toArray()).rejects.toMatchObject(LOST)
  expect(await storedEnd(fileSystem)).toBe(4)
})

it.each([true, false])(
  'a follower sees a replacement whose watermark is lost, direct I/O: %s',
  async supportsDirect => {
    const { fileSystem, replace } = await open('follower', new SimulatedFileSystem({ supportsDirect }))
    const watermark = Buffer.from(fileSystem.contents(`${directory}/watermark`))
    await replace()
    const image = fileSystem.killImage({ seed: 1 })
    image.place(`${directory}/watermark`, watermark)
    const log = track(await followWal(directory, { fileSystem: image, encoding: text() }))
    expect(await valuesOf(log.replay())).toBe('bcA')
  },
)

it('a follower sees the replacement while the writer recovers from a power loss', async () => {
  const { fileSystem: original, replace } = await open('writer')
  await replace()
  const fileSystem = original.crashImage({ seed: 0 })
  // Nothing is scanned while a writer has the lock.
  vi.spyOn(fileSystem, 'isLocked').mockResolvedValue(true)
  expect(await valuesOf(track(await followWal(directory, { fileSystem, encoding: text() })).replay())).toBe('bcA')
})

it('a follower without direct I/O still hides a commit that follows the truncation', async () => {
  const { wal, fileSystem, replace } = await open('follower', new SimulatedFileSystem({ supportsDirect: false }))
  const watermark = Buffer.from(fileSystem.contents(`${directory}/watermark`))
  await replace()
  await wal.append('d')
  const image = fileSystem.killImage({ seed: 1 })
  image.place(`${directory}/watermark`, watermark)
  const log = track(await followWal(directory, { fileSystem: image, encoding: text() }))
  expect(await valuesOf(log.replay())).toBe('bcA')
})

it('recovery and a backup lower the stored end after a kill at each step of truncateAfter()', async () => {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs, { reserveBytes: 0 }))
  await wal.appendBatch(['a', 'b', 'c'], { key: 'k' })
  await wal.truncateBefore(2)
  const images: SimulatedFileSystem[] = []
  fs.onOperation = () => void images.push(fs.killImage({ seed: 1 }))
  await wal.truncateAfter(2)
  fs.onOperation = undefined

  for (const fileSystem of images) {
    await backupWal(directory, '/backup', { fileSystem })
    await using recovered = await openLog(fileSystem, { reserveBytes: 0 })
    expect(await valuesOf(recovered.replay({ key: 'k', from: 'start' }))).toMatch(/^bc?$/)
    expect(await storedEnd(fileSystem)).toBe(recovered.lastIndex)
    expect(await storedEnd(fileSystem, '/backup')).toBe(recovered.lastIndex)
  }
})
