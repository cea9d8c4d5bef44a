import { describe, expect, it, onTestFinished } from 'vitest'
import { copyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import {
  aggregates,
  type ReadModelOptions,
  type ReplayOptions,
  readModel,
  snapshotStore,
  type Wal,
} from '../../../src/index.js'
import { observe } from '../../../src/rxjs.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { openLog } from '../../helpers/open-log.js'
import { walError } from '../../helpers/waiting.js'

/** Entry 1 is durable. The entries 2 and 3 are acknowledged, and may or may not survive `fail()`. */
async function setUp(sync: 'never' | 'always' = 'never') {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { sync, logger: fakeLogger().logger })
  onTestFinished(() => wal.close())
  await wal.append('first', { key: 'k', timestamp: 1000 })
  await wal.sync()
  await wal.append('second', { key: 'k', timestamp: 2000 })
  await wal.append('third', { key: 'k', timestamp: 3000, producer: { id: 'source', sequence: 1 } })

  async function fail() {
    // With sync: 'always', the write itself syncs.
    const failing = sync === 'never' ? 'sync' : 'write'
    fs.failNth(1, { filter: ({ kind, path }) => kind === failing && path.endsWith('.wal') })
    await walError(sync === 'never' ? wal.sync() : wal.append('fourth', { key: 'k' }), 'WAL_FAILED')
  }
  return { wal, fail }
}

async function copyToMemory(wal: Wal<string>) {
  const target = await openLog(new SimulatedFileSystem())
  onTestFinished(() => target.close())
  return copyWal(wal, target)
}

/** Node.js 20 does not have it. */
const sqlite = process.getBuiltinModule('node:sqlite') as
  | { DatabaseSync: new (path: string) => ReadModelOptions<string>['database'] }
  | undefined

type Read = (wal: Wal<string>, options: ReplayOptions<string>) => () => Promise<unknown>

/** Each opens its cursor as early as it can, and returns a function that reads to the end. */
const WAYS: Record<string, Read> = {
  'replay()': (wal, options) => {
    const cursor = wal.replay(options)
    return () => cursor.toArray()
  },
  'readable()': (wal, options) => readingStream(wal.readable({ ...options, live: false })),
  'Server-Sent Events': (wal, options) => readingStream(wal.readable({ ...options, live: false, as: 'sse' })),
  'observe()': (wal, options) => () => observe(wal, { ...options, live: false }).forEach(() => {}),
}

function readingStream(stream: { toArray(): Promise<unknown> }) {
  return () => stream.toArray()
}

/** Each includes entry 2. */
const RANGES: ReplayOptions<string>[] = [
  {},
  { from: 2 },
  { to: 2 },
  { to: 9 },
  { from: { timestamp: 0 } },
  { from: { timestamp: 2000 } },
  { from: { timestamp: 2000 }, to: 2 },
]
const SELECTIONS: ReplayOptions<string>[] = [{}, { key: 'k' }, { keyPrefix: 'k' }]
const READS = RANGES.flatMap(range => SELECTIONS.map(selection => ({ ...range, ...selection })))
const REVERSE_READS = READS.map(options => ({ ...options, reverse: true }))

describe.for(Object.entries(WAYS))('%s of acknowledged entries that a failed fsync may have lost', ([way, open]) => {
  const reads = way === 'replay()' ? [...READS, ...REVERSE_READS] : READS

  it.for(reads)('rejects with %j if it was opened before the failure', async options => {
    const { wal, fail } = await setUp()
    const read = open(wal, options)
    await fail()
    await walError(read(), 'WAL_FAILED')
  })

  it.for(reads)('rejects with %j if it is opened after the failure', async options => {
    const { wal, fail } = await setUp()
    await fail()
    await walError(open(wal, options)(), 'WAL_FAILED')
  })
})

describe('a log whose fsync has failed', () => {
  it.each<[string, (wal: Wal<string>) => Promise<unknown>]>([
    ['replay() from an index', async wal => wal.replay({ from: 3 }).toArray()],
    ['tail() from an index', async wal => wal.tail({ from: 3 }).toArray()],
    ['replay() from a version', async wal => wal.replay({ key: 'k', fromVersion: 3 }).toArray()],
    ['tail() from a time to an index', wal => wal.tail({ from: { timestamp: 2000 }, to: 2 }).toArray()],
    ['getRange()', wal => wal.getRange(1, 3)],
    ['getRange() with a distant end', wal => wal.getRange(1, 1000)],
    ['version()', wal => wal.version('k')],
    ['versions()', wal => wal.versions('k')],
    ['keys()', wal => wal.keys().toArray()],
    ['lastSequence()', wal => wal.lastSequence('source')],
    ['producers()', wal => wal.producers()],
    ['catchUp()', wal => wal.catchUp()],
    ['aggregates()', wal => aggregates(wal, { initial: () => 0, evolve: count => count + 1 }).load('k')],
    ['copyWal()', copyToMemory],
    ['seek()', async wal => wal.consumer('mailer').seek(3)],
    ['checkpoint()', async wal => wal.consumer('mailer').checkpoint(3)],
    ['waitForProcessed()', wal => wal.waitForProcessed('mailer', 2, { timeoutMs: 1 })],
    ['entryId()', wal => wal.entryId(3)],
    ['save()', wal => snapshotStore('/snapshots', { fileSystem: new SimulatedFileSystem() }).save(wal, 3, {})],
  ])('reports the failure to %s among the unsynced entries', async (_, read) => {
    const { wal, fail } = await setUp()
    await fail()
    await walError(read(wal), 'WAL_FAILED')
  })

  it('does not tell a consumer that the unsynced entries before its position were removed', async () => {
    const { wal, fail } = await setUp()
    const consumer = wal.consumer('mailer')
    await Promise.all([fail(), walError(consumer.seek(3), 'WAL_FAILED')])
    await walError(
      consumer.run(() => undefined),
      'WAL_FAILED',
    )
  })

  it('rejects a pending waitForProcessed() for a durable entry that no consumer is reading', async () => {
    const { wal, fail } = await setUp()
    await Promise.all([walError(wal.waitForProcessed('mailer', 1), 'WAL_FAILED'), fail()])
  })

  it('does not call a consumer caught up that has only the durable entries', async () => {
    const { wal, fail } = await setUp()
    const consumer = wal.consumer('mailer')
    await consumer.checkpoint(1)
    await fail()
    await walError(consumer.waitForCaughtUp(), 'WAL_FAILED')
  })

  it.runIf(sqlite)('rejects the catchUp() of a read model that has only the durable entries', async () => {
    const { wal, fail } = await setUp()
    const database = new sqlite!.DatabaseSync(':memory:')
    database.exec('CREATE TABLE totals (total INTEGER)')
    const model = readModel(wal, 'totals', { database, tables: ['totals'], apply() {} })
    await fail()
    await walError(model.catchUp(), 'WAL_FAILED')
  })

  it('delivers the durable entries before it rejects', async () => {
    const { wal, fail } = await setUp()
    await fail()
    const cursor = wal.replay()
    expect((await cursor.next()).value).toMatchObject({ data: 'first' })
    await walError(cursor.next(), 'WAL_FAILED')
  })

  it.for([{}, { reverse: true }, { key: 'k' }, { from: { timestamp: 0 } }])(
    'ends a replay up to durableIndex normally with %j',
    async options => {
      const { wal, fail } = await setUp()
      await fail()
      expect(await wal.replay({ ...options, to: wal.durableIndex }).toArray()).toMatchObject([{ data: 'first' }])
    },
  )

  it("answers every read with sync: 'always', because no acknowledged entry is in doubt", async () => {
    const { wal, fail } = await setUp('always')
    await fail()
    await wal.catchUp()
    expect(await wal.replay({ to: 9 }).toArray()).toHaveLength(3)
    expect(await wal.replay({ reverse: true }).toArray()).toHaveLength(3)
    expect(await wal.version('k')).toBe(3)
  })
})
