/* The clock stands still unless a test moves it, so a caller who waits for a lingering commit would hang. */
import { once } from 'node:events'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { firstValueFrom, lastValueFrom, of } from 'rxjs'
import { describe, expect, it } from 'vitest'
import { sizes } from '../../../src/common/tuning.js'
import type { Wal } from '../../../src/common/types/log.js'
import type { WalWritable } from '../../../src/common/types/write-streams.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { appendTo, observe, scanLog } from '../../../src/rxjs.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, type LogOptions, openLog } from '../../helpers/open-log.js'
import { turns, until } from '../../helpers/waiting.js'

const track = closeAfterEach()
/** Many more event loop iterations than a commit on the simulated disk needs. */
const QUIET_TURNS = 30
const KEY = 'sensor-1'

interface Live {
  wal: Wal<string>
  sink: WalWritable
  clock: ManualClock
}

/** Returns a stream whose first record has just been committed, so that the next one lingers. */
async function liveStream(
  options: LogOptions & { encoding?: undefined } = {},
  fs = new SimulatedFileSystem(),
): Promise<Live> {
  const clock = new ManualClock()
  const wal = track(await openLog(fs, { clock, ...options }))
  const sink = wal.writable({ key: KEY }).on('error', () => undefined)
  sink.write('first')
  await until(() => wal.committedIndex === 1)
  return { wal, sink, clock }
}

async function writeLingering({ wal, sink }: Live, count = 1): Promise<void> {
  const { committedIndex } = wal
  for (let i = 0; i < count; i++) sink.write('lingers')
  await turns(QUIET_TURNS)
  expect([wal.committedIndex, wal.lastIndex]).toEqual([committedIndex, committedIndex + count])
}

const countOf = (wal: Wal<string>) => scanLog(wal, 'count', { initial: () => 0, evolve: (count: number) => count + 1 })

describe('a commit that nobody waits for', () => {
  it('starts 50 ms after the previous one, with every record of that time', async () => {
    const live = await liveStream()
    const { wal, clock } = live
    clock.advance(4)
    await writeLingering(live)
    clock.advance(45)
    live.sink.write('third')
    await turns(QUIET_TURNS)
    expect(wal.committedIndex).toBe(1)

    const committed = once(wal, 'commit')
    clock.advance(1)
    expect(await committed).toMatchObject([{ firstIndex: 2, lastIndex: 3 }])
  })

  it('starts at once after a quiet period', async () => {
    const { wal, sink, clock } = await liveStream()
    clock.advance(50)
    sink.write('second')
    expect(await once(wal, 'commit')).toMatchObject([{ lastIndex: 2 }])
  })

  it('keeps the process alive until it has started', async () => {
    const live = await liveStream()
    const { clock } = live
    const options: unknown[] = []
    const setTimer = clock.setTimer.bind(clock)
    clock.setTimer = (callback, delayMs, ...rest: unknown[]) => {
      if (delayMs === sizes.lingerMs) options.push(...rest)
      return setTimer(callback, delayMs)
    }
    await writeLingering(live)
    expect(options).toEqual([{ keepAlive: true }])
  })

  it.each(['never', { intervalMs: 1000 }] as const)('does not linger with sync: %j', async sync => {
    const { wal, sink } = await liveStream({ sync })
    sink.write('second')
    expect(await once(wal, 'commit')).toMatchObject([{ lastIndex: 2 }])
  })

  it('lingers beside a view that has a subscriber', async () => {
    const live = await liveStream()
    const counts: number[] = []
    const running = countOf(live.wal).subscribe(count => counts.push(count))
    await until(() => counts.at(-1) === 1)
    await writeLingering(live)
    live.clock.advance(50)
    await until(() => counts.at(-1) === 2)
    await writeLingering(live)
    running.unsubscribe()
  })
})

/** Each is called while entry 2 lingers. */
const callers: Record<string, (live: Live) => unknown> = {
  'append()': ({ wal }) => wal.append('a'),
  'appendBatch()': ({ wal }) => wal.appendBatch(['a']),
  'submit()': ({ wal }) => wal.submit('a'),
  'an empty batch of a producer': ({ wal }) => wal.appendBatch([], { producer: { id: 'p', sequence: 1 } }),
  'a conflict with the entry': ({ wal }) =>
    expect(wal.append('a', { key: KEY, expectedVersion: 1 })).rejects.toThrow(/version/),
  "a write's callback": ({ sink }) => new Promise(resolve => sink.write('a', resolve)),
  'waitForCommit()': ({ wal }) => wal.waitForCommit(2),
  'waitForCommit() for a later entry': ({ wal, sink }) => Promise.all([wal.waitForCommit(3), sink.write('a')]),
  'waitForDurable()': ({ wal }) => wal.waitForDurable(2),
  'sync()': ({ wal }) => wal.sync(),
  'rotate()': ({ wal }) => wal.rotate(),
  'backup()': ({ wal }) => wal.backup('/backup'),
  'truncateAfter()': ({ wal }) => wal.truncateAfter(2),
  'close()': ({ wal }) => wal.close(),
  'settled() of the stream': ({ sink }) => sink.settled(),
  'the end of the stream': ({ sink }) => once(sink.end(), 'finish'),
  'destroy() of the stream': ({ sink }) => sink.destroy(),
  'a failure of the stream': ({ sink }) => once(sink.destroy(new Error('source')), 'error'),
  'another pipeline': ({ wal }) => pipeline(Readable.from(['a']), wal.writable()),
  'transform()': ({ wal }) => {
    const stream = wal.transform()
    stream.write('a')
    return once(stream, 'data').then(() => stream.destroy())
  },
  'appendTo()': ({ wal }) => lastValueFrom(of('a').pipe(appendTo(wal))),
  'a query of a view': ({ wal }) => firstValueFrom(countOf(wal)),
  'update() of a view': ({ wal }) => countOf(wal).update(() => []),
}

it.each(Object.entries(callers))('%s ends the delay', async (_, call) => {
  const live = await liveStream()
  await writeLingering(live)
  await call(live)
  await turns(QUIET_TURNS)
  expect(live.wal.committedIndex).toBeGreaterThanOrEqual(2)
})

it.each(['before', 'after'])('ends the delay if waitForProcessed() of a view starts %s the write', async when => {
  const live = await liveStream()
  const { wal, sink } = live
  const counts: number[] = []
  const running = countOf(wal).subscribe(count => counts.push(count))
  await until(() => counts.at(-1) === 1)
  await writeLingering(live)

  if (when === 'after') sink.write('third')
  const processed = wal.waitForProcessed('count', 3)
  await turns(QUIET_TURNS)
  if (when === 'before') sink.write('third')
  await turns(QUIET_TURNS)
  expect(wal.committedIndex).toBe(3)
  await processed
  await writeLingering(live)
  running.unsubscribe()
})

it('ends the delay for backpressure', async () => {
  const { wal, sink } = await liveStream({ highWaterMark: 1000 })
  for (let i = 0; i < 50; i++) if (!sink.write('x'.repeat(100))) await once(sink, 'drain')
  expect(wal.committedIndex).toBeGreaterThan(40)
})

it('does not delay settled() for the records that follow the call', async () => {
  const fs = new SimulatedFileSystem()
  const live = await liveStream({}, fs)
  await writeLingering(live)
  fs.onOperation = ({ path }) => {
    if (path.endsWith('.wal') && live.wal.lastIndex === 2) live.sink.write('third')
  }
  expect(await live.sink.settled()).toMatchObject({ committedEntries: 3 })
})

/** Each reads from entry 1 on, and passes on the indexes. */
const readers: Record<string, (wal: Wal<string>, onIndex: (index: number) => void) => unknown> = {
  async 'a tail'(wal, onIndex) {
    for await (const { index } of wal.tail({ from: 1 })) onIndex(index)
  },
  async 'the tail of a key'(wal, onIndex) {
    for await (const { index } of wal.tail({ from: 1, key: KEY })) onIndex(index)
  },
  async 'the tail of a key prefix'(wal, onIndex) {
    for await (const { index } of wal.tail({ from: 1, keyPrefix: 'sensor-' })) onIndex(index)
  },
  'a Readable': (wal, onIndex) => wal.readable({ from: 1, live: true }).on('data', ({ index }) => onIndex(index)),
  'an Observable': (wal, onIndex) => observe(wal, { from: 1 }).subscribe(({ index }) => onIndex(index)),
  async 'a consumer'(wal, onIndex) {
    for await (const chunk of wal.consumer('reader').chunks()) onIndex(chunk.lastIndex)
  },
}

it.each(Object.entries(readers))('%s that waits gets each record without a delay', async (_, read) => {
  const live = await liveStream()
  await writeLingering(live)
  let lastIndex = 0
  read(live.wal, index => (lastIndex = index))
  for (let index = 2; index < 6; index++) {
    await turns(10 * QUIET_TURNS)
    expect(lastIndex).toBe(index)
    if (index < 5) live.sink.write('next')
  }
})

it('lingers again after a tail has ended', async () => {
  const live = await liveStream()
  await writeLingering(live)
  for await (const _ of live.wal.tail({ from: 2 })) break
  await writeLingering(live)
})
