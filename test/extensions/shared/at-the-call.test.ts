// A plain log keeps each promise of "at the call" because it acts synchronously. A shared log first waits for the owner.
import { once } from 'node:events'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { copyWal } from '../../../src/extensions/admin/index.js'
import { Requests } from '../../../src/extensions/shared/requests.js'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { bytes, json, snapshotStore, type Wal } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { dataOf, sharedFixture } from '../../helpers/shared/fixture.js'

async function indexesOf(entries: AsyncIterable<{ index: number }> | Promise<{ index: number }[]>): Promise<number[]> {
  const indexes: number[] = []
  for await (const { index } of await entries) indexes.push(index)
  return indexes
}

/** No request reaches the owner until the result is resolved. */
function holdRequests() {
  const released = deferred<void>()
  const { send } = Requests.prototype
  const spy = vi.spyOn(Requests.prototype, 'send').mockImplementation(function (this: Requests, ...args) {
    return released.promise.then(() => send.apply(this, args))
  })
  onTestFinished(() => spy.mockRestore())
  return released
}

describe.runIf(CAN_SHARE).each(['the owner', 'another member'])('a shared log in %s', where => {
  async function setUp(options = {}) {
    const { share, directory } = sharedFixture()
    const owning = deferred<Wal<unknown>>()
    const common = { reserveBytes: 0, serve: () => ({ echo: (value: unknown) => value }), ...options }
    const owner = await share({ ...common, onOwner: owned => owning.resolve(owned as Wal<unknown>) })
    const wal = where === 'the owner' ? owner : await share(common)
    return { wal, owned: await owning.promise, folder: join(directory, '../own') }
  }

  it('copies the payload and the options of an append at the call', async () => {
    const { wal, owned } = await setUp({ encoding: bytes() })
    const data = Buffer.from('old')
    const options = { headers: { state: 'old' } }
    const [batch, entries] = [[data], [{ data, ...options }]]
    const appended = Promise.all([
      wal.append(data, options),
      wal.appendBatch(batch, options),
      wal.appendEntries(entries),
      wal.deleteKey('key', data, options),
    ])
    data.write('new')
    options.headers.state = 'new'
    batch.length = entries.length = 0

    expect(await appended).toMatchObject([1, { lastIndex: 2 }, { lastIndex: 3 }, 4])
    const stored = (await owned.getRange(1, 4)).map(entry => `${entry.data} ${entry.headers?.['state']}`)
    expect(stored).toEqual(Array(4).fill('old old'))
  })

  it('encodes a value, the arguments of call() and a snapshot at the call', async () => {
    const { wal, folder } = await setUp()
    const store = snapshotStore(folder)
    const index = await wal.append('first')
    const value = ['old']
    const upload = wal.atomicWritable({ idempotencyKey: 'key' }).end(value)
    const echoed = wal.call('echo' as never, ...([value] as never))
    const stored = Promise.all([wal.append(value), store.save(wal, index, value), once(upload, 'finish')])
    value[0] = 'new'

    await stored
    expect(await dataOf(wal)).toEqual(['first', ['old'], ['old']])
    expect([await echoed, (await store.load(wal))?.state]).toEqual([['old'], ['old']])
  })

  it('takes the arguments of a read at the call', async () => {
    const { wal } = await setUp()
    await wal.appendBatch(['a', 'b', 'c'])
    const [indexes, range] = [[1, 2], { from: 1, to: 2 }]
    const reads = [wal.getMany(indexes), wal.replay(range), wal.tail(range), wal.readable(range)]
    indexes.length = 0
    range.from = range.to = 3
    expect(await Promise.all(reads.map(indexesOf))).toEqual(reads.map(() => [1, 2]))
  })

  it('sees in each call what was acknowledged just before it', async () => {
    const { wal, owned, folder } = await setUp()
    await using copy = await openMemoryWal({ encoding: json() })
    const store = snapshotStore(folder)
    const lastIndexBy: Record<string, (index: number) => Promise<unknown>> = {
      get: async index => (await wal.get(index)).index,
      getMany: async index => (await wal.getMany([index]))[0]?.index,
      getRange: async () => (await wal.getRange(1, 100)).length,
      entryId: index => wal.entryId(index).then(() => index),
      version: () => wal.version('key'),
      versions: async () => (await wal.versions('key')).last,
      lastSequence: async () => Number(await wal.lastSequence('p')),
      producers: async () => Number((await wal.producers())[0]?.sequence),
      replay: async () => (await indexesOf(wal.replay())).at(-1),
      reverse: async () => (await indexesOf(wal.replay({ reverse: true })))[0],
      fromVersion: async fromVersion => (await indexesOf(wal.replay({ key: 'key', fromVersion })))[0],
      readable: async () => (await indexesOf(wal.readable({ live: false }))).at(-1),
      copyWal: async () => (await copyWal(wal, copy)).lastIndex,
      save: async index => (await store.save(wal, index, 'state')).index,
      load: index => store.save(owned, index, 'state').then(async () => (await store.load(wal))?.index),
    }
    for (const [name, read] of Object.entries(lastIndexBy)) {
      const index = await owned.append(name, { key: 'key', producer: { id: 'p', sequence: owned.lastIndex + 1 } })
      expect(await read(index), name).toBe(index)
    }
  })

  it("ends a replay before its caller's next append, however late it is first read", async () => {
    const { wal } = await setUp()
    await wal.append('before', { key: 'key' })
    const reads = [{}, { reverse: true }, { key: 'key' }, { keyPrefix: 'k' }].map(options => wal.replay(options))
    const stream = wal.readable({ live: false })
    await wal.append('after', { key: 'key' })
    await wal.get(2)
    expect(await Promise.all([...reads, stream].map(indexesOf))).toEqual(Array(5).fill([1]))
  })

  it("starts each reader from 'end' at the call", async () => {
    const { wal, owned, folder } = await setUp()
    const sought = wal.consumer('sought', { directory: folder })
    // An append to `owned` resolves before the watermark has it, so another member could take it for a new one.
    await wal.append('before', { key: 'key' })
    const released = holdRequests()
    const from = 'end'
    const seeking = sought.seek(from)
    const readers: AsyncIterable<{ index: number }>[] = [
      wal.tail({ from }),
      wal.tail({ from, key: 'key' }),
      wal.tail({ from, keyPrefix: 'k' }),
      wal.readable({ from }),
      wal.consumer('new', { from, directory: folder }),
      sought,
    ]
    await owned.append('after', { key: 'key' })
    released.resolve()
    await Promise.all([seeking, owned.append('later', { key: 'key' })])

    for (const [number, reader] of readers.entries()) {
      const iterator = reader[Symbol.asyncIterator]()
      expect((await iterator.next()).value.index, `reader ${number}`).toBe(2)
      await iterator.return?.()
    }
  })

  it('does nothing if the signal was aborted before the call', async () => {
    const { wal } = await setUp()
    const signal = AbortSignal.abort(new Error('too late'))
    const calls = [wal.append(1, { signal }), wal.get(1, { signal }), wal.waitForProcessed('none', 1, { signal })]
    for (const result of await Promise.allSettled(calls)) expect(result).toMatchObject({ reason: signal.reason })
    expect(await dataOf(wal)).toEqual([])
  })
})
