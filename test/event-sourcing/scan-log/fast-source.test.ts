import { firstValueFrom } from 'rxjs'
import { afterEach, expect, test, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, json, openWal } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { systemClock } from '../../../src/util/clock.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { turns } from '../../helpers/waiting.js'

const { logger } = fakeLogger()
afterEach(() => {
  vi.useRealTimers()
  vi.restoreAllMocks()
})

const open = (fileSystem: SimulatedFileSystem) => openWal('/log', { logger, encoding: json<number>(), fileSystem })

/** `saves` has the count of each state that this start has encoded. */
async function start(fileSystem: SimulatedFileSystem, options = {}, onEncode = (text: string) => text) {
  const wal = await open(fileSystem)
  const saves: number[] = []
  const encode = (count: number) => {
    saves.push(count)
    return Buffer.from(onEncode(`${count}`))
  }
  const encoding = { name: 'count', encode, decode: (bytes: Buffer) => Number.parseInt(`${bytes}`, 10) }
  const view = scanLog(wal, 'count', { initial: () => 0, evolve: count => count + 1, encoding, ...options })
  view.subscribe()
  return { wal, view, encoding, saves, first: await firstValueFrom(view) }
}

test.each([
  ['every 50,000 entries', { expected: [50_000, 100_000, 150_000] }],
  ['after one entry for each 200 bytes of a large state', { bytes: 14_000_000, expected: [75_000, 150_000] }],
  ['less often if that blocks for long', { blockedMs: 500, expected: [50_000, 150_000] }],
  ['only at an interval that the program has set', { options: { saveIntervalMs: 60_000 }, expected: [] }],
])(
  'saves a fast source %s',
  async (_, row: { expected: number[]; bytes?: number; blockedMs?: number; options?: object }) => {
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
    let now = 0
    vi.spyOn(systemClock, 'monotonic').mockImplementation(() => now)
    const { wal, view, saves } = await start(new SimulatedFileSystem(), row.options, text => {
      now += row.blockedMs ?? 0
      return text.padEnd(row.bytes ?? 0)
    })
    saves.length = 0
    for (let n = 0; n < 6; n++) {
      now += 750
      await wal.appendBatch(Array.from({ length: 25_000 }, () => 1))
      const count = await firstValueFrom(view)
      while (saves.at(-1) === count && wal.consumers()[0]!.checkpointIndex < count) await turns(1)
      await turns(10)
    }
    expect(saves).toEqual(row.expected)
    await wal.close()
  },
)

test('saves a fast source on a follower too', async () => {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  const fileSystem = new SimulatedFileSystem()
  await using wal = await open(fileSystem)
  await using follower = await followWal('/log', { logger, encoding: json<number>(), fileSystem })
  const moveHold = vi.fn(async () => {})
  const view = scanLog(follower, 'count', { initial: () => 0, evolve: n => n + 1, directory: '/views', moveHold })
  view.subscribe()
  await firstValueFrom(view)
  await wal.appendBatch(Array(50_000).fill(1))
  while (moveHold.mock.calls.length < 2) await turns(1)
  expect(moveHold).toHaveBeenLastCalledWith(await wal.entryId(50_000))
})

test('lets a save that has stalled delay the next one by 200,000 entries at most, and not beyond its rest', async () => {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  let [now, stallMs] = [0, 0]
  vi.spyOn(systemClock, 'monotonic').mockImplementation(() => now)
  const { wal, view, saves } = await start(new SimulatedFileSystem(), {}, text => {
    now += stallMs
    return text
  })
  saves.length = 0
  stallMs = 1000
  for (let n = 0; n < 6; n++) {
    const count = await wal.appendBatch(Array(50_000).fill(1)).then(() => firstValueFrom(view))
    while (saves.at(-1) === count && wal.consumers()[0]!.checkpointIndex < count) await turns(1)
    await turns(10)
  }
  expect(saves).toEqual([50_000, 250_000])

  now += 6000
  vi.advanceTimersByTime(6000)
  expect(saves).toEqual([50_000, 250_000, 300_000])
  await wal.close()
})
