import { Readable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { expect, test } from 'vitest'
import type { Wal } from '../../src/common/types/log.js'
import { DiskSwitch } from '../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { countRetained } from '../helpers/garbage.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openLog } from '../helpers/open-log.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { sharedFixture } from '../helpers/shared/fixture.js'
import { until } from '../helpers/waiting.js'

const ROWS = 200
const highWaterMark = 100_000

type Source = (rows: string[]) => Iterable<string> | AsyncIterable<string>

const SOURCES: Record<string, Source> = {
  streams: rows => Readable.from(rows),
  *generators(rows) {
    yield* rows
  },
  async *'async generators'(rows) {
    yield* rows
  },
}

/** Pipes four sources that never wait. Each must have a share of the first half of the log. */
async function expectTurns(wal: Pick<Wal<string>, 'writable' | 'replay'>, source: Source): Promise<void> {
  const names = ['a', 'b', 'c', 'd']
  await Promise.all(names.map(name => pipeline(source(Array(ROWS).fill(name.repeat(4000))), wal.writable())))
  const firstHalf = await wal.replay({ to: (names.length * ROWS) / 2 }).toArray()
  for (const name of names) expect(firstHalf.filter(({ data }) => data[0] === name).length).toBeGreaterThan(ROWS / 8)
}

test.each(Object.entries(SOURCES))('%s that wait for room take turns', async (_, source) => {
  await using wal = await openLog(undefined, { highWaterMark })
  await expectTurns(wal, source)
})

test.runIf(CAN_SHARE)('streams that wait for room in a shared log take turns', async () => {
  await expectTurns((await sharedFixture().share({ highWaterMark })) as unknown as Wal<string>, SOURCES['generators']!)
})

test('a paused log does not keep the streams that gave up waiting, and serves the others', async () => {
  const fs = new SimulatedFileSystem()
  const disk = new DiskSwitch(fs)
  await using wal = await openLog(fs, { clock: new ManualClock() })
  disk.set('full')
  wal.submit('pending')
  await until(() => wal.status === 'paused')

  const waitFor = (data: string) => {
    const sink = wal.writable()
    sink.write(data)
    return sink
  }
  const first = waitFor('first')
  const abandoned = Array.from({ length: 20 }, () => new WeakRef(waitFor('abandoned').destroy()))
  const last = waitFor('last')
  expect(await countRetained(abandoned)).toBe(0)

  disk.set('ok')
  await Promise.all([wal.resume(), finished(first.end()), finished(last.end())])
  expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual(['pending', 'first', 'last'])
})
