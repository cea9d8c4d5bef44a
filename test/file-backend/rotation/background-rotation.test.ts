import { EventEmitter, on, once } from 'node:events'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { distinctUntilChanged, fromEvent, Subject, takeUntil, throwError } from 'rxjs'
import { describe, expect, it } from 'vitest'
import { DiskSwitch } from '../../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { Wal, WalOptions } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { turns, until } from '../../helpers/waiting.js'

const track = closeAfterEach()

/** At its limit, the log has written all that it accepted. On a full disk, an entry is waiting. */
async function pausedLog(reason: string) {
  const [fs, clock, trigger] = [new SimulatedFileSystem(), new ManualClock(), new Subject<void>()]
  const disk = new DiskSwitch(fs)
  const retention = { maxBytes: 256 << 10, holdForConsumers: ['sink'] }
  const rotation = { trigger, maxAgeMs: 900 }
  const options = { retention, rotation, clock, segmentMaxBytes: 64 << 10, reserveBytes: 0 }
  const wal = track(await openLog(fs, { ...options, logger: fakeLogger().logger }))
  if (reason === 'a full disk') {
    await wal.append('a')
    disk.set('full')
    void wal.append('b')
    await until(() => wal.status === 'paused')
  }
  while (wal.status === 'open') await wal.append('x'.repeat(5000))

  const sealedAt: number[] = []
  wal.on('rotate', ({ sealed }) => sealedAt.push(sealed.lastIndex))
  async function endPause() {
    disk.set('ok')
    await wal.consumer('sink').checkpoint(wal.committedIndex)
    await wal.resume().catch(() => undefined)
    await until(() => wal.status === 'open')
  }
  return { wal, clock, trigger, sealedAt, endPause }
}

describe.each(['maxBytes', 'a full disk'])('during a pause for %s', reason => {
  it.each(['a trigger', 'an age limit'])('%s rotates when the pause ends, without another append', async cause => {
    const { wal, clock, trigger, sealedAt, endPause } = await pausedLog(reason)
    if (cause === 'a trigger') trigger.next()
    else await clock.advance(900)
    await turns(20)
    await endPause()
    await wal.sync()
    await turns(2)
    expect(sealedAt).toEqual([wal.lastIndex])
  })

  it('triggers rotate once, before an entry that is appended as soon as the pause ends', async () => {
    const { wal, trigger, sealedAt, endPause } = await pausedLog(reason)
    const { lastIndex } = wal
    trigger.next()
    trigger.next()
    const appended = new Promise(resolve => wal.once('resume', () => resolve(wal.append('next'))))
    await endPause()
    await appended
    await wal.sync()
    await turns(2)
    expect(sealedAt).toEqual([lastIndex])
  })
})

it('rotates in close() if a trigger has fired during a pause for maxBytes', async () => {
  const { wal, trigger, sealedAt } = await pausedLog('maxBytes')
  trigger.next()
  await wal.close()
  await turns(2)
  expect(sealedAt).toEqual([wal.lastIndex])
})

it('does not make sync() or close() wait for the end of the pause', async () => {
  const { wal, trigger } = await pausedLog('maxBytes')
  trigger.next()
  await wal.sync()
  expect(wal.status).toBe('paused')
  await wal.close()
})

describe.each([
  ['an Observable', (error: unknown) => throwError(() => error)],
  ['an iterable', (error: unknown) => ({ [Symbol.asyncIterator]: () => ({ next: () => Promise.reject(error) }) })],
])('%s as a trigger', (_, failWith) => {
  it.each([
    ['is logged if it throws', new Error('malformed event'), 1],
    ['ends quietly if it is aborted', AbortSignal.abort().reason, 0],
  ])('%s', async (_, error, count) => {
    const { logger, lines } = fakeLogger()
    const wal = track(await openLog(new SimulatedFileSystem(), { rotation: { trigger: failWith(error) }, logger }))
    await wal.append('a')
    expect(lines.filter(({ level }) => level === 'error')).toMatchObject(Array(count).fill({ error }))
  })
})

describe('a trigger that several opens use', () => {
  const shop = new EventEmitter()
  const newIterator = () => on(shop, 'closed')
  const around = (iterator: AsyncIterator<unknown>) => ({ [Symbol.asyncIterator]: () => iterator })
  const broadcast = { next: () => once(shop, 'closed').then(value => ({ value })) }

  function logsWith(trigger: NonNullable<WalOptions['rotation']>['trigger']) {
    const { logger, lines } = fakeLogger()
    return {
      open: async () => track(await openLog(new SimulatedFileSystem(), { rotation: { trigger }, logger })),
      reports: () => lines.filter(({ level }) => level === 'warn' || level === 'error').map(({ message }) => message),
    }
  }

  it.each([
    ['an Observable', fromEvent(shop, 'closed')],
    ['an iterable with new iterators', { [Symbol.asyncIterator]: newIterator }],
    ['an iterator that serves every reader', around(broadcast)],
  ])('still rotates if it is %s', async (_, trigger) => {
    const { open, reports } = logsWith(trigger)
    await (await open()).close()
    const wal = await open()
    await wal.append('sale')

    shop.emit('closed')
    await until(() => wal.segments().length === 2)
    expect(reports()).toEqual([])
  })
})

const error = new Error('not running')
const fail = () => {
  throw error
}
const silentUntil = (end: () => Promise<never>) => ({
  [Symbol.asyncIterator]: () => ({ next: () => new Promise<never>(() => {}), return: end }),
})

it.each([
  ['an unsubscribe() that throws', { subscribe: () => ({ unsubscribe: fail }) }],
  ['an unsubscribe() that rejects', { subscribe: () => ({ unsubscribe: async () => fail() }) }],
  ['a return() that throws', silentUntil(fail)],
  ['a return() that rejects', silentUntil(async () => fail())],
])('closes although the trigger has %s', async (_, trigger) => {
  const [fs, { logger, lines }] = [new SimulatedFileSystem(), fakeLogger()]
  const wal = await openLog(fs, { rotation: { trigger }, logger })
  await wal.close()
  expect(lines.filter(({ level }) => level === 'error')).toMatchObject([{ error }])
  track(await openLog(fs))
})

it.each(['a trigger', 'rotate()'])('does not let %s just before a pause hold up sync()', async cause => {
  const [clock, trigger, { logger }] = [new ManualClock(), new Subject<void>(), fakeLogger()]
  const retention = { maxBytes: 256 << 10, holdForConsumers: ['sink'] }
  const wal = track(await openLog(new SimulatedFileSystem(), { retention, rotation: { trigger }, clock, logger }))
  // The clock stands still, so no retry can end the wait.
  while (wal.status === 'open') {
    await Promise.all([
      wal.append('x'.repeat(20_000)),
      cause === 'rotate()' ? wal.rotate() : trigger.next(),
      wal.sync(),
    ])
    expect(wal.segments().at(-2)?.lastIndex).toBe(wal.lastIndex)
  }
  await wal.sync()
  expect(wal.status).toBe('paused')
})

describe("a trigger from the 'data' events of the piped stream", () => {
  async function segmentEnds(options: WalOptions, afterOpen?: (fs: SimulatedFileSystem, wal: Wal<string>) => void) {
    const fs = new SimulatedFileSystem()
    const source = Readable.from(['a', 'b', 'c'].flatMap(day => Array(24).fill(day.repeat(100)))).pause()
    const trigger = fromEvent(source, 'data').pipe(distinctUntilChanged())
    const wal = track(await openLog(fs, { ...options, rotation: { trigger } }))
    afterOpen?.(fs, wal)
    await pipeline(source, wal.writable())
    return wal.segments().map(({ lastIndex }) => lastIndex)
  }

  it('rotates just before that chunk, also under backpressure', async () => {
    expect(await segmentEnds({ highWaterMark: 1024 })).toEqual([24, 48, 72])
  })

  it('keeps its place if the first attempt finds no space', async () => {
    const failOnce = (fs: SimulatedFileSystem) =>
      fs.failNth(1, { error: 'ENOSPC', filter: ({ kind }) => kind === 'link' })
    expect(await segmentEnds({}, failOnce)).toEqual([24, 48, 72])
  })

  it.each([4, 8, 12, 16])('keeps its place through a pause on a disk that has %i KiB free', async freeKiB => {
    let hasPaused = false
    const ends = await segmentEnds({ segmentMaxBytes: 16_384, logger: fakeLogger().logger }, (fs, wal) => {
      fs.capacityBytes = fs.usedBytes + freeKiB * 1024
      wal.once('pause', () => {
        hasPaused = true
        fs.capacityBytes = Infinity
        void wal.resume()
      })
    })
    expect({ hasPaused, ends }).toEqual({ hasPaused: true, ends: [24, 48, 72] })
  })
})

describe.each(['ENOSPC', 'EMFILE'] as const)('while %s prevents a new segment', error => {
  async function logPastDueRotation() {
    const [fs, trigger] = [new SimulatedFileSystem(), new Subject<void>()]
    const { logger, lines } = fakeLogger()
    const wal = track(await openLog(fs, { logger, rotation: { trigger } }))
    await wal.append('a')
    fs.failNth(1, { error, sticky: true, filter: ({ kind, path }) => kind === 'create' && path.endsWith('next.tmp') })
    trigger.next()
    await wal.append('b')
    await wal.append('c')
    fs.clearFaults()
    return { fs, wal, lines }
  }

  it('writes to the old segment, warns once, and rotates once when it can', async () => {
    const { wal, lines } = await logPastDueRotation()
    await wal.append('d')
    await wal.append('e')
    expect(wal.segments().map(({ lastIndex }) => lastIndex)).toEqual([3, 5])
    expect(lines.filter(({ level }) => level === 'warn')).toMatchObject([
      { message: 'rotation delayed, writes continue in the old segment', error: { code: error } },
    ])
  })

  it('keeps its entries through a truncation and power loss, without a spare rotation', async () => {
    const { fs, wal } = await logPastDueRotation()
    await wal.truncateAfter(2)
    await wal.append('d')
    await wal.append('e')
    expect(wal.segments().map(({ lastIndex }) => lastIndex)).toEqual([2, 4])

    const recovered = track(await openLog(fs.crashImage({ seed: 1 }), { logger: fakeLogger().logger }))
    expect((await recovered.replay().toArray()).map(({ data }) => data)).toEqual(['a', 'b', 'd', 'e'])
  })
})

it('does not warn if the Observable of a reopened log completes before it has fired', async () => {
  const [fs, midnight, shutdown] = [new SimulatedFileSystem(), new Subject<void>(), new Subject<void>()]
  const { logger, lines } = fakeLogger()
  const options = { logger, rotation: { trigger: midnight.pipe(takeUntil(shutdown)) } }
  await (await openLog(fs, options)).close()

  const wal = await openLog(fs, options)
  shutdown.next()
  await wal.close()
  expect(lines.filter(({ level }) => level === 'warn' || level === 'error')).toEqual([])
})
