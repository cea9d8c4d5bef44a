import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { health, type Wal, type WalEvents, type WalOptions } from '../../../src/index.js'
import { range, runUntil } from '../../helpers/consumers/logs.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { abortWait, countRetained } from '../../helpers/garbage.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, type LogOptions, openLog } from '../../helpers/open-log.js'
import { turns, until, walError } from '../../helpers/waiting.js'

const MAX_BYTES = 512 << 10
/** The manifest, the watermark, the lock and one checkpoint. The tests disable the reserve. */
const ALLOWANCE_BYTES = 32 << 10
const PAYLOAD = 'x'.repeat(1000)
const buffer = { maxBytes: MAX_BYTES, deleteConsumed: true, holdForConsumers: ['uplink'] }
const track = closeAfterEach()

/** Automatic retries are off, so only retention can end a pause. `peak.bytes` is updated at every I/O operation. */
async function setUp(retention: WalOptions['retention'], options: LogOptions = {}, fs = new SimulatedFileSystem()) {
  const { logger, lines } = fakeLogger()
  const peak = { bytes: 0 }
  fs.onOperation = () => {
    peak.bytes = Math.max(peak.bytes, fs.usedBytes)
  }
  const wal = track(await openLog(fs, { retention, logger, reserveBytes: 0, ...options }))
  const pauses: WalEvents['pause'][0][] = []
  wal.on('pause', pause => pauses.push(pause))
  return { wal, fs, lines, peak, pauses }
}

function produce(wal: Wal<string>, count: number): Promise<void> {
  return pipeline(Readable.from(range(1, count).map(() => PAYLOAD)), wal.writable())
}

/** Appends one entry at a time until an append is rejected. */
function fillUp(wal: Wal<string>, payload = PAYLOAD) {
  const append = async () => {
    for (const _ of range(1, 2000)) await wal.append(payload)
  }
  return walError(append(), 'WAL_NO_SPACE')
}

describe('retention.maxBytes', () => {
  it.each<LogOptions>([{}, { format: 'ndjson' }, { sync: 'never' }, { segmentMaxBytes: MAX_BYTES / 2 }])(
    'bounds the directory at every operation, without a pause, with %j',
    async options => {
      const { wal, peak, pauses } = await setUp({ maxBytes: MAX_BYTES }, options)
      await produce(wal, 2000)
      for (const _ of range(1, 600)) await wal.append(PAYLOAD)
      expect(peak.bytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
      expect(peak.bytes).toBeGreaterThan(MAX_BYTES / 2)
      expect(pauses).toEqual([])
    },
  )

  it('counts key tables', async () => {
    const { wal, peak } = await setUp({ maxBytes: MAX_BYTES })
    await Promise.all(range(1, 5000).map(n => wal.append('', { key: `${n}`.padStart(200) })))
    expect(wal.firstIndex).toBeGreaterThan(1)
    expect(peak.bytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
  })

  it('writes no key tables for compact() or a lookup in a log without keys', async () => {
    const { wal, fs } = await setUp(buffer, { segmentMaxBytes: 4096 })
    await fillUp(wal)
    await wal.compact()
    await wal.version('unused')
    await wal.close()
    expect(fs.listSync(wal.directory).filter(name => name.endsWith('.keys'))).toEqual([])
    expect(fs.usedBytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
  })

  it('counts the empty key tables that the first key adds to the older segments', async () => {
    const { wal, fs } = await setUp({ maxBytes: MAX_BYTES }, { segmentMaxBytes: 4096, clock: new ManualClock() })
    for (const _ of range(1, 400)) await wal.append(PAYLOAD)
    await wal.append(PAYLOAD, { key: 'first' })
    await wal.version('unused')
    const countFiles = (extension: string) => fs.listSync(wal.directory).filter(name => name.endsWith(extension)).length
    await until(() => countFiles('.keys') >= countFiles('.wal') - 1)
    // Neither a write nor the timer starts this pass.
    await until(() => fs.usedBytes <= MAX_BYTES + ALLOWANCE_BYTES)
  })

  it('deletes nothing for key tables that a corrupt segment keeps from being rebuilt', async () => {
    const { wal, fs } = await setUp({ maxBytes: MAX_BYTES })
    for (const _ of range(1, 250)) await wal.append(PAYLOAD, { key: 'a' })
    await wal.backup('/copy')
    const path = wal.segments()[0]!.path!.replace('/log', '/copy')
    fs.place(path, Buffer.from(fs.contents(path)).fill(0xff, 5000, 5100))

    const { wal: copy } = await setUp({ maxBytes: MAX_BYTES }, { directory: '/copy' }, fs)
    await copy.append(PAYLOAD)
    await turns(50)
    expect(copy.firstIndex).toBe(1)
  })

  it('makes room for a large segment only as it grows', async () => {
    const { wal } = await setUp({ maxBytes: MAX_BYTES }, { segmentMaxBytes: MAX_BYTES / 2 })
    await produce(wal, 300)
    await turns(50)
    expect(wal.firstIndex).toBe(1)
  })

  /** Closes a log whose uncompressed size is a hundred times its limit. */
  async function compressedLog() {
    const { wal, fs } = await setUp(undefined, { segmentMaxBytes: 4 << 20 })
    for (const _ of range(1, 200)) await wal.append('x'.repeat(MAX_BYTES / 2))
    await wal.rotate()
    await wal.compact({ compress: true })
    await wal.close()
    return fs
  }

  it('counts the index files of compressed segments with their real size', async () => {
    const { wal } = await setUp({ maxBytes: MAX_BYTES }, {}, await compressedLog())
    await wal.append(PAYLOAD)
    await turns(50)
    expect(wal.firstIndex).toBe(1)
  })

  it('pauses instead of deleting while the size of a segment cannot be read', async () => {
    const fs = await compressedLog()
    const stat = fs.stat.bind(fs)
    fs.stat = path => (path.endsWith('.wal') ? Promise.reject(new Error('EIO')) : stat(path))
    const clock = new ManualClock()
    const { wal } = await setUp({ maxBytes: MAX_BYTES, whenFull: 'drop-oldest' }, { clock }, fs)
    const appended = wal.append(PAYLOAD)
    await until(() => wal.status === 'paused' || wal.firstIndex > 1)
    await turns(50)

    fs.stat = stat
    clock.advance(5000)
    await appended
    expect(wal.firstIndex).toBe(1)
  })

  it('counts truncated entries that remain in segment files, also after a restart', async () => {
    let fs = new SimulatedFileSystem()
    for (const _ of range(1, 2)) {
      const { wal, peak } = await setUp({ maxBytes: MAX_BYTES }, {}, fs)
      for (const _ of range(1, 25)) {
        const { firstIndex } = await wal.appendBatch(range(1, 25).map(() => PAYLOAD))
        await wal.truncateAfter(firstIndex)
      }
      await wal.close()
      expect(peak.bytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
      fs = fs.kill()
    }
  })

  it('makes room for the queued entries during close()', async () => {
    const { wal, peak } = await setUp({ maxBytes: MAX_BYTES })
    for (const _ of range(1, 2000)) wal.submit(PAYLOAD)
    await wal.close()
    expect(wal.durableIndex).toBe(2000)
    expect(peak.bytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
  })

  it('accepts up to half of it at once, and rejects more without a pause', async () => {
    const { wal, peak, pauses } = await setUp({ maxBytes: MAX_BYTES })
    const entry = await walError(wal.append('x'.repeat(MAX_BYTES / 2)), 'WAL_ENTRY_TOO_LARGE')
    const batch = await walError(wal.appendBatch(range(1, 300).map(() => PAYLOAD)), 'WAL_BATCH_TOO_LARGE')
    for (const { message } of [entry, batch]) expect(message).toContain('retention.maxBytes')
    for (const n of range(1, 4)) expect(await wal.append('x'.repeat(MAX_BYTES / 2 - 200), { key: 'a' })).toBe(n)
    expect(peak.bytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
    expect(pauses).toEqual([])
  })

  it.each<[string, (wal: Wal<string>) => Promise<void>]>([
    ['truncateAfter()', wal => wal.truncateAfter(wal.lastIndex - 1)],
    ['reset()', wal => wal.reset(1)],
  ])('completes %s behind a write that needs room', async (_, truncate) => {
    const { wal, fs, pauses } = await setUp({ maxBytes: MAX_BYTES })
    await produce(wal, 600)
    const earlier = range(1, 2).map(() => wal.append('x'.repeat(MAX_BYTES / 2 - 200)))
    await Promise.all([truncate(wal), ...earlier])
    await wal.append('more')
    expect(pauses).toEqual([])
    expect(fs.usedBytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
  })

  it.each<[LogOptions, string]>([
    [{ retention: { maxBytes: (256 << 10) - 1 } }, "'retention.maxBytes'"],
    [{ retention: { maxBytes: 65_536 } }, '262144 or more, got 65536'],
    [{ retention: { maxBytes: MAX_BYTES }, segmentMaxBytes: MAX_BYTES }, 'segmentMaxBytes'],
    [{ retention: { deleteConsumed: true } }, 'holdForConsumers'],
    [{ retention: { deleteConsumed: true, holdForConsumers: [] } }, 'remove deleteConsumed too'],
    [{ retention: { holdForConsumers: ['not/a name'] } }, 'holdForConsumers'],
  ])('%j is rejected', async (options, name) => {
    expect((await walError(openLog(undefined, options), 'WAL_INVALID_OPTION')).message).toContain(name)
  })
})

it('expires the entries of a quiet log with maxAgeMs alone', async () => {
  const clock = new ManualClock()
  const { wal } = await setUp({ maxAgeMs: 80_000 }, { clock })
  await wal.append('only')
  for (const second of range(1, 100)) {
    clock.advance(1000)
    await turns(20)
    if (second <= 80) expect(wal.firstIndex).toBe(1)
  }
  await until(() => wal.firstIndex === 2)
})

describe("whenFull: 'pause'", () => {
  it.each<LogOptions>([{}, { sync: 'never' }, { segmentMaxBytes: MAX_BYTES / 2 }])(
    'makes a stream wait, and delivers every entry once the consumer runs, with %j',
    async options => {
      const { wal, peak } = await setUp(buffer, options)
      const producing = produce(wal, 2000)
      await until(() => wal.status === 'paused')
      await until(() => wal.durableIndex === wal.committedIndex)
      expect(await runUntil(wal.consumer('uplink'), 2000)).toEqual(range(1, 2000))
      await producing
      await until(() => wal.segments().length === 1)
      expect(peak.bytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
    },
  )

  it('rejects an append instead of leaving it pending, warns before that, and names the holder', async () => {
    const clock = new ManualClock()
    const { wal, lines } = await setUp({ maxBytes: MAX_BYTES }, { clock })
    await wal.consumer('uplink').checkpoint(0)
    wal.on('rotate', () => clock.block(10_000))
    const error = await fillUp(wal)
    expect([wal.firstIndex, wal.committedIndex]).toEqual([1, wal.lastIndex])
    expect(error.heldBy).toEqual(["consumer 'uplink'"])
    expect(error.message).toMatch(/retention\.maxBytes.*consumer 'uplink'/)
    expect(health(wal).reasons[0]).toContain("consumer 'uplink'")
    const warnings = lines.filter(({ level }) => level === 'warn')
    expect(warnings[0]).toMatchObject({ consumer: 'uplink', maxBytes: MAX_BYTES })
    expect(warnings[0]!['heldBytes']).toBeLessThan(0.7 * MAX_BYTES)
    expect(lines).toContainEqual(expect.objectContaining({ level: 'warn', heldBy: ["consumer 'uplink'"] }))
  })

  it.each([1, 10])('rejects batches of %i entries that exceed the margin, and stores none of those', async count => {
    const { wal, fs, peak } = await setUp(buffer)
    const batchBytes = 190_000
    let lastIndex = 0
    const append = async () => {
      const batch = range(1, count).map(() => 'x'.repeat(batchBytes / count))
      for (const _ of range(1, 10)) ({ lastIndex } = await wal.appendBatch(batch))
    }
    await walError(append(), 'WAL_NO_SPACE')
    expect(peak.bytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES + batchBytes)
    await wal.close()
    const again = (await setUp(buffer, {}, fs)).wal
    expect([again.firstIndex, again.lastIndex]).toEqual([1, lastIndex])
  })

  it.each([5000, 9000, 14_000, 20_000, 30_000])('rejects appends of %i bytes to a small log', async bytes => {
    const { wal } = await setUp({ ...buffer, maxBytes: 256 << 10 })
    await fillUp(wal, 'x'.repeat(bytes))
    expect([wal.firstIndex, wal.committedIndex]).toEqual([1, wal.lastIndex])
  })

  it.each<LogOptions>([{ sync: 'always' }, { sync: 'never' }, { sync: { intervalMs: 3_600_000 } }])(
    'lets a handler await waitForDurable() while paused, with %j',
    async options => {
      const { wal } = await setUp(buffer, options)
      const producing = produce(wal, 1000)
      await until(() => wal.status === 'paused')
      const consumer = wal.consumer('uplink')
      const running = consumer.run(entries => wal.waitForDurable(entries.lastIndex))
      await producing
      await consumer.waitForProcessed(1000)
      await consumer.close()
      await running
    },
  )

  it('resumes after deleteConsumer()', async () => {
    const { wal } = await setUp({ maxBytes: MAX_BYTES }, { clock: new ManualClock() })
    await wal.consumer('obsolete').checkpoint(0)
    await fillUp(wal)
    await wal.deleteConsumer('obsolete')
    await until(() => wal.status === 'open')
    await wal.append('more')
  })

  it('resumes if only a task that overtakes was queued during the last write', async () => {
    const { wal, fs } = await setUp({ maxBytes: MAX_BYTES }, { clock: new ManualClock() })
    const consumer = wal.consumer('uplink')
    await consumer.checkpoint(0)
    fs.onOperation = () => {
      if (wal.status === 'open' && wal.lastIndex > wal.committedIndex) void wal.truncateBefore(1, { keepHeld: false })
    }
    await fillUp(wal)
    await walError(wal.resume(), 'WAL_NO_SPACE')

    await consumer.checkpoint(wal.committedIndex)
    await until(() => wal.status === 'open')
    await wal.append('more')
  })

  it('stores pending checkpoints instead of pausing', async () => {
    const { wal, pauses } = await setUp(buffer, { sync: 'never' })
    const consumer = wal.consumer('uplink', { checkpointIntervalMs: 3_600_000 })
    const running = consumer.run(() => undefined)
    for (const _ of range(1, 60)) {
      const { lastIndex } = await wal.appendBatch(range(1, 20).map(() => PAYLOAD))
      await consumer.waitForProcessed(lastIndex)
    }
    await consumer.close()
    await running
    expect(pauses).toEqual([])
  })

  it('stays within the limit through a crash loop, and can be closed while paused', async () => {
    let fs = new SimulatedFileSystem()
    for (const run of range(1, 30)) {
      const wal = await openLog(fs, { retention: buffer, reserveBytes: 0 })
      wal.on('pause', () => undefined)
      void fillUp(wal).catch(() => undefined)
      await until(() => wal.status === 'paused')
      expect(wal.firstIndex).toBe(1)
      expect(fs.usedBytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
      if (run < 30) fs = fs.kill()
      await wal.close().catch(error => expect(run, String(error)).toBeLessThan(30))
    }
  })

  it.each([{ maxSegments: 1 }, { maxAgeMs: 1 }, { maxBytes: MAX_BYTES }])(
    'deletes no held entry on a full disk with %j',
    async limit => {
      const { wal, fs } = await setUp(limit, { segmentMaxBytes: 16 << 10 })
      await wal.consumer('uplink').checkpoint(0)
      fs.capacityBytes = 200 << 10
      void produce(wal, 400).catch(() => undefined)
      await until(() => wal.status === 'paused')
      await turns(50)
      expect([wal.status, wal.firstIndex]).toEqual(['paused', 1])
      expect(health(wal).reasons[0]).toContain("consumer 'uplink'")
    },
  )

  it('stores a first checkpoint and frees the only segment on a full disk', async () => {
    const options = { reserveBytes: 128 << 10, sync: 'never' } as const
    const { wal, fs } = await setUp({ deleteConsumed: true, holdForConsumers: ['uplink'] }, options)
    await produce(wal, 100)
    fs.capacityBytes = fs.usedBytes
    const pending = wal.append('x'.repeat(80_000))
    await until(() => wal.status === 'paused')
    await wal.consumer('uplink').checkpoint(100)
    expect(await pending).toBe(101)
    expect(wal.firstIndex).toBe(101)
  })
})

describe('a log that pauses with only its active segment', () => {
  const retention = { maxBytes: MAX_BYTES, holdForConsumers: ['segments'] }
  const options = { segmentMaxBytes: MAX_BYTES / 2 }
  const LARGE = 'x'.repeat(0.47 * MAX_BYTES)

  /** The rotation recipe: a consumer that advances only at sealed segments. Returns their last indexes. */
  function reportSealedSegments(wal: Wal<string>): number[] {
    const consumer = wal.consumer('segments')
    const reported: number[] = []
    const report = async () => {
      for (const { sealed, lastIndex } of await wal.segments()) {
        if (!sealed || lastIndex <= consumer.checkpointIndex) continue
        reported.push(lastIndex)
        await consumer.checkpoint(lastIndex)
      }
    }
    let reporting = report()
    wal.on('rotate', () => (reporting = reporting.then(report)))
    return reported
  }

  it.each<LogOptions>([{}, { compression: 'gzip' }])(
    'seals it for a holder that waits for sealed segments, with %j',
    async more => {
      const { wal } = await setUp(retention, { ...options, ...more })
      const reported = reportSealedSegments(wal)
      await Promise.all(range(1, 6).map(() => wal.append(LARGE)))
      expect(reported.slice(0, 4)).toEqual(range(1, 4))
    },
  )

  it('seals it only once, however often the write is retried or the log is reopened', async () => {
    const fs = new SimulatedFileSystem()
    for (const count of [3, 2, 2]) {
      const { wal } = await setUp(retention, options, fs)
      const appends = Promise.allSettled(range(1, count).map(() => wal.append(LARGE)))
      await until(() => wal.status === 'paused' && wal.stats().segments === 2)
      for (const _ of range(1, 3)) await walError(wal.resume(), 'WAL_NO_SPACE')
      expect((await wal.segments()).map(({ lastIndex }) => lastIndex)).toEqual([1, 1])
      await wal.close().catch(() => undefined)
      await appends
    }

    const { wal } = await setUp(retention, options, fs)
    const reported = reportSealedSegments(wal)
    await Promise.all(range(1, 3).map(() => wal.append(LARGE)))
    expect(reported.slice(0, 2)).toEqual([1, 2])
  })

  it('seals it on a disk that is full too', async () => {
    const { wal, fs } = await setUp(retention, { ...options, reserveBytes: 64 << 10 })
    const reported = reportSealedSegments(wal)
    await wal.append(LARGE)
    wal.once('pause', () => (fs.capacityBytes = fs.usedBytes))
    const appends = Promise.all(range(1, 3).map(() => wal.append(LARGE)))
    await until(() => wal.firstIndex > 1)
    expect(reported[0]).toBe(1)

    fs.capacityBytes = Infinity
    await wal.resume().catch(() => undefined)
    await appends
  })
})

describe("whenFull: 'drop-oldest'", () => {
  const dropping = { ...buffer, whenFull: 'drop-oldest' } as const

  it.each([
    ['maxBytes', Infinity],
    ['a full disk', MAX_BYTES / 2],
  ])('logs and counts every loss at %s, and never pauses', async (_, capacityBytes) => {
    const { wal, fs, lines, peak, pauses } = await setUp(dropping, { reserveBytes: 16 << 10 })
    const dropped: number[] = []
    wal.on('drop', ({ firstIndex, lastIndex }) => dropped.push(...range(firstIndex, lastIndex)))
    fs.capacityBytes = capacityBytes
    await wal.consumer('uplink').checkpoint(await wal.append('delivered'))
    await produce(wal, 2000)
    await until(() => dropped.at(-1) === wal.firstIndex - 1)
    expect(dropped).toEqual(range(2, wal.firstIndex - 1))
    expect(wal.stats().droppedEntries).toBe(dropped.length)
    expect(lines).toContainEqual(expect.objectContaining({ level: 'warn', firstIndex: 2, consumers: ['uplink'] }))
    expect(wal.lastIndex - wal.firstIndex).toBeGreaterThan(60)
    expect(peak.bytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
    expect(pauses).toEqual([])
  })

  it('reports the loss to a listed consumer that has never run, also after a restart', async () => {
    const { wal, fs } = await setUp(dropping)
    await produce(wal, 1000)
    await wal.close()
    const again = (await setUp(dropping, {}, fs)).wal
    const error = await walError(again.consumer('uplink').chunks().next(), 'WAL_TRUNCATED')
    expect(error).toMatchObject({ lost: 'before', firstIndex: 1, lastIndex: again.firstIndex - 1 })
  })

  it.each<[string, (wal: Wal<string>) => Promise<unknown>]>([
    ['an entry', wal => wal.append('x'.repeat(0.45 * MAX_BYTES), { key: 'a' })],
    ['a batch', wal => wal.appendBatch(Array(200).fill(PAYLOAD), { key: 'a' })],
    ['a batch of new keys', wal => wal.appendEntries(range(1, 200).map(n => ({ data: PAYLOAD, key: `${n}` })))],
  ])('drops nothing for %s that fits with its key table', async (_, write) => {
    const { wal, peak } = await setUp(dropping)
    for (const _ of range(1, 85)) await wal.append(PAYLOAD, { key: 'a' })
    await write(wal)
    await wal.append(PAYLOAD, { key: 'a' })
    expect(wal.firstIndex).toBe(1)
    expect(peak.bytes).toBeLessThanOrEqual(MAX_BYTES + ALLOWANCE_BYTES)
  })

  it.each<[string, LogOptions, (n: number) => string]>([
    ['a few keys', {}, n => `${n % 8}`],
    ['long keys', {}, n => `${n}`.padStart(250)],
    ['small segments', { rotation: { maxEntries: 4 } }, () => 'a'],
  ])('loses nothing to lingerMs in the smallest log, with %s', async (_, options, keyOf) => {
    const { wal } = await setUp({ ...dropping, maxBytes: 256 << 10 }, { ...options, clock: new ManualClock() })
    const consumer = wal.consumer('uplink')
    const running = consumer.run(() => undefined, { lingerMs: 60_000 })
    for (const n of range(1, 600)) {
      await wal.append('x'.repeat(300), { key: keyOf(n) })
      await turns(3)
    }
    await consumer.close()
    await running
    expect([wal.firstIndex > 1, wal.stats().droppedEntries]).toEqual([true, 0])
  })

  it('honors holds over maxSegments', async () => {
    const { wal } = await setUp({ maxSegments: 1, whenFull: 'drop-oldest' }, { segmentMaxBytes: 16 << 10 })
    await wal.consumer('uplink').checkpoint(0)
    await produce(wal, 200)
    await turns(50)
    expect([wal.firstIndex, wal.stats().droppedEntries]).toEqual([1, 0])
  })
})

describe('deleteConsumed', () => {
  const options = { rotation: { maxEntries: 10 } }

  it('deletes the segments that every consumer, listed or not, has stored a checkpoint for', async () => {
    const retention = { deleteConsumed: true, holdForConsumers: ['a', 'b'] }
    const { wal } = await setUp(retention, { ...options, clock: new ManualClock() })
    await produce(wal, 45)
    await wal.consumer('unlisted').checkpoint(15)
    await wal.consumer('a').checkpoint(45)
    // The clock stands still, so this position is not stored automatically.
    const b = wal.consumer('b', { from: { position: await wal.entryId(25) } })
    await wal.rotate()
    await turns(50)
    expect(wal.firstIndex).toBe(1)
    await b.checkpoint()
    await until(() => wal.firstIndex > 1)
    await turns(50)
    expect(wal.firstIndex).toBe(11)
    await wal.consumer('unlisted').checkpoint(45)
    await until(() => wal.firstIndex === 21)
  })

  it('keeps nothing of a sync() that is aborted while the log is paused, and completes the others', async () => {
    const { wal } = await setUp(buffer)
    const producing = produce(wal, 1000)
    await until(() => wal.status === 'paused')
    const before = wal.sync()
    const aborted = await abortWait(signal => wal.sync({ signal }))
    const others = Promise.all([before, wal.sync({ signal: new AbortController().signal })])
    expect(await countRetained([aborted])).toBe(0)

    await Promise.all([runUntil(wal.consumer('uplink'), 1000), producing, others])
  })

  it('rejects a listed consumer with its own directory', async () => {
    const { wal } = await setUp(buffer)
    expect(() => wal.consumer('uplink', { directory: '/checkpoints' })).toThrow(/'directory'.*holdForConsumers/)
    expect(wal.consumers()).toEqual([])
  })

  it('keeps everything for a listed name after deleteConsumer(), and says that it has no checkpoint', async () => {
    const { wal } = await setUp(buffer)
    await wal.consumer('uplink').checkpoint(0)
    const { message } = await fillUp(wal)
    expect(message).toContain("held by consumer 'uplink'")
    await wal.deleteConsumer('uplink')
    await turns(50)
    expect(wal.firstIndex).toBe(1)
    expect((await fillUp(wal)).message).toContain(
      "'uplink' has no checkpoint. If it is a view of scanLog(), call subscribe() on it.",
    )
  })
})
