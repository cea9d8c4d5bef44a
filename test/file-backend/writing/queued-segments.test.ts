/* Segments that wait in the queue are published together with their commits, before the manifest names them. */
import { once } from 'node:events'
import { describe, expect, it } from 'vitest'
import { text } from '../../../src/codec/encodings/encoding.js'
import { internalsOf } from '../../../src/common/internals.js'
import type { Wal, WalFollower } from '../../../src/common/types/log.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../../src/extensions/testing/simulation/operation.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { follow as followWith } from '../../../src/file-backend/follow.js'
import { readManifestSync } from '../../../src/segments/catalog/load.js'
import { isFileSync } from '../../helpers/disks/faults.js'
import { ImmediateClock } from '../../helpers/immediate-clock.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { ArchiveFixture } from '../../helpers/ship/fixture.js'
import { turns, until, walError } from '../../helpers/waiting.js'

const track = closeAfterEach(() => undefined)
const OPTIONS = { rotation: { maxEntries: 2 }, reserveBytes: 0 }
/** The entries that precede the backlog. The second segment has a snapshot of the producers. */
const START = 4
const SEGMENTS = 5
const END = START + 2 * SEGMENTS

const dataUpTo = (index: number) => Array.from({ length: index }, (_, i) => `entry ${i + 1}`)
const dataOf = async (wal: WalFollower<string>) => (await wal.replay().toArray()).map(({ data }) => data)
const append = (wal: Wal<string>, index: number) =>
  wal.append(`entry ${index}`, { key: 'key', producer: { id: 'source', sequence: index } })
/** An open file keeps the temporary name that it was created with. */
const isManifestWrite = ({ kind, path }: SimulatedOperation) =>
  kind === 'write' && path.startsWith(`${directory}/manifest`)

async function follow(fs: SimulatedFileSystem): Promise<WalFollower<string>> {
  const { wal } = await followWith(directory, { fileSystem: fs, encoding: text() }, new ImmediateClock())
  return track(wal as WalFollower<string>)
}

async function startLog(fs: SimulatedFileSystem, options: Omit<LogOptions, 'encoding'> = {}): Promise<Wal<string>> {
  const wal = track(await openLog(fs, { ...OPTIONS, ...options }))
  for (let index = 1; index <= START; index++) await append(wal, index)
  return wal
}

function queueBacklog(wal: Wal<string>): Promise<PromiseSettledResult<number>[]> {
  return Promise.allSettled(Array.from({ length: END - START }, (_, i) => append(wal, START + 1 + i)))
}

/** Holds each operation on a segment or the manifest until `onStep` has examined the disk. */
function atEachStep(fs: SimulatedFileSystem, onStep: () => Promise<void>): () => Promise<void> {
  let steps = Promise.resolve()
  let isExamining = false
  fs.slow = ({ number, path }) => {
    if (number === 0 || isExamining || !(path === directory || /manifest|\.wal|next\.tmp/.test(path))) return undefined
    steps = steps.then(async () => {
      isExamining = true
      await onStep().finally(() => (isExamining = false))
    })
    return steps.catch(() => undefined)
  }
  return () => {
    fs.slow = undefined
    return steps
  }
}

/** Also checks that the producer and the key agree with the entries. */
async function recoveredData(fs: SimulatedFileSystem): Promise<string[]> {
  await using wal = await openLog(fs, OPTIONS)
  const data = await dataOf(wal)
  expect(data).toEqual(dataUpTo(wal.lastIndex))
  expect(await wal.version('key')).toBe(wal.lastIndex)
  expect(await append(wal, wal.lastIndex + 1)).toBe(data.length + 1)
  return data
}

it('takes two syncs for each segment of a backlog', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await startLog(fs)
  let syncs = 0
  fs.onOperation = operation => {
    if (!operation.path.includes('.keys') && (isFileSync(operation) || operation.kind === 'syncDirectory')) syncs++
  }
  await Promise.all(Array.from({ length: 2 * 16 + 1 }, (_, i) => append(wal, START + 1 + i)))
  // The active segment and the manifest need one each, and the last entry takes the general route.
  expect(syncs).toBeLessThanOrEqual(2 * 16 + 2 + 5)
  expect(wal.segments()).toHaveLength(2 + 17)
})

it('acknowledges no entry before the manifest names its segment', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await startLog(fs)
  const lags: number[] = []
  wal.on('commit', () => {
    const { newestId } = readManifestSync(fs.crashImage({ seed: 0 }), directory)
    lags.push(Math.ceil(wal.committedIndex / 2) - newestId)
  })
  await queueBacklog(wal)
  expect(Math.max(...lags)).toBe(0)
})

describe('at each step of a backlog', () => {
  it('an old and a new follower show only entries that survive a power loss', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await startLog(fs)
    const old = await follow(fs)
    let unnamedSeen = 0
    const finish = atEachStep(fs, async () => {
      await using fresh = await follow(fs)
      unnamedSeen = Math.max(unnamedSeen, fresh.segments().length - readManifestSync(fs, directory).newestId)
      for (const follower of [old, fresh]) {
        const shown = await dataOf(follower)
        const recovered = await recoveredData(fs.crashImage({ seed: 0 }))
        expect(shown).toEqual(recovered.slice(0, shown.length))
        expect(await follower.version('key')).toBe(follower.lastIndex)
      }
    })
    await queueBacklog(wal)
    await finish()
    expect(unnamedSeen).toBeGreaterThan(1)
    await old.catchUp()
    expect(await dataOf(old)).toEqual(dataUpTo(END))
  })

  it('the follower of a killed writer shows only entries that survive a power loss', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await startLog(fs)
    const ends = new Set<number>()
    const finish = atEachStep(fs, async () => {
      const killed = fs.killImage({ seed: ends.size })
      const follower = await follow(killed)
      await follower.catchUp()
      const shown = await dataOf(follower)
      ends.add(shown.length)
      expect(shown.length).toBeGreaterThanOrEqual(wal.committedIndex)
      expect((await recoveredData(killed.crashImage({ seed: 0 }))).slice(0, shown.length)).toEqual(shown)
    })
    await queueBacklog(wal)
    await finish()
    expect(ends.size).toBeGreaterThanOrEqual(SEGMENTS)
  })

  it.each(['writer', 'follower'])('the shipper of a %s uploads only entries that survive a power loss', async kind => {
    const archive = new ArchiveFixture()
    const fs = new SimulatedFileSystem()
    const wal = await startLog(fs)
    const shipper = await archive.ship(kind === 'writer' ? wal : await follow(fs), { intervalMs: 100 })
    await shipper.flush()
    let steps = 0
    const finish = atEachStep(fs, async () => {
      steps++
      archive.clock.advance(100)
      await turns(50)
      const shipped = await dataOf(await archive.restored())
      const crashed = fs.crashImage({ seed: 0 })
      await using recovered = await openLog(crashed, OPTIONS)
      expect((await dataOf(recovered)).slice(0, shipped.length)).toEqual(shipped)
    })
    await queueBacklog(wal)
    await finish()
    expect(steps).toBeGreaterThan(4 * SEGMENTS)
    await archive.drive(shipper.flush())
    expect(await dataOf(await archive.restored())).toEqual(dataUpTo(END))
  })
})

describe('if the manifest finds no space for a backlog', () => {
  async function pausedLog(options: Omit<LogOptions, 'encoding'> = {}) {
    const fs = new SimulatedFileSystem()
    const wal = await startLog(fs, options)
    fs.failNth(1, { error: 'ENOSPC', filter: isManifestWrite, sticky: true })
    const appended = queueBacklog(wal)
    await Promise.race([appended, once(wal, 'pause')])
    expect(wal.status).toBe('paused')
    return { fs, wal, appended }
  }

  it('pauses without acknowledging it, and continues when there is space', async () => {
    const { fs, wal, appended } = await pausedLog()
    expect(wal.committedIndex).toBe(START)
    await walError(wal.resume(), 'WAL_NO_SPACE')
    fs.clearFaults()
    await wal.resume()
    expect((await appended).map(({ status }) => status)).not.toContain('rejected')
    expect(await dataOf(wal)).toEqual(dataUpTo(END))
    expect(await recoveredData(fs.crash({ seed: 0 }))).toEqual(dataUpTo(END))
  })

  it('reports an unknown outcome at close(), because the entries are on disk', async () => {
    const { fs, wal, appended } = await pausedLog()
    await walError(wal.close(), 'WAL_FAILED')
    for (const result of await appended) expect(result).toMatchObject({ reason: { code: 'WAL_FAILED' } })
    expect(fs.openFiles).toBe(0)
    fs.clearFaults()
    expect((await recoveredData(fs)).length).toBeGreaterThan(START)
  })

  it('starts no other segment for a task that overtakes the queue', async () => {
    const { fs, wal, appended } = await pausedLog({ retention: { maxSegments: 100 } })
    const { writer } = internalsOf(wal)!.log as FileLog<string, string>
    await walError(writer.sealForRemoval(), 'WAL_NO_SPACE')
    fs.clearFaults()
    await wal.truncateBefore(3, { keepHeld: false })
    await appended
    await using recovered = await openLog(fs.crash({ seed: 0 }), OPTIONS)
    expect(await dataOf(recovered)).toEqual(dataUpTo(END).slice(2))
  })

  it('backs up the acknowledged entries', async () => {
    const { fs, wal } = await pausedLog()
    await wal.backup('/backup')
    await using copy = await openLog(fs, { directory: '/backup' })
    expect(await dataOf(copy)).toEqual(dataUpTo(START))
  })
})

it('acknowledges the segments that fit on a full disk, and the others once there is space', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await startLog(fs)
  await turns(50)
  fs.capacityBytes = fs.usedBytes + 2 * fs.contents(wal.segments()[0]!.path).length + 4096
  const appended = Promise.all(Array.from({ length: 40 }, () => wal.append('x'.repeat(1000))))
  await until(() => wal.status === 'paused')
  expect(wal.committedIndex).toBeGreaterThan(START)
  await using killed = await openLog(Object.assign(fs.killImage({ seed: 0 }), { capacityBytes: Infinity }), OPTIONS)
  expect(killed.lastIndex).toBeGreaterThanOrEqual(wal.committedIndex)

  fs.capacityBytes = Infinity
  await wal.resume()
  expect((await appended).at(-1)).toBe(START + 40)
})
