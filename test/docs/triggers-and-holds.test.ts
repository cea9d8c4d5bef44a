// Checks what the guides say about the place of a triggered rotation, and about holding a log at a snapshot.
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { PassThrough, Readable, Transform } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { distinctUntilChanged, fromEvent, type Observable, Subject } from 'rxjs'
import { describe, expect, it, onTestFinished } from 'vitest'
import { shareWal } from '../../src/extensions/shared/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { followWal, json, openWal, snapshotStore } from '../../src/index.js'
import { closeAfterEach } from '../helpers/open-log.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { turns, walError } from '../helpers/waiting.js'

const track = closeAfterEach()

describe('a triggered rotation under backpressure', () => {
  type Row = { day: number; hour: number; text: string }
  /** The stages come before the log's write stream. */
  type Setup = { trigger: Observable<unknown> | Readable; stages: unknown[] }

  const rows = Array.from({ length: 96 }, (_, n) => ({ day: Math.floor(n / 24), hour: n % 24, text: 'x'.repeat(100) }))
  const DAY_STARTS = [1, 25, 49, 73]

  const through = () => new PassThrough({ objectMode: true })
  const daysOf = (stream: Readable) => fromEvent(stream, 'data', (row: Row) => row.day).pipe(distinctUntilChanged())

  const generator = (fire: () => void) =>
    async function* (source: AsyncIterable<Row>) {
      for await (const row of source) {
        if (row.hour === 0) fire()
        yield row
      }
    }

  const transform = (fire: () => void) =>
    new Transform({
      objectMode: true,
      transform(row: Row, _, done) {
        if (row.hour === 0) fire()
        done(null, row)
      },
    })

  function bySubject(stage: (fire: () => void) => unknown, ...laterStages: Transform[]): Setup {
    const trigger = new Subject<void>()
    return { trigger, stages: [Readable.from(rows), stage(() => trigger.next()), ...laterStages] }
  }

  function byDataEvent(...laterStages: Transform[]): Setup {
    const source = Readable.from(rows)
    return { trigger: daysOf(source), stages: [source, ...laterStages] }
  }

  function byReadable(wrap: (events: Readable) => Setup['trigger']): Setup {
    const events = through()
    return { trigger: wrap(events), stages: [rows, generator(() => events.write('new day'))] }
  }

  async function open(trigger: Setup['trigger']) {
    const fileSystem = new SimulatedFileSystem()
    return track(await openWal('/log', { fileSystem, encoding: json(), rotation: { trigger }, highWaterMark: 1024 }))
  }

  async function segmentStarts({ trigger, stages }: Setup): Promise<number[]> {
    const wal = await open(trigger)
    await turns()
    await pipeline([...stages, wal.writable()] as NodeJS.ReadWriteStream[])
    expect(wal.lastIndex).toBe(rows.length)
    return wal.segments().map(segment => segment.firstIndex)
  }

  it.each([
    ["the 'data' event of the last stream", () => byDataEvent()],
    ['a generator that is the last stage', () => bySubject(generator)],
  ])('is exact from %s', async (_, setup) => {
    expect(await segmentStarts(setup())).toEqual(DAY_STARTS)
  })

  it.each([
    ["the 'data' event of an earlier stream", () => byDataEvent(through())],
    ['a generator before another stage', () => bySubject(generator, through())],
    ['a Transform', () => bySubject(transform)],
  ])('is early from %s', async (_, setup) => {
    const [, second] = await segmentStarts(setup())
    expect(second).toBeLessThan(DAY_STARTS[1]!)
  })

  it('is exact for each further pipeline through the same generator', async () => {
    const trigger = new Subject<void>()
    const wal = await open(trigger)
    const announceDays = generator(() => trigger.next())
    for (const part of [rows.slice(0, 30), rows.slice(30)])
      await pipeline(Readable.from(part), announceDays, wal.writable())
    expect(wal.segments().map(segment => segment.firstIndex)).toEqual(DAY_STARTS)
  })

  it('is exact if it fires for every record, and leaves no backpressure behind', async () => {
    const source = Readable.from(rows)
    const wal = await open(fromEvent(source, 'data'))
    await pipeline(source, wal.writable({ producer: { id: 'rows' } }))
    expect(wal.segments()).toHaveLength(rows.length)
    expect(wal.writableNeedDrain).toBe(false)
  })

  it.runIf(CAN_SHARE)('is not exact on a shared log', async () => {
    const directory = tempDirectory('trigger')
    onTestFinished(() => rmSync(directory, { recursive: true }))
    const { trigger, stages } = bySubject(generator)
    const wal = track(await shareWal(directory, { encoding: json(), rotation: { trigger } }))
    await pipeline([...stages, wal.writable()] as NodeJS.ReadWriteStream[])
    await wal.close()

    const follower = track(await followWal(directory))
    expect(follower.committedIndex).toBe(rows.length)
    expect(follower.segments().map(segment => segment.firstIndex)).not.toEqual(DAY_STARTS)
  })

  it('is not exact if the trigger is a Readable', async () => {
    expect(await segmentStarts(byReadable(events => events))).not.toEqual(DAY_STARTS)
  })

  it.each([
    ['directly', () => []],
    ['through a stream', () => [through()]],
    ['through a generator', () => [generator(() => undefined)]],
  ])("does not start a source whose 'data' it listens to, which is later piped in %s", async (_, stages) => {
    const source = through()
    source.write(rows[0])
    const wal = await open(daysOf(source))
    await turns()

    const piping = pipeline([source, ...stages(), wal.writable()] as NodeJS.ReadWriteStream[])
    source.end(rows[1])
    await piping
    expect(wal.lastIndex).toBe(2)
  })

  describe.each([
    ['directly', () => []],
    ['through a stream', () => [through()]],
    ['through a generator', () => [generator(() => undefined)]],
  ])('a source that is piped in %s after another commit', (_, stages) => {
    async function importAfterAppend(source: Readable, meanwhile?: () => Promise<unknown>) {
      const wal = await open(daysOf(source))
      await wal.append(rows[0])
      await meanwhile?.()
      await pipeline([source, ...(stages() as unknown[]), wal.writable()] as NodeJS.ReadWriteStream[])
      return wal.lastIndex - 1
    }

    it('loses nothing if the pipeline follows at once', async () => {
      expect(await importAfterAppend(Readable.from(rows))).toBe(rows.length)
    })

    it('is refused if the trigger has consumed records', async () => {
      const source = Readable.from(rows)
      await expect(importAfterAppend(source, () => once(source, 'close'))).rejects.toThrow('pause() before openWal()')
    })

    it('loses nothing if it was paused', async () => {
      expect(await importAfterAppend(Readable.from(rows).pause(), turns)).toBe(rows.length)
    })
  })

  it('lets the trigger of a second log join a stream that serves only triggers', async () => {
    const events = through()
    const first = await open(fromEvent(events, 'data'))
    await first.append(rows[0])
    events.write('new day')
    await expect.poll(() => first.segments().length).toBe(2)

    const second = await open(fromEvent(events, 'data'))
    await second.append(rows[0])
    events.write('new day')
    await expect.poll(() => second.segments().length).toBe(2)
  })

  it('starts a stream that serves only the trigger after the first commit', async () => {
    const events = through()
    const wal = await open(fromEvent(events, 'data'))
    await wal.append(rows[0])
    events.write('new day')
    await expect.poll(() => wal.segments().length).toBe(2)
  })

  it('refuses a source that the program itself has let flow', async () => {
    const source = through().on('data', () => undefined)
    source.write(rows[0])
    const wal = await open(new Subject())
    await turns()
    await expect(pipeline(source, wal.writable())).rejects.toThrow('already flowing')
  })
})

describe('a log that has filled up between two snapshots', () => {
  it('stays full with its hold at retainFrom, and resumes at the position of the newest snapshot', async () => {
    const fileSystem = new SimulatedFileSystem()
    const retention = { maxBytes: 256 * 1024, holdForConsumers: ['view'] }
    const wal = track(await openWal('/log', { fileSystem, encoding: json(), retention }))
    const hold = wal.consumer('view')
    const snapshots = snapshotStore('/snapshots', { fileSystem })
    await snapshots.save(wal, 0, 'empty')
    const importing = pipeline(Array(200).fill('x'.repeat(1000)), wal.writable())
    await once(wal, 'pause')

    const { position } = await snapshots.save(wal, wal.committedIndex, 'complete')
    const { retainFrom } = await snapshots.prune(wal)
    await hold.seek(retainFrom)
    expect(hold.checkpointIndex).toBe(0)
    await walError(wal.append('more'), 'WAL_NO_SPACE')

    await hold.seek({ position })
    await importing
    expect(wal.committedIndex).toBe(200)
  })
})
