import type { EventEmitter } from 'node:events'
import { access, rm } from 'node:fs/promises'
import { pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { SegmentInfo, WalOptions } from '../../../src/index.js'
import type { Clock } from '../../../src/util/clock.js'
import { deferred } from '../../../src/util/waiters.js'
import { expectToolsAgreeAfterEach } from '../../helpers/agreement.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { type BytesWal, closeAfterEach, openBytes } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { turns, until, walError } from '../../helpers/waiting.js'

type Line = { level: string; message: string; [field: string]: unknown }

const HOUR = 3_600_000
const track = closeAfterEach()
const verifyAfterTest = expectToolsAgreeAfterEach()

async function setUp(options: WalOptions, clock: Clock = new ManualClock(), fs = new SimulatedFileSystem()) {
  const lines: Line[] = []
  const log = (level: string) => (fields: object, message?: string) =>
    void lines.push({ ...fields, level, message: message ?? '' })
  const logger = { debug: log('debug'), info: log('info'), warn: log('warn'), error: log('error') }
  const wal = track(await openBytes(verifyAfterTest(fs), { logger, clock, ...options }))
  const removed: number[] = []
  wal.on('remove', ({ segment, reason }) => removed.push(reason === 'retention' ? segment.id : -segment.id))
  return { wal, fs, removed, lines }
}

/** Fills segments of two entries each, and leaves the active one empty. */
async function fill(wal: BytesWal, count: number): Promise<void> {
  for (let i = 0; i < count; i++) {
    await wal.append('one')
    await wal.append('two')
    await wal.rotate()
  }
}

/** Fills a segment, and resolves at its 'rotate' event. Unlike rotate(), that does not wait for retention. */
async function fillAheadOfRetention(wal: BytesWal): Promise<void> {
  await wal.appendBatch(['one', 'two'])
  void wal.rotate()
  await new Promise(resolve => wal.once('rotate', resolve))
}

/** Advances the clock in steps of the retention check interval. */
async function passMinutes(clock: ManualClock, minutes: number): Promise<void> {
  for (let i = 0; i < minutes * 12; i++) {
    clock.advance(5000)
    await turns()
  }
}

const ids = (wal: BytesWal) => wal.segments().map(segment => segment.id)

describe('retention', () => {
  it('enforces maxSegments on rotation and emits remove events', async () => {
    const { wal, fs, removed } = await setUp({ retention: { maxSegments: 3 } })
    const before: SegmentInfo[] = []
    await fill(wal, 1)
    before.push(...wal.segments())
    await fill(wal, 4)
    await until(() => wal.firstIndex === 7)
    await until(() => removed.length === 3)
    expect(ids(wal)).toEqual([4, 5, 6])
    expect(removed).toEqual([1, 2, 3])
    expect(await fs.stat(before[0]?.path ?? '')).toBeUndefined()
    await walError(wal.get(6), 'WAL_TRUNCATED')
    expect((await wal.get(7)).data.toString()).toBe('one')
  })

  it('enforces maxAgeMs on a timer, counting from sealing', async () => {
    const clock = new ManualClock()
    const { wal, removed } = await setUp({ retention: { maxAgeMs: HOUR } }, clock)
    await fill(wal, 1)
    clock.advance(HOUR / 2)
    await fill(wal, 1)
    clock.advance(HOUR / 2)
    await turns(50)
    expect(removed).toEqual([])
    for (let i = 0; i < 3; i++) {
      clock.advance(10_000)
      await turns(50)
    }
    expect(removed).toEqual([1])
    expect(ids(wal)).toEqual([2, 3])
  })

  it('ignores a forward clock step and warns once', async () => {
    const clock = new ManualClock()
    const { wal, removed, lines } = await setUp({ retention: { maxAgeMs: HOUR } }, clock)
    await fill(wal, 2)
    clock.set(24 * HOUR)
    for (let i = 0; i < 5; i++) {
      clock.advance(10_000)
      await turns(50)
    }
    expect(removed).toEqual([])
    expect(lines.filter(line => line.level === 'warn' && 'stepMs' in line)).toHaveLength(1)
    clock.set(-24 * HOUR)
    clock.advance(2 * HOUR)
    await until(() => removed.length === 2)
  })

  it('does not expire a segment early if the clock was wrong when it was sealed', async () => {
    const clock = new ManualClock()
    const { wal, removed } = await setUp({ retention: { maxAgeMs: HOUR } }, clock)
    clock.set(-48 * HOUR)
    await fill(wal, 1)
    clock.set(48 * HOUR)
    clock.advance(HOUR / 2)
    await turns(50)
    expect(removed).toEqual([])
    clock.advance(HOUR)
    await until(() => removed.length === 1)
  })

  it('never counts the time that the machine slept with the log open, even after a restart', async () => {
    const clock = new ManualClock()
    const options = { retention: { maxAgeMs: HOUR } }
    const { wal, fs } = await setUp(options, clock)
    await fill(wal, 2)
    clock.set(24 * HOUR) // Only the wall clock moves during a sleep.
    await wal.close()

    const again = await setUp(options, clock, fs)
    await passMinutes(clock, 10)
    expect(again.wal.firstIndex).toBe(1)
    clock.advance(HOUR)
    await until(() => again.wal.firstIndex === 5)
  })

  it('counts downtime after the clock has been stable for five minutes', async () => {
    const clock = new ManualClock()
    const { wal, fs } = await setUp({ retention: { maxAgeMs: HOUR } }, clock)
    await fill(wal, 2)
    await wal.close()
    clock.advance(2 * HOUR)
    const again = await setUp({ retention: { maxAgeMs: HOUR } }, clock, fs)
    await passMinutes(clock, 4)
    expect(again.removed).toEqual([])
    expect(again.wal.stats().clock?.uncountedMs).toBe(2 * HOUR)
    const counted: unknown[] = []
    const events: EventEmitter = again.wal as unknown as EventEmitter
    events.on('clock', step => counted.push(step))
    await passMinutes(clock, 2)
    expect(counted).toEqual([{ stepMs: 2 * HOUR, whileOpen: false, counted: true }])
    await until(() => again.removed.length === 2)
    expect(again.wal.firstIndex).toBe(5)
    expect(again.wal.lastIndex).toBe(4)
  })

  it.each([undefined, { maxAgeMs: 24 * HOUR }])(
    'warns if segments are expired only by the wall clock, with rotation %o',
    async rotation => {
      const clock = new ManualClock()
      const options = { retention: { maxAgeMs: HOUR }, ...(rotation && { rotation }) }
      const { wal, fs } = await setUp(options, clock)
      await fill(wal, 2)
      await wal.close()
      clock.set(24 * HOUR)
      const { lines } = await setUp(options, clock, fs)
      clock.advance(1000)
      await until(() => lines.some(line => line.level === 'info' && 'closedMs' in line))
    },
  )

  it('survives power loss at every operation of a deletion', async () => {
    const fs = new SimulatedFileSystem()
    const { wal, removed } = await setUp({ retention: { maxSegments: 2 } }, new ManualClock(), fs)
    const images: { image: SimulatedFileSystem; acknowledged: number }[] = []
    let acknowledged = 0
    fs.onOperation = () => {
      for (const seed of [0, 1, 7]) images.push({ image: fs.crashImage({ seed }), acknowledged })
    }
    for (let i = 0; i < 3; i++) {
      acknowledged = await wal.append('one')
      await wal.rotate()
    }
    await until(() => removed.length === 2)
    fs.onOperation = undefined
    for (const { image, acknowledged: least } of images) {
      const after = await openBytes(image)
      expect(after.lastIndex).toBeGreaterThanOrEqual(least)
      expect(after.firstIndex).toBeLessThanOrEqual(3)
      for await (const entry of after.replay()) expect(entry.data.toString()).toBe('one')
      await after.close()
    }
    expect(images.length).toBeGreaterThan(30)
  })

  it('deletes files on a real file system', async () => {
    const directory = tempDirectory('retention')
    try {
      const wal = track(await openBytes(directory, { retention: { maxSegments: 2 } }))
      const first = wal.segments()[0]?.path ?? ''
      await fill(wal, 3)
      await until(() => wal.segments().length === 2)
      await until(() => wal.firstIndex === 5)
      await wal.close()
      await expect(access(first)).rejects.toMatchObject({ code: 'ENOENT' })
    } finally {
      await rm(directory, { recursive: true })
    }
  })
})

describe('a retention pass', () => {
  it('does no I/O after close(), at whatever step that is called', async () => {
    for (let moment = 1, isOver = false; !isOver; moment++) {
      const { wal, fs, removed } = await setUp({ retention: { maxSegments: 1 } })
      fs.slow = () => turns(3)
      await fillAheadOfRetention(wal)
      const start = fs.operations
      await until(() => fs.operations >= start + moment || removed.length > 0)
      isOver = removed.length > 0
      expect(isOver && moment === 1).toBe(false)
      await wal.close()
      const { operations } = fs
      await turns(20)
      expect({ moment, operations: fs.operations, files: fs.openFiles }).toEqual({ moment, operations, files: 0 })
    }
  })
})

describe('retention.maxBytes with queued rotations', () => {
  const maxBytes = 256 << 10
  /** A segment of one small entry takes a block for its header and one for its commit. */
  const SEGMENT_BYTES = 8192
  const records = Array.from({ length: 100 }, (_, n) => `${n}`)
  const rotateBy = (record: string | Uint8Array) => `${record}`

  /** Writes a segment for each record. Returns how many segments each deletion has left. */
  async function segmentsAfterDeletions(writes: string[][]): Promise<number[]> {
    const { wal } = await setUp({ retention: { maxBytes } })
    const leftByFirstIndex = new Map<number, number>()
    wal.on('remove', () => leftByFirstIndex.set(wal.firstIndex, wal.segments().length))
    for (const write of writes) await pipeline(write, wal.writable({ rotateBy }))
    return [...leftByFirstIndex.values()]
  }

  it('deletes less often, and at most an eighth of the limit earlier', async () => {
    const oneByOne = await segmentsAfterDeletions(records.map(record => [record]))
    const queued = await segmentsAfterDeletions([records])

    expect(queued.length).toBeLessThan(oneByOne.length / 3)
    const earlyBytes = (Math.min(...oneByOne) - Math.min(...queued)) * SEGMENT_BYTES
    expect(earlyBytes).toBeGreaterThan(0)
    expect(earlyBytes).toBeLessThanOrEqual(maxBytes / 8)
  })

  it('deletes no held entry to make room for them', async () => {
    const { wal } = await setUp({ retention: { maxBytes, holdForConsumers: ['slow'] } })
    const consumer = wal.consumer('slow')
    let checkpoint = 0
    const heldAndDeleted: number[] = []
    wal.on('remove', ({ segment }) => segment.lastIndex > checkpoint && heldAndDeleted.push(segment.lastIndex))
    // Each step releases less than the queued rotations need.
    wal.on('pause', () => consumer.checkpoint((checkpoint += 2)))
    await pipeline(records, wal.writable({ rotateBy }))

    expect(wal.firstIndex).toBeGreaterThan(records.length / 2)
    expect(heldAndDeleted).toEqual([])
  })
})

describe('retention on a full disk', () => {
  it('frees space and resumes writes', async () => {
    const clock = new ManualClock()
    const { wal, fs, removed } = await setUp({ retention: { maxAgeMs: HOUR } }, clock)
    await fill(wal, 3)
    fs.capacityBytes = fs.usedBytes
    const pending = wal.append('x'.repeat(10_000))
    await until(() => wal.status === 'paused')
    clock.advance(2 * HOUR)
    expect(await pending).toBe(7)
    await until(() => removed.length === 3)
    expect(wal.status).toBe('open')
    expect((await wal.get(7)).data).toHaveLength(10_000)
  })
})

describe('retention options', () => {
  const rejected = (retention: unknown) => openBytes(undefined, { retention } as WalOptions)

  it.each([
    [{ maxSegments: 0 }, 'retention.maxSegments'],
    [{ maxBytes: -1 }, 'retention.maxBytes'],
    [{ maxAgeMs: 1.5 }, 'retention.maxAgeMs'],
    [{ whenFull: 'block' }, 'retention.whenFull'],
    [{ maxDays: 3 }, 'retention.maxDays'],
  ])('%j is rejected with the option name', async (retention, name) => {
    expect((await walError(rejected(retention), 'WAL_INVALID_OPTION')).message).toContain(name)
  })

  it('names the invalid item of holdForConsumers, and the name under which a store is listed', async () => {
    const listing = (name: unknown) => rejected({ maxSegments: 2, holdForConsumers: ['mailer', name] })
    await expect(listing('snapshots/engine')).rejects.toThrow(/'snapshots\/engine'.*: 'engine'/)
    expect((await walError(listing('a b'), 'WAL_INVALID_OPTION')).message).toContain("'a b'")
    await expect(listing(undefined)).rejects.toThrow('an array with undefined')
  })

  it.each([[7], [{ holdForConsumers: 'yes' }], [{ maxSegments: '3' }]])('%j is a type error', async retention => {
    await expect(rejected(retention)).rejects.toBeInstanceOf(TypeError)
  })
})

describe('a replay of a log at its limit', () => {
  async function startReplay() {
    const clock = new ManualClock()
    const { wal } = await setUp({ retention: { maxSegments: 3 } }, clock)
    await fill(wal, 2)
    const replay = wal.replay({ chunkMaxEntries: 1 })
    await replay.next()
    await fill(wal, 1)
    return { wal, clock, replay }
  }

  it('gets the segment that has become due, which is deleted afterward', async () => {
    const { wal, clock, replay } = await startReplay()
    await passMinutes(clock, 0.5)
    expect(ids(wal)).toEqual([1, 2, 3, 4])
    expect((await replay.toArray()).map(({ index }) => index)).toEqual([2, 3, 4])
    clock.advance(5000)
    await until(() => wal.firstIndex === 3)
  })

  it('delays the deletion by a minute at most', async () => {
    const { wal, clock, replay } = await startReplay()
    await passMinutes(clock, 1.25)
    await until(() => wal.firstIndex === 3)
    await replay.return!()
  })

  it.each<[string, (wal: BytesWal) => AsyncDisposable]>([
    ['a tail', wal => wal.tail(1)],
    ['a reverse replay', wal => wal.replay({ from: 1, reverse: true })],
    ['a replay that may start anywhere', wal => wal.replay()],
    ['a replay of later segments', wal => wal.replay(3)],
  ])('is the only reader that delays the deletion, unlike %s', async (_, open) => {
    const { wal } = await setUp({ retention: { maxSegments: 3 } })
    await fill(wal, 2)
    await using _reader = open(wal)
    await fill(wal, 1)
    // The clock stands still, so a delay would never end.
    await until(() => wal.firstIndex === 3)
  })

  it('gets all the segments that are due right after the open', async () => {
    const { wal: job, fs } = await setUp({})
    await fill(job, 6)
    await job.close()
    const clock = new ManualClock()
    const { wal } = await setUp({ retention: { maxSegments: 2 } }, clock, fs)
    const replay = wal.replay({ chunkMaxEntries: 1 })
    await replay.next()
    await passMinutes(clock, 0.5)
    expect(await replay.toArray()).toHaveLength(11)
    clock.advance(5000)
    await until(() => wal.firstIndex === 11)
  })

  it.each<[string, number, (wal: BytesWal, replay: AsyncIterator<unknown>) => unknown]>([
    ['has ended', 11, (_, replay) => replay.return!()],
    ['is still open', 11, () => undefined],
    ['has kept entries that a new consumer needs', 1, wal => wal.consumer('new')],
  ])('delays no deletion beyond close() if it %s', async (_, firstIndex, act) => {
    const { wal: job, fs } = await setUp({})
    await fill(job, 6)
    // After the next open, this checkpoint must be synced before anything is deleted.
    await job.consumer('done').checkpoint(12)
    await job.close()
    const clock = new ManualClock()
    const { wal } = await setUp({ retention: { maxSegments: 2, holdForConsumers: true } }, clock, fs)
    const replay = wal.replay({ chunkMaxEntries: 1 })
    await replay.next()
    await passMinutes(clock, 0.5)
    expect(wal.firstIndex).toBe(1)
    await act(wal, replay)
    await wal.close()
    expect((await setUp({}, clock, fs)).wal.firstIndex).toBe(firstIndex)
  })

  it('does not wait for a deletion that is queued behind writes', async () => {
    const { wal, fs } = await setUp({ rotation: { maxEntries: 2 }, retention: { maxSegments: 3 } })
    await fill(wal, 2)
    fs.slow = () => turns(1)
    const written = pipeline(Array(60).fill('x'), wal.writable())
    await until(() => wal.committedIndex >= 10)
    const { committedIndex } = wal
    for (const { value } of await Promise.all([wal.replay().next(), wal.tail().next()]))
      expect(value?.index).toBeLessThanOrEqual(committedIndex)
    expect(wal.committedIndex).toBeLessThan(64)
    await written
  })

  it('keeps no second segment', async () => {
    const { wal, replay } = await startReplay()
    await fill(wal, 1)
    await until(() => wal.firstIndex === 5)
    await replay.return!()
  })

  it('does not delay a write that needs the space', async () => {
    const { wal } = await setUp({ segmentMaxBytes: 32 << 10, retention: { maxBytes: 256 << 10 } })
    const pauses: unknown[] = []
    wal.on('pause', event => pauses.push(event))
    // The clock stands still, so a write that waited for a replay would never end.
    for (let i = 0; i < 100; i++) {
      await wal.append('x'.repeat(8000))
      await wal.replay({ chunkMaxEntries: 1 }).next()
    }
    expect([wal.firstIndex > 60, pauses]).toEqual([true, []])
  })

  it('starts after all the segments of a pass that has not begun to delete', async () => {
    const clock = new ManualClock()
    const { wal, fs } = await setUp({ retention: { maxAgeMs: HOUR, maxBytes: 1 << 30 } }, clock)
    await fill(wal, 3)
    await passMinutes(clock, 0.25)
    await wal.appendBatch(['one', 'two'])
    clock.block(2 * HOUR)

    // The pass measures the new segment first.
    const measured = deferred<void>()
    const stat = fs.stat.bind(fs)
    fs.stat = path => (path.endsWith('.wal') ? measured.promise.then(() => stat(path)) : stat(path))
    const rotated = wal.rotate()
    await new Promise(resolve => wal.once('rotate', resolve))
    const first = wal.replay({ chunkMaxEntries: 1 }).next()
    await turns(20)
    measured.resolve()
    expect((await first).value).toMatchObject({ index: 7 })
    await rotated
  })

  it.each<[string, (wal: BytesWal, count: number) => Promise<unknown>]>([
    ['a pipeline', (wal, count) => pipeline(Array(count).fill('x'), wal.writable())],
    ['rotate()', (wal, count) => Promise.all([...Array.from({ length: count }, () => wal.append('x')), wal.rotate()])],
  ])('may start at the firstIndex that the log has after %s', async (_, write) => {
    const { wal, fs } = await setUp({ rotation: { maxEntries: 2 }, retention: { maxSegments: 3 } })
    fs.slow = () => turns(1)
    for (let count = 1; count <= 10; count++) {
      await write(wal, count)
      const { firstIndex, lastIndex } = wal
      expect(wal.segments().length).toBeLessThanOrEqual(3)
      expect(await wal.replay({ from: firstIndex, chunkMaxEntries: 1 }).toArray()).toHaveLength(
        lastIndex - firstIndex + 1,
      )
    }
  })

  it.each(['a pipeline', 'rotate()'])('works after %s, whose segments count for maxBytes once measured', async call => {
    const { wal, fs } = await setUp({ rotation: { maxEntries: 2 }, retention: { maxBytes: 1 << 20 } })
    const stat = fs.stat.bind(fs)
    fs.stat = path => turns(10).then(() => stat(path))
    for (let round = 0; round < 24; round++) {
      const chunks = Array(1 + (round % 8)).fill('x'.repeat(round < 12 ? 8000 : 20_000))
      if (call === 'a pipeline') await pipeline(chunks, wal.writable())
      else await Promise.all([...chunks.map(chunk => wal.append(chunk)), wal.rotate()])

      const { firstIndex, lastIndex } = wal
      const replay = wal.replay({ from: firstIndex, chunkMaxEntries: 1 })
      await turns(100)
      expect(await replay.toArray()).toHaveLength(lastIndex - firstIndex + 1)
    }
    expect(wal.firstIndex).toBeGreaterThan(1)
  })

  it('does not start in a segment that is being deleted', async () => {
    const { wal } = await setUp({ retention: { maxSegments: 3 } })
    for (let steps = 0; steps < 20; steps++) {
      await fillAheadOfRetention(wal)
      for (let i = 0; i < steps; i++) await turns(1)
      expect((await wal.replay({ chunkMaxEntries: 1 }).toArray()).at(-1)!.index).toBe(wal.lastIndex)
    }
  })
})

describe('a read whose log has moved past the end that it had at the call', () => {
  it.each<[string, (wal: BytesWal) => AsyncIterator<unknown>]>([
    ['a tail', wal => wal.tail()],
    ['a tail from a time', wal => wal.tail({ from: { timestamp: 1 } })],
    ['a replay', wal => wal.replay()],
    ['a replay from a time', wal => wal.replay({ from: { timestamp: 1 } })],
    ['a reverse replay', wal => wal.replay({ reverse: true })],
  ])('fails if it is %s', async (_, open) => {
    const { wal } = await setUp({ retention: { maxSegments: 2 } })
    await fill(wal, 1)
    const cursor = open(wal)
    await fill(wal, 2)
    await until(() => wal.firstIndex === 5)
    await expect(cursor.next()).rejects.toMatchObject({ code: 'WAL_TRUNCATED', lost: 'before' })
  })
})

it.each<[string, (wal: BytesWal) => Promise<unknown>]>([
  ['rotate()', wal => fill(wal, 1)],
  ['a pipeline', wal => pipeline(['a', 'b', 'c'], wal.writable())],
])('a job that closes right after %s keeps maxSegments', async (_, job) => {
  const fs = new SimulatedFileSystem()
  for (let run = 0; run < 6; run++) {
    const wal = await openBytes(fs, { rotation: { maxEntries: 3 }, retention: { maxSegments: 3, maxBytes: 1 << 30 } })
    await job(wal)
    await wal.close()
    expect(wal.segments().length).toBeLessThanOrEqual(3)
  }
})

describe('a short job with maxAgeMs', () => {
  /** Runs once a day for two weeks. Returns the first index and the warnings of the last run. */
  async function runDaily(seconds: number, rotates = true) {
    const [clock, fs] = [new ManualClock(), new SimulatedFileSystem()]
    for (let day = 1; ; day++) {
      const { wal, lines } = await setUp({ retention: { maxAgeMs: 72 * HOUR, holdForConsumers: true } }, clock, fs)
      await (rotates ? fill(wal, 1) : wal.append('one'))
      for (let step = 0; step < 2 * seconds; step++) {
        clock.advance(500)
        await turns(30)
      }
      await wal.close()
      const warnings = lines.filter(({ level }) => level === 'warn').map(({ message }) => message)
      if (day === 14) return { firstIndex: wal.firstIndex, warnings }
      clock.block(24 * HOUR)
    }
  }

  it('deletes expired entries if it leaves rotation to the log', async () => {
    expect((await runDaily(0, false)).firstIndex).toBeGreaterThan(5)
  })

  it.each([0, 1, 3])('deletes expired entries in %i s, without a warning', async seconds => {
    const { firstIndex, warnings } = await runDaily(seconds)
    expect(firstIndex).toBeGreaterThan(10)
    expect(warnings).toEqual([])
  })
})
