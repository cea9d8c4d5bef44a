import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { BaseCursor } from '../../src/engine/reading/base-cursor.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { followWal, text, type Wal, type WalFollower } from '../../src/index.js'
import { range } from '../helpers/consumers/logs.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { turns, until, walError } from '../helpers/waiting.js'

const track = closeAfterEach()

describe.each(['the writer', 'a follower'])('a tail with keyPrefix on %s', side => {
  async function setUp(): Promise<{ wal: Wal<string>; reader: WalFollower<string> }> {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs))
    if (side === 'the writer') return { wal, reader: wal }
    return { wal, reader: track(await followWal('/log', { fileSystem: fs, encoding: text(), pollIntervalMs: 1 })) }
  }

  /** Returns a tail of `a/` that has slept through entries 1 to 3, and its pending read. */
  async function sleeping() {
    const { wal, reader } = await setUp()
    const tail = reader.tail({ keyPrefix: 'a/' })
    const next = tail.next()
    await turns(2)
    for (const _ of range(1, 3)) await wal.append('other', { key: 'b/1' })
    await until(() => tail.nextIndex === 4)
    return { wal, reader, tail, next }
  }

  it.each(['entries', 'ndjson', 'sse'] as const)('is not woken for other keys, with as: %s', async as => {
    const { wal, reader } = await setUp()
    let received = 0
    const streams = range(1, 300).map(tenant =>
      reader.readable({ keyPrefix: `${tenant}/`, as: as as 'sse' }).on('data', data => {
        if (JSON.stringify(as === 'entries' ? data : String(data)).includes('payload')) received++
      }),
    )
    const wakeUps = vi.spyOn(BaseCursor.prototype, 'run')
    onTestFinished(() => wakeUps.mockRestore())
    await until(() => new Set(wakeUps.mock.contexts).size >= streams.length)
    wakeUps.mockClear()

    for (const tenant of range(1, 20)) {
      const arrived = new Promise(resolve => streams[tenant - 1]!.once('data', resolve))
      await wal.append('payload', { key: `${tenant}/orders` })
      await arrived
    }
    // The tails of those 20 tenants, and the one cursor that reads the keys for all.
    expect(new Set(wakeUps.mock.contexts).size).toBe(21)
    for (const stream of streams) stream.destroy()
    expect(received).toBe(20)
    expect(reader.stats().cursors).toBe(0)
  })

  it('gets each entry of overlapping prefixes once and in order', async () => {
    const { wal, reader } = await setUp()
    const prefixes = ['a', 'a', 'a/', 'a/1', 'b', 'é']
    const reads = prefixes.map(async keyPrefix => {
      const indexes: number[] = []
      for await (const { index, data } of reader.tail({ keyPrefix })) if (indexes.push(index) && data === 'last') break
      return indexes
    })
    const keys = range(1, 120).map(n => ['a', 'a/1', 'c', 'a/2', 'b', undefined, 'é', 'c'][(n * n + (n >> 2)) % 8])
    for (let at = 0; at < keys.length; at += 3) {
      await wal.appendEntries(keys.slice(at, at + 3).map(key => ({ data: 'x', key })))
      if (at % 4 === 0) await turns(3)
      if (at % 10 === 0) await wal.rotate()
    }
    await wal.appendEntries(['a/1', 'b', 'é'].map(key => ({ data: 'last', key })))

    const all = [...keys, 'a/1', 'b', 'é']
    const expected = prefixes.map(prefix => range(1, all.length).filter(index => all[index - 1]?.startsWith(prefix)))
    expect(await Promise.all(reads)).toEqual(expected)
  })

  it('loses nothing when the entries that it slept through are removed', async () => {
    const { wal, reader, next } = await sleeping()
    await wal.rotate()
    await wal.truncateBefore(4)
    await until(() => reader.firstIndex === 4)
    await wal.append('mine', { key: 'a/1' })
    expect((await next).value).toMatchObject({ index: 4, data: 'mine' })
  })

  it('gets the entries that replace those that it slept through', async () => {
    const { wal, next } = await sleeping()
    await wal.truncateAfter(1)
    await wal.append('mine', { key: 'a/1' })
    expect((await next).value).toMatchObject({ index: 2, data: 'mine' })
  })

  it('fails if an entry that it has returned is truncated while it sleeps', async () => {
    const { wal, tail, next } = await sleeping()
    await wal.append('mine', { key: 'a/1' })
    await next
    const failing = walError(tail.next(), 'WAL_TRUNCATED')
    for (const _ of range(1, 2)) await wal.append('other', { key: 'b/1' })
    await until(() => tail.nextIndex === 7)
    await wal.truncateAfter(3)
    await failing
  })

  it('ends when the log closes', async () => {
    const { reader, next } = await sleeping()
    await reader.close()
    expect((await next).done).toBe(true)
  })
})

it('delivers the last commit to a sleeping tail when the writer closes', async () => {
  const wal = await openLog()
  const entries = wal.tail({ keyPrefix: 'a/' }).toArray()
  await wal.append('other', { key: 'b/1' })
  wal.submit('mine', { key: 'a/1' })
  await wal.close()
  expect((await entries).map(({ data }) => data)).toEqual(['mine'])
})
