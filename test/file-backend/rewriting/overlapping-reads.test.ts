import { describe, expect, it, onTestFinished } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, openWal, type WalFollower } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { turns, walError } from '../../helpers/waiting.js'

const COUNT = 601
const READS: Record<string, (log: WalFollower<Buffer>) => { toArray(): Promise<unknown[]> }> = {
  'a replay': log => log.replay(),
  'a reverse replay': log => log.replay({ reverse: true }),
  'a replay of a prefix': log => log.replay({ keyPrefix: 'user' }),
  'a tail with an end': log => log.tail({ from: 1, to: COUNT }),
  'a stream': log => log.readable({ to: COUNT }),
  'a feed with an end': log => log.readable({ as: 'sse', from: 1, to: COUNT }),
}

describe.each(['writer', 'follower'])('compact() beside the reads of a %s', role => {
  async function open(first: { deletes?: 'earlier' } = {}) {
    const fileSystem = new SimulatedFileSystem()
    const wal = await openWal('/log', { fileSystem })
    await wal.appendBatch(Array(300).fill('before'), { key: 'other' })
    await wal.append('old value', { key: 'user', ...first })
    await wal.appendBatch(Array(300).fill('after'))
    const log = role === 'writer' ? wal : await followWal('/log', { fileSystem })
    onTestFinished(() => log.close().then(() => wal.close()))
    await log.catchUp()
    const replace = (key: string) => wal.append('new value', { key, deletes: 'earlier' })
    return { wal, log, replace }
  }

  it.each(Object.entries(READS))('fails %s that would miss a live key', async (_name, read) => {
    for (const first of [{}, { deletes: 'earlier' as const }]) {
      const { wal, log, replace } = await open(first)
      const reading = read(log)
      await replace('user')
      await wal.compact()
      await log.catchUp()
      await expect(reading.toArray()).rejects.toMatchObject({ code: 'WAL_TRUNCATED', index: 301 })
      await read(log).toArray()
    }
  })

  it('skips entries that were deleted before the replay began', async () => {
    const { wal, log, replace } = await open()
    await log.waitForCommit(await replace('user'))
    const reading = log.replay()
    await replace('a new key')
    await wal.compact()
    await log.catchUp()
    expect(await reading.toArray()).toHaveLength(COUNT)
  })

  it('continues the reads that miss nothing', async () => {
    const { wal, log, replace } = await open()
    const reads = [log.replay({ keyPrefix: 'user' }), log.replay({ from: 301 }), log.tail({ from: 1, to: COUNT + 1 })]
    await replace('other')
    await wal.compact()
    await log.catchUp()
    expect(await Promise.all(reads.map(async read => (await read.toArray()).length))).toEqual([1, 301, 302])
  })
})

describe.each([
  ['point reads', 3],
  ['a cursor', 300],
])('a getRange() that uses %s', (_, count) => {
  /** Reads the whole log. Its disk reads wait until `key` is replaced and compact() has run. */
  async function readDuringCompaction(key: string) {
    const fileSystem = new SimulatedFileSystem()
    await using wal = await openWal('/log', { fileSystem, readCacheBytes: 0, inlineIo: false })
    await wal.appendBatch(Array(count).fill('before'))
    await wal.rotate()
    await wal.append('first value', { key: 'user' })
    await wal.append('second value', { key: 'user', deletes: 'earlier' })
    await wal.compact()

    const compacted = deferred<void>()
    fileSystem.slow = ({ kind }) => (kind === 'read' ? compacted.promise : undefined)
    const reading = wal.getRange(1, wal.lastIndex)
    await turns(20)
    fileSystem.slow = () => undefined
    await wal.append('new value', { key, deletes: 'earlier' })
    await wal.compact()
    compacted.resolve()
    return await reading
  }

  it('fails if it would miss a live key', async () => {
    expect(await walError(readDuringCompaction('user'), 'WAL_TRUNCATED')).toMatchObject({ index: count + 1 })
  })

  it('skips an entry that was deleted before the call', async () => {
    expect(await readDuringCompaction('a new key')).toHaveLength(count + 1)
  })
})
