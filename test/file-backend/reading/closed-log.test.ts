import { lastValueFrom, toArray } from 'rxjs'
import { describe, expect, test } from 'vitest'
import { openMemoryWal, type SimulatedOperation } from '../../../src/extensions/testing/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { followWal, text, type Wal } from '../../../src/index.js'
import { observe } from '../../../src/rxjs.js'
import { collectIndexes, range } from '../../helpers/log-fixture.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { turns, until, walError } from '../../helpers/waiting.js'

const track = closeAfterEach()

const COUNT = 40
const PER_SEGMENT = 10
const ALL = range(1, COUNT)
/** Each read ends at the end of a segment, so a tail that has taken one entry has loaded only the first. */
const SEGMENTED: LogOptions = { rotation: { maxEntries: PER_SEGMENT } }

/** Every tenth entry has the key 'rare', and the others 'common'. */
async function fill(wal: Wal<string>): Promise<void> {
  for (const n of ALL) await wal.append(`entry ${n} `.repeat(50), { key: n % 10 === 5 ? 'rare' : 'common' })
}

async function openFilled(fs: SimulatedFileSystem, options: LogOptions = {}): Promise<Wal<string>> {
  const wal = track(await openLog(fs, { ...SEGMENTED, ...options }))
  await fill(wal)
  return wal
}

async function eraseRareKey(wal: Wal<string>): Promise<void> {
  await wal.deleteKey('rare', 'gone')
  await wal.compact()
}

describe('a tail that is behind at close()', () => {
  const readers: Record<string, (wal: Wal<string>, closed: Promise<void>) => Promise<number[]>> = {
    'tail()': async (wal, closed) => {
      const tail = wal.tail()
      await closed
      return collectIndexes(tail)
    },
    'readable()': async (wal, closed) => {
      const stream = wal.readable()
      await closed
      return collectIndexes(stream)
    },
    'observe()': (wal, closed) => {
      const indexes = observe(wal, { project: ({ index }) => closed.then(() => index) })
      return lastValueFrom(indexes.pipe(toArray()))
    },
  }

  test.for(Object.entries(readers))('delivers the rest through %s, and leaves no file open', async ([, read]) => {
    const fs = new SimulatedFileSystem()
    const wal = await openFilled(fs)
    const closed = new Promise<void>(resolve => wal.once('close', resolve))
    const reading = read(wal, closed)
    await wal.close()
    expect(await reading).toEqual(ALL)
    expect(fs.openFiles).toBe(0)
  })

  describe('and has not found its start at a time', () => {
    /** The timestamp of each entry is its index. */
    async function openTimed(fs: SimulatedFileSystem): Promise<Wal<string>> {
      const wal = track(await openLog(fs, SEGMENTED))
      for (const timestamp of ALL) await wal.append('entry', { timestamp })
      return wal
    }

    test.for([1, 25, COUNT, COUNT + 1])('delivers the entries from timestamp %i on', async timestamp => {
      const fs = new SimulatedFileSystem()
      const wal = await openTimed(fs)
      const tail = wal.tail({ from: { timestamp } })
      await wal.close()
      expect(await collectIndexes(tail)).toEqual(ALL.filter(n => n >= timestamp))
      expect(fs.openFiles).toBe(0)
    })

    test('repeats a search that close() has interrupted', async () => {
      const fs = new SimulatedFileSystem()
      const wal = await openTimed(fs)
      fs.slow = ({ kind, path }) => (kind === 'read' && path.endsWith('.wal') ? turns(400) : undefined)
      const reading = collectIndexes(wal.tail({ from: { timestamp: 25 } }))
      await wal.close()
      expect(await reading).toEqual(range(25, COUNT))
    })

    test('fails if the next writer has deleted that start', async () => {
      const fs = new SimulatedFileSystem()
      const wal = await openTimed(fs)
      const tail = wal.tail({ from: { timestamp: 25 } })
      await wal.close()
      await track(await openLog(fs)).truncateBefore(35)
      await walError(tail.next(), 'WAL_CLOSED')
    })
  })

  test('keeps no file open between its reads', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openFilled(fs)
    const tail = wal.tail()
    await wal.close()
    await tail.next()
    expect(fs.openFiles).toBe(0)
    await tail.return?.()
  })

  test('reads compressed segments, and skips entries that were erased earlier', async () => {
    const wal = await openFilled(new SimulatedFileSystem())
    await eraseRareKey(wal)
    await wal.compact({ compress: true })
    const expected = await collectIndexes(wal.replay())
    const [tail, prefixed] = [wal.tail(), wal.tail({ keyPrefix: 'co' })]
    await wal.close()
    expect(await collectIndexes(tail)).toEqual(expected)
    expect(await collectIndexes(prefixed)).toEqual(ALL.filter(n => n % 10 !== 5))
  })

  test('reads NDJSON segments, and stops at `to`', async () => {
    const wal = await openFilled(new SimulatedFileSystem(), { format: 'ndjson' })
    const tail = wal.tail({ from: 15, to: 25 })
    await wal.close()
    expect(await collectIndexes(tail)).toEqual(range(15, 25))
  })

  test('finishes on an in-memory log', async () => {
    const wal = await openMemoryWal({ ...SEGMENTED, encoding: text() })
    await fill(wal)
    const tail = wal.tail()
    await wal.close()
    expect(await collectIndexes(tail)).toEqual(ALL)
  })

  test('does not delay close(), although several of them always have a read in flight', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openFilled(fs, { rotation: { maxEntries: 1 } })
    const isSegmentRead = ({ kind, path }: SimulatedOperation) => kind === 'read' && path.endsWith('.wal')
    fs.slow = operation => (isSegmentRead(operation) ? turns(40) : undefined)
    const tails = range(1, 4).map(() => wal.tail())
    const reading = tails.map((tail, n) => turns(10 * n).then(() => collectIndexes(tail)))
    await until(() => tails.every(({ nextIndex }) => nextIndex > 1))

    await wal.close()
    for (const { nextIndex } of tails) expect(nextIndex).toBeLessThan(COUNT / 2)
    fs.slow = undefined
    expect(await Promise.all(reading)).toEqual([ALL, ALL, ALL, ALL])
  })

  test('fails on a follower', async () => {
    const fs = new SimulatedFileSystem()
    await openFilled(fs)
    const follower = await followWal(directory, { encoding: text(), fileSystem: fs })
    const tail = follower.tail()
    await follower.close()
    await walError(collectIndexes(tail), 'WAL_CLOSED')
  })
})

describe.for(['the files', 'the tail cache'])('a tail that reads %s after close()', source => {
  async function closeWithTail() {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs, SEGMENTED))
    // A commit is cached only while a tail is open.
    const early = source === 'the tail cache' ? wal.tail() : undefined
    await fill(wal)
    const tail = early ?? wal.tail()
    await wal.close()
    return { fs, tail }
  }

  const harmless: Record<string, (next: Wal<string>) => Promise<unknown>> = {
    appends: next => next.append('later'),
    compresses: next => next.compact({ compress: true }),
    'truncates only its own entries': async next => {
      await next.append('later')
      await next.truncateAfter(COUNT)
    },
  }

  test.for(Object.entries(harmless))('finishes if the next writer %s', async ([, change]) => {
    const { fs, tail } = await closeWithTail()
    await change(track(await openLog(fs)))
    expect(await collectIndexes(tail)).toEqual(ALL)
  })

  const harmful: Record<string, (next: Wal<string>) => Promise<unknown>> = {
    'deletes the oldest segments': next => next.truncateBefore(25),
    'deletes part of a segment': next => next.truncateBefore(2),
    'truncates the last entry': next => next.truncateAfter(COUNT - 1),
    'resets the log': next => next.reset(1000),
    'erases a key': eraseRareKey,
  }

  test.for(Object.entries(harmful))('fails if the next writer %s', async ([, change]) => {
    const { fs, tail } = await closeWithTail()
    await change(track(await openLog(fs)))
    await walError(tail.next(), 'WAL_CLOSED')
  })

  test('needs the directory only for entries that are not in memory', async () => {
    const { fs, tail } = await closeWithTail()
    for (const name of await fs.list(directory)) if (name !== 'consumers') fs.remove(`${directory}/${name}`)
    if (source === 'the files') await walError(tail.next(), 'WAL_CLOSED')
    else expect(await collectIndexes(tail)).toEqual(ALL)
  })
})
