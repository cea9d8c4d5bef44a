import { Session } from 'node:inspector/promises'
import { expect, it } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import { internalsOf } from '../../../src/common/internals.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { follow } from '../../../src/file-backend/follow.js'
import { text } from '../../../src/index.js'
import { withOverrides } from '../../../src/util/overrides.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'

const track = closeAfterEach()
const [FEW, MANY, ROTATIONS] = [10, 200, 10]

/** How often V8 has entered each function, except those of the simulated disk. */
async function countCalls(run: () => Promise<void>): Promise<Map<string, number>> {
  const session = new Session()
  session.connect()
  await session.post('Profiler.enable')
  await session.post('Profiler.startPreciseCoverage', { callCount: true })
  await run()
  const { result } = await session.post('Profiler.takePreciseCoverage')
  session.disconnect()
  const functions = result
    .filter(({ url }) => url.startsWith('file:') && !url.includes('testing'))
    .flatMap(({ functions }) => functions)
  return new Map(
    functions.map(({ functionName, ranges: [all] }) => [`${functionName}@${all!.startOffset}`, all!.count]),
  )
}

async function callsOfRotations(segments: number, options: LogOptions & { encoding?: undefined }) {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs, options))
  const { store } = (internalsOf(wal)!.log as FileLog<string, string>).writer
  // Polling for the end of a compression would add calls that depend on the machine's speed.
  let onCompressed = () => {}
  const record = store.recordCompression.bind(store)
  store.recordCompression = () => record().then(() => onCompressed())
  const addSegment = async () => {
    const compressed = new Promise<void>(resolve => (onCompressed = resolve))
    await wal.append('entry', { key: 'key' })
    await wal.rotate()
    if (options.compression) await compressed
  }
  for (let i = 0; i < segments; i++) await addSegment()

  const fileSystem = withOverrides<FileSystem>(fs, { watch: () => () => {} })
  const follower = await follow(directory, { fileSystem, encoding: text() }, new ManualClock())
  await track(follower.wal).version('absent')
  const rotate = async () => {
    await addSegment()
    await turns(50)
    // A compression makes followers reopen all their files.
    if (options.compression === undefined) await follower.log.refresh()
  }
  await rotate()
  return countCalls(async () => {
    for (let i = 0; i < ROTATIONS; i++) await rotate()
  })
}

it.each([
  ['with keys and a follower', () => ({})],
  ['within all limits', () => ({ retention: { maxBytes: 2 ** 32, maxAgeMs: 1e9, maxSegments: 1e6 } })],
  ['that deletes a segment', (maxSegments: number) => ({ retention: { maxBytes: 2 ** 32, maxSegments } })],
  ['while a consumer is down', () => ({ retention: { maxBytes: 2 ** 32, holdForConsumers: ['api'] } })],
  ['with compression', () => ({ compression: 'gzip' as const })],
])('a rotation %s calls no function once for each segment', async (_, optionsFor) => {
  const few = await callsOfRotations(FEW, optionsFor(FEW))
  const many = await callsOfRotations(MANY, optionsFor(MANY))
  const grown = [...many].filter(([name, count]) => count - (few.get(name) ?? 0) > ((MANY - FEW) * ROTATIONS) / 2)
  expect(many.size).toBeGreaterThan(100)
  expect(grown).toEqual([])
})
