import { EventEmitter, once } from 'node:events'
import { PassThrough, type Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { filter, from, fromEvent } from 'rxjs'
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { json, lines, openWal, type WalOptions } from '../../../src/index.js'
import { closeAfterEach } from '../../helpers/open-log.js'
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
      await expect(record(createTrigger)).rejects.toThrow("fromEvent(stream, 'data')")
    })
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
