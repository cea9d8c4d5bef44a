import { describe, expect, it, onTestFinished } from 'vitest'
import { followWal, openWal, type WalReader } from '../../../src/index.js'
import { SimulatedFileSystem } from '../../../src/testing/index.js'
import { deferred } from '../../../src/util/waiters.js'

const COUNT = 601
const READS: Record<string, (log: WalReader<Buffer>) => { toArray(): Promise<unknown[]> }> = {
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

it('fails a getRange() that would miss a live key', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openWal('/log', { fileSystem, readCacheBytes: 0 })
  onTestFinished(() => wal.close())
  await wal.appendBatch(Array(300).fill('before'))
  await wal.rotate()
  await wal.append('old value', { key: 'user' })

  const [started, compacted] = [deferred<void>(), deferred<void>()]
  fileSystem.slow = ({ kind, path }) => {
    if (kind !== 'read' || !path.endsWith('.wal')) return undefined
    fileSystem.slow = () => undefined
    started.resolve()
    return compacted.promise
  }
  const reading = wal.getRange(1, 301)
  await started.promise
  await wal.append('new value', { key: 'user', deletes: 'earlier' })
  await wal.compact()
  compacted.resolve()
  await expect(reading).rejects.toMatchObject({ code: 'WAL_TRUNCATED', index: 301 })
})
