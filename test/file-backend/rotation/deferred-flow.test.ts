import { EventEmitter, once } from 'node:events'
import { PassThrough, Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { count, filter, from, fromEvent, lastValueFrom, NEVER, share, takeUntil } from 'rxjs'
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { json, lines, openWal, type WalOptions } from '../../../src/index.js'
import { appendTo } from '../../../src/rxjs.js'
import { closeAfterEach } from '../../helpers/open-log.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { turns } from '../../helpers/waiting.js'

type Trigger = NonNullable<NonNullable<WalOptions['rotation']>['trigger']>

const track = closeAfterEach()
const open = async (trigger: Trigger) =>
  track(await openWal('/log', { fileSystem: new SimulatedFileSystem(), encoding: json(), rotation: { trigger } }))

async function* passOn(source: AsyncIterable<unknown>) {
  yield* source
}

const STAGES: [string, () => unknown[]][] = [
  ['directly', () => []],
  ['through a stream', () => [new PassThrough({ objectMode: true })]],
  ['through a generator', () => [passOn]],
]
const SOURCES: [string, () => PassThrough][] = [
  ["Node's stream", () => new PassThrough({ objectMode: true })],
  ['lines()', () => lines()],
]
const ITERATING: [string, (source: Readable) => Trigger][] = [
  ['from()', source => from(source).pipe(filter(() => false))],
  ['the stream itself', source => source],
  ['a generator', passOn],
  ['filter()', source => source.filter(() => false)],
]

describe.each(SOURCES)('a trigger that reads %s', (_, createSource) => {
  describe.each(STAGES)('which is later piped in %s', (_, stages) => {
    async function record(createTrigger: (source: Readable) => Trigger): Promise<number> {
      const source = createSource()
      source.write('early\n')
      const wal = await open(createTrigger(source))
      await turns()
      const piping = pipeline([source, ...stages(), wal.writable()] as NodeJS.ReadWriteStream[])
      source.end('late\n')
      await piping
      return wal.lastIndex
    }

    it("loses nothing if it listens to 'data'", async () => {
      expect(await record(source => fromEvent(source, 'data'))).toBe(2)
    })

    it.each(ITERATING)('is refused if it is %s', async (_, createTrigger) => {
      await expect(record(createTrigger)).rejects.toThrow('iterates over this stream')
    })
  })
})

describe('a subscription to appendTo()', () => {
  function sharedRecords() {
    const source = Readable.from([1, 2, 3, 4, 5])
    const records = fromEvent(source, 'data').pipe(takeUntil(fromEvent(source, 'end')), share())
    return { records, trigger: records.pipe(filter(record => record === 3)) }
  }

  it('starts a stream that it shares with the trigger', async () => {
    const { records, trigger } = sharedRecords()
    const wal = await open(trigger)
    await turns()
    expect(await lastValueFrom(records.pipe(appendTo(wal), count()))).toBe(5)
    expect(wal.segments().map(({ lastIndex }) => lastIndex)).toEqual([2, 5])
  })

  it.runIf(CAN_SHARE)('starts that stream in the owner of a shared log', async () => {
    const { records, trigger } = sharedRecords()
    const wal = await sharedFixture().share({ rotation: { trigger } })
    expect(await lastValueFrom(records.pipe(appendTo(wal), count()))).toBe(5)
  })

  it('leaves the stream to a pipeline that follows in the same turn', async () => {
    const source = Readable.from([1, 2, 3])
    const wal = await open(fromEvent(source, 'data'))
    const subscription = NEVER.pipe(appendTo(wal)).subscribe()
    await pipeline(source.map(String), wal.writable())
    subscription.unsubscribe()
    expect(wal.lastIndex).toBe(3)
  })

  it('makes the log refuse a later reader that has missed data', async () => {
    const source = Readable.from([1, 2, 3])
    const wal = await open(fromEvent(source, 'data'))
    const subscription = NEVER.pipe(appendTo(wal)).subscribe()
    await once(source, 'end')
    subscription.unsubscribe()
    expect(() => source.on('data', expect.unreachable)).toThrow('already consumed data')
  })
})

it('lets a trigger add its listener again for each value', async () => {
  const events = new PassThrough({ objectMode: true })
  async function* trigger() {
    for (;;) yield await once(events, 'data')
  }
  const wal = await open(trigger())
  for (const segments of [2, 3]) {
    await wal.append('entry')
    events.write('rotate')
    await expect.poll(() => wal.segments().length).toBe(segments)
  }
})

it('restores the methods that it has intercepted', async () => {
  const { on } = EventEmitter.prototype
  const source = new PassThrough()
  await open(fromEvent(source, 'data'))
  expect([EventEmitter.prototype.on, Object.hasOwn(source, 'resume')]).toEqual([on, false])
})
