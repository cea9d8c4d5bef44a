import { describe, expect, test } from 'vitest'
import { openMemoryWal, SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { followWal, json, type Wal } from '../../src/index.js'
import { deferred } from '../../src/util/waiters.js'
import { closeAfterEach, directory, openLog } from '../helpers/open-log.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { sharedFixture } from '../helpers/shared/fixture.js'
import { until, walError } from '../helpers/waiting.js'
import { startSuite } from './start-suite.js'

const track = closeAfterEach()
const encoding = json()

describe.each([
  ['a writer', () => openLog(undefined, { encoding })],
  ['a log in memory', () => openMemoryWal({ encoding })],
])('on %s', (_, open) => {
  startSuite(async () => {
    const writer = track(await open())
    return { writer, reader: writer }
  })

  test.each([{}, { key: 'job' }])('a waiting tail with %j follows the reset() of an empty log', async options => {
    const wal = track(await open())
    const tail = wal.tail(options)
    const first = tail.next()
    await until(() => tail.caughtUp)
    await wal.reset(100)
    await wal.append(0, { key: 'job' })
    expect((await first).value).toMatchObject({ index: 100 })
  })
})

describe('on a follower', () => {
  /** Unless it watches, the follower sees a change only when a read or catchUp() makes it look. */
  async function setUp({ watches = true } = {}) {
    const fileSystem = new SimulatedFileSystem()
    if (!watches) Object.assign(fileSystem, { watch: undefined })
    const writer = track(await openLog(fileSystem, { encoding, rotation: { maxEntries: 2 } }))
    const reader = track(await followWal(directory, { fileSystem, encoding, pollIntervalMs: watches ? 1 : 3_600_000 }))
    return { writer, reader }
  }
  const selections = [{}, { from: { timestamp: 1 } }, { key: 'job', from: 'start' }, { keyPrefix: 'j' }] as const

  startSuite(setUp)

  test.each(selections)('a waiting tail with %j fails if the follower is overtaken', async options => {
    const { writer, reader } = await setUp({ watches: false })
    await reader.catchUp()
    const tail = reader.tail(options)
    const failed = walError(tail.next(), 'WAL_TRUNCATED')
    await until(() => tail.caughtUp)
    for (const data of [1, 2, 3]) await writer.append(data, { key: 'job' })
    await writer.truncateBefore(3)
    await reader.catchUp()
    expect(await failed).toMatchObject({ lost: 'before' })
  })

  test.each(selections)('a read with %j passes a deletion that the follower has not noticed', async options => {
    const { writer, reader } = await setUp({ watches: false })
    for (const data of [1, 2, 3]) await writer.append(data, { key: 'job' })
    await reader.catchUp()
    await writer.truncateBefore(3)
    const firsts = await Promise.all([reader.replay(options).next(), reader.tail(options).next()])
    expect(firsts.map(({ value }) => value?.index)).toEqual([3, 3])
  })
})

describe.runIf(CAN_SHARE).each(['the owner', 'a client'])('on %s of a shared log', role => {
  startSuite(async () => {
    const { share } = sharedFixture()
    const owned = deferred<Wal<unknown>>()
    const owner = await share({ onOwner: wal => owned.resolve(wal) })
    return { writer: await owned.promise, reader: role === 'the owner' ? owner : await share() }
  })
})
