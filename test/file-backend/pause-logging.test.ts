import { once } from 'node:events'
import { pipeline } from 'node:stream/promises'
import { firstValueFrom } from 'rxjs'
import { expect, it, vi } from 'vitest'
import { DiskSwitch } from '../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { health, type Wal, type WalOptions } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { turns, until, walError } from '../helpers/waiting.js'

const PAYLOAD = 'x'.repeat(1000)
const track = closeAfterEach()

/** Opens a log whose consumer has just advanced. A segment has about 60 entries, so a small step frees none. */
async function setUp(whenFull: NonNullable<WalOptions['retention']>['whenFull'] = 'pause') {
  const [fs, clock, { logger, lines }] = [new SimulatedFileSystem(), new ManualClock(), fakeLogger()]
  const disk = new DiskSwitch(fs)
  const retention = { maxBytes: 256 << 10, whenFull }
  const wal = track(await openLog(fs, { retention, segmentMaxBytes: 64 << 10, logger, clock, reserveBytes: 0 }))
  const consumer = wal.consumer('sink')
  await consumer.checkpoint(0)
  const append = async (count: number) => {
    for (let n = 0; n < count; n++) await wal.append(PAYLOAD)
  }
  await append(80)
  await consumer.checkpoint(1)

  /** Lets the time pass, and then the log retry. */
  async function wait(ms: number): Promise<void> {
    await turns(20)
    clock.block(ms)
    await wal.resume().catch(() => undefined)
  }
  const reported = () =>
    lines.filter(({ level }) => level === 'warn' || level === 'error').map(line => `${line.level}: ${line.message}`)
  return { wal, disk, clock, consumer, lines, append, wait, reported }
}

it('logs a pause at maxBytes at the debug level for as long as the holder advances', async () => {
  const { wal, consumer, lines, append, wait, reported } = await setUp()
  let pauses = 0
  wal.on('pause', () => pauses++)
  await walError(append(1000), 'WAL_NO_SPACE')
  for (let index = 2; index < 12; index++) {
    await consumer.checkpoint(index)
    await wait(9000)
  }
  expect([wal.status, health(wal).ok, pauses >= 10]).toEqual(['paused', false, true])

  await consumer.checkpoint(wal.committedIndex)
  await until(() => wal.status === 'open')
  expect(reported()).toEqual([])
  for (const message of ['retention.maxBytes reached, writes paused', 'below retention.maxBytes, writes resumed'])
    expect(lines).toContainEqual(expect.objectContaining({ level: 'debug', message }))
})

it('passes health() while a stream waits for a holder that advances, and fails it once the holder stalls', async () => {
  const { wal, consumer, wait } = await setUp()
  const importing = pipeline(Array(1000).fill(PAYLOAD), wal.writable())
  await until(() => wal.status === 'paused')
  for (let index = 2; index < 5; index++) {
    await consumer.checkpoint(index)
    await wait(9000)
    expect(health(wal)).toEqual({ ok: true, status: 'paused', reasons: [] })
  }

  await wait(2000)
  expect(health(wal).reasons).toEqual([expect.stringContaining('retention.maxBytes')])
  await wal.deleteConsumer('sink')
  await importing
})

it.each<[string, (wal: Wal<string>) => unknown]>([
  ['append()', wal => wal.append(PAYLOAD)],
  ['appendBatch()', wal => wal.appendBatch([PAYLOAD])],
  ['atomicWritable()', wal => pipeline([PAYLOAD], wal.atomicWritable({ input: 'lines', idempotencyKey: 'one' }))],
])('fails health() when a pause refuses %s, although the holder advances', async (_, write) => {
  const { wal, append } = await setUp()
  while (wal.status === 'open') await append(1)
  expect(health(wal).ok).toBe(true)
  await expect(async () => write(wal)).rejects.toMatchObject({ code: 'WAL_NO_SPACE' })
  expect(health(wal).ok).toBe(false)
})

it('fails health() on a full disk although the holder advances, and does not ask for resume()', async () => {
  const { wal, disk } = await setUp()
  disk.set('full')
  wal.append(PAYLOAD.repeat(50)).catch(() => undefined)
  const [{ error }] = await once(wal, 'pause')
  expect(health(wal).ok).toBe(false)
  expect(error.message).not.toContain('resume()')
})

it('reports a holder that stalls in the middle of a pause', async () => {
  const { wal, consumer, append, wait, reported } = await setUp()
  await walError(append(1000), 'WAL_NO_SPACE')
  await wait(9000)
  expect(reported()).toEqual([])
  await wait(1000)
  expect(reported()).toEqual(['warn: retention.maxBytes reached, writes paused'])
  await wait(30_000)
  await consumer.checkpoint(wal.committedIndex)
  await until(() => wal.status === 'open')
  expect(reported().slice(1)).toEqual([
    'error: retention.maxBytes reached, writes paused',
    'warn: a lagging consumer holds half of the available space or more',
    'warn: below retention.maxBytes, writes resumed',
  ])
})

it('reports a full disk at once, although the holder advances', async () => {
  const { wal, disk, append, reported } = await setUp()
  await append(60)
  disk.set('full')
  wal.append(PAYLOAD).catch(() => undefined)
  await until(() => wal.status === 'paused')
  expect(reported()).toContain('warn: no space left, writes paused')
  disk.set('ok')
})

it.each([
  { holder: 'a running consumer', isListed: true, isRunning: true },
  { holder: 'an idle consumer', isListed: false, isRunning: false },
  { holder: 'what may be the hold of a view', isListed: true, isRunning: false },
])('names $holder, and suggests no deletion', async ({ isListed, isRunning }) => {
  const retention = { maxBytes: 256 << 10, holdForConsumers: isListed ? ['sink'] : true }
  const wal = track(await openLog(new SimulatedFileSystem(), { retention, logger: fakeLogger().logger }))
  const consumer = wal.consumer('sink')
  await consumer.checkpoint(0)
  if (isRunning) void consumer.run((_, { signal }) => once(signal, 'abort').then(() => undefined))
  while (wal.status === 'open') await wal.append(PAYLOAD).catch(() => undefined)

  const error = await walError(wal.append(PAYLOAD), 'WAL_NO_SPACE')
  for (const text of [error.message, health(wal).reasons[0]!]) {
    expect(text).toMatch(/retention\.maxBytes \(262144\).*held by consumer 'sink'/)
    expect(text).toContain('runbook.md#the-log-has-reached-maxbytes')
    expect(text).not.toMatch(/deleteConsumer|deleteView/)
  }
})

it('warns of a holder that advances if the log will drop its entries', async () => {
  const { append, reported } = await setUp('drop-oldest')
  await append(150)
  expect(reported()).toContain('warn: a lagging consumer holds half of the available space or more')
})

it.each([0, 60_000])(
  'gives a running consumer time for its first advance after %i ms without entries',
  async idleMs => {
    const [clock, { logger, lines }] = [new ManualClock(), fakeLogger()]
    const retention = { maxBytes: 256 << 10, maxSegments: 2, holdForConsumers: ['sink'] }
    const wal = track(await openLog(new SimulatedFileSystem(), { retention, logger, clock, reserveBytes: 0 }))
    void wal.consumer('sink').run((_, { signal }) => once(signal, 'abort').then(() => undefined))
    const warnings = () => lines.filter(({ level }) => level === 'warn').map(({ message }) => message)
    clock.block(idleMs)

    while (wal.status === 'open') await wal.append(PAYLOAD).catch(() => undefined)
    expect([wal.status, warnings()]).toEqual(['paused', []])

    await turns(20)
    clock.block(10_000)
    await wal.resume().catch(() => undefined)
    expect(warnings()).toContain('retention.maxBytes reached, writes paused')
  },
)

it.each([
  ['a retired consumer at once', false, ['warn']],
  ['a running consumer once it has stalled', true, ['info', 'warn']],
])('warns of expired entries that are held by %s', async (_, isRunning, expected) => {
  const { wal, clock, levels } = await reopenWithBacklog({ maxSegments: 2 })
  if (isRunning) void wal.consumer('sink').run((_, { signal }) => once(signal, 'abort').then(() => undefined))
  await clock.advance(10)
  await until(() => levels().length > 0)
  expect(levels()).toEqual(expected.slice(0, 1))
  for (let pass = 0; pass < 5; pass++) {
    await clock.advance(5000)
    await turns(20)
  }
  await wal.close()
  expect(levels()).toEqual(expected)
})

/** Opens a log in which the consumer 'sink' needs three sealed segments that are a minute old. */
async function reopenWithBacklog(retention: WalOptions['retention']) {
  const [fs, clock, { logger, lines }] = [new SimulatedFileSystem(), new ManualClock(), fakeLogger()]
  const earlier = await openLog(fs, { clock })
  await earlier.consumer('sink').checkpoint(0)
  for (let n = 0; n < 3; n++) await Promise.all([earlier.append('a'), earlier.rotate()])
  await earlier.close()
  await clock.advance(60_000)

  const wal = track(await openLog(fs, { retention, logger, clock }))
  const levels = () => lines.filter(({ message }) => message?.includes('delayed')).map(({ level }) => level)
  return { wal, clock, levels }
}

it("repeats 'held' at each retry of a full log, for a listener that comes late, but does not repeat the warning", async () => {
  const { wal, clock, append, reported } = await setUp()
  async function passTime(): Promise<void> {
    for (let second = 0; second < 30; second++) {
      await turns(20)
      clock.advance(1000)
    }
  }
  await walError(append(1000), 'WAL_NO_SPACE')
  await passTime()
  const lagging = () => reported().filter(line => line.includes('lagging consumer'))
  const warnings = lagging()

  const onHeld = vi.fn()
  wal.on('held', onHeld)
  await passTime()
  expect(onHeld.mock.calls.length).toBeGreaterThan(2)
  expect(onHeld).toHaveBeenLastCalledWith(expect.objectContaining({ consumer: 'sink' }))
  expect(lagging()).toEqual(warnings)
})

it('logs a running view that waits for its next save only at the debug level', async () => {
  const [clock, { logger, lines }] = [new ManualClock(), fakeLogger()]
  const retention = { maxSegments: 2, holdForConsumers: ['count'] }
  const wal = track(await openLog(new SimulatedFileSystem(), { retention, logger, clock }))
  const view = scanLog(wal, 'count', { initial: () => 0, evolve: count => count + 1, saveIntervalMs: 3_600_000 })
  view.subscribe()
  await firstValueFrom(view)
  for (let segment = 0; segment < 5; segment++) {
    await wal.append(PAYLOAD)
    await wal.rotate()
    await turns(20)
    clock.block(20_000)
  }

  const reports = lines.filter(({ consumer }) => consumer === 'walrus.view.count')
  expect(new Set(reports.map(({ level, message }) => `${level}: ${message}`))).toEqual(
    new Set(['debug: retention is delayed until a view saves']),
  )
})
