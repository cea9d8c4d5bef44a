import { once } from 'node:events'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import { internalsOf } from '../../../src/common/internals.js'
import type { FollowLog } from '../../../src/file-backend/following/follower.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import { health, json, type WalOptions } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { dataOf, eventually } from '../../helpers/shared/fixture.js'
import { openInRole, ROLES } from '../../helpers/shared/roles.js'
import { rejection, turns, walError } from '../../helpers/waiting.js'

const numbers = (count: number) => Array.from({ length: count }, (_, i) => i + 1)
const indexesOf = (entries: { index: number }[]) => entries.map(entry => entry.index)

describe.runIf(CAN_SHARE).each(ROLES)('%s', role => {
  const open = (options: WalOptions = {}) => openInRole(role, { ...options, encoding: json() })

  it('delays a write stream during a tail truncation, and fails it only if entries are removed', async () => {
    const { wal, owned } = await open()
    const stream = wal.writable()
    const failed = walError(finished(stream), 'WAL_TRUNCATED')
    const unchanged = owned.truncateAfter(0)
    stream.write('waited')
    await Promise.all([unchanged, owned.waitForCommit(1)])
    await owned.truncateAfter(0)
    expect(await failed).toMatchObject({ lost: 'after', firstIndex: 1 })
  })

  it('returns no erased entry once compact() has resolved', async () => {
    // Without change events, only the read itself can notice the compaction in time.
    const watch = vi.spyOn(nodeFileSystem as Required<FileSystem>, 'watch').mockReturnValue(() => undefined)
    onTestFinished(() => watch.mockRestore())
    const { wal, owned } = await open()
    for (const key of ['a', 'b', 'c', 'd']) {
      const index = await wal.append('secret', { key })
      await wal.deleteKey(key, 'deleted')
      await owned.rotate()
      await wal.get(index)
      await owned.compact()
      await walError(wal.get(index), 'WAL_ERASED')
    }
  })

  /** Returns a paused log, and a function that frees space until the test ends. */
  async function openFull(what: 'disk' | 'log') {
    const retention = { maxBytes: 256 << 10, holdForConsumers: ['sink'] }
    const log = await open(what === 'log' ? { segmentMaxBytes: 16 << 10, retention } : {})
    const { wal, owned, setDisk } = log
    if (what === 'disk') {
      setDisk('full')
      owned.append('filler').catch(() => undefined)
    } else while (owned.status === 'open') await owned.append('x'.repeat(8000)).catch(() => undefined)
    await eventually(() => expect(wal.status).toBe('paused'))
    async function free() {
      setDisk('ok')
      await (what === 'disk' ? owned.resume() : owned.truncateBefore(owned.committedIndex + 1, { keepHeld: false }))
    }
    return { ...log, free }
  }

  describe.each(['disk', 'log'] as const)('with a full %s', what => {
    it.each(['ends', 'is destroyed'])('keeps each stream in order when another one %s', async how => {
      const { wal, free } = await openFull(what)
      const other = wal.writable()
      const streams = [
        wal.writable({ key: 'plain' }),
        wal.writable({ key: 'p', producer: { id: 'p', sequence: Number } }),
      ]
      const done = Promise.all(streams.map(stream => finished(stream)))
      for (const stream of streams) for (const n of [1, 2]) stream.write(n)
      // The first read lets the producer load, and the second one follows its chunks to the owner.
      for (let i = 0; i < 2; i++) await wal.version('p')
      if (how === 'ends') other.end()
      else other.destroy()
      for (let i = 0; i < 5; i++) await new Promise(process.nextTick)
      for (const stream of streams) stream.end(3)
      await wal.version('p')
      await free()
      await done
      for (const key of ['plain', 'p'])
        expect((await wal.replay({ key }).toArray()).map(entry => entry.data)).toEqual([1, 2, 3])
    })

    it('rejects appends, serves reads, and recovers', async () => {
      const { wal, owned, free } = await openFull(what)
      await walError(wal.append('direct'), 'WAL_NO_SPACE')
      expect(await dataOf(wal)).toHaveLength(owned.committedIndex)
      expect(health(wal).ok).toBe(false)
      await free()
      expect((await wal.get(await wal.append('later'))).data).toBe('later')
    })

    it('never stores the waiting chunks of a destroyed stream', async () => {
      const { wal, free } = await openFull(what)
      const [destroyed, kept] = [wal.writable({ key: 'destroyed' }), wal.writable({ key: 'kept' })]
      for (const stream of [destroyed, kept]) stream.write(1)
      await wal.version('kept')
      await once(destroyed.destroy(), 'close')
      await free()
      await finished(kept.end())
      expect([await wal.version('destroyed'), await wal.version('kept')]).toEqual([0, 1])
    })

    it('fails waiting streams on close()', async () => {
      const { wal } = await openFull(what)
      const failures = [{}, { producer: { id: 'p' } }].map(options =>
        rejection(pipeline([1, 2], wal.writable(options))),
      )
      await wal.version('k')
      await Promise.all([...failures, wal.close().catch(() => undefined)])
    })
  })

  it('stores nothing of a stream after a rejected chunk that had to wait, and lets other streams continue', async () => {
    const { wal, free } = await openFull('disk')
    const chunks = [{ data: 1 }, { data: 2, key: 'k', expectedVersion: 7 }, { data: 3 }]
    const failed = walError(pipeline(chunks, wal.writable({ input: 'entry' })), 'WAL_WRONG_EXPECTED_VERSION')
    const other = pipeline(['a', 'b'], wal.writable())
    await turns()
    await wal.version('k')
    await free()
    await Promise.all([failed, other])
    expect((await dataOf(wal)).sort()).toEqual([1, 'a', 'b', 'filler'])
  })

  it("keeps streams within the log's high-water mark while the disk is slow", async () => {
    const { wal, owned, setDisk } = await open({ highWaterMark: 10_000 })
    setDisk('held')
    const rows = numbers(20).map(n => [n, 'x'.repeat(4000)])
    const written = Promise.all(['a', 'b'].map(key => pipeline(rows, wal.writable({ key }))))
    await eventually(() => expect(owned.writableNeedDrain).toBe(true))
    await turns()
    expect(owned.lastIndex).toBe(3)
    setDisk('ok')
    await written
    for (const key of ['a', 'b']) expect((await wal.replay({ key }).toArray()).map(entry => entry.data)).toEqual(rows)
  })

  it('fails an idle stream whose entries are truncated, but not a later stream', async () => {
    const { wal, owned } = await open()
    const stream = wal.writable()
    const failed = walError(finished(stream), 'WAL_TRUNCATED')
    stream.write(1)
    await owned.waitForCommit(1)
    await owned.truncateAfter(0)
    await Promise.all([failed, pipeline([2], wal.writable())])
    expect(await dataOf(wal)).toEqual([2])
  })

  it('fails idle streams, and tails after their last entry, when the log fails', async () => {
    const { wal, setDisk } = await open()
    const idle = walError(finished(wal.writable()), 'WAL_FAILED')
    const tails = [wal.tail(), wal.tail({ key: 'k' })]
    const bounded = wal.tail({ to: 1 })
    await wal.append('stored', { key: 'k' })
    setDisk('broken')
    await Promise.all([walError(wal.append('lost'), 'WAL_FAILED'), idle])
    for (const tail of [...tails, wal.tail()]) {
      expect((await tail.next()).value).toMatchObject({ data: 'stored' })
      await walError(tail.next(), 'WAL_FAILED')
    }
    expect(await bounded.toArray()).toHaveLength(1)
  })

  it('delivers every acknowledged entry to waiting tails before close() ends them', async () => {
    const { wal, owned } = await open()
    await wal.append(0, { key: 'k' })
    const tails = [wal.tail(), wal.tail({ key: 'k' })]
    for (const tail of tails) await tail.next()
    const rest = [...tails.map(tail => tail.toArray()), wal.readable({ from: 2 }).toArray()]
    const feed = wal.readable({ from: 2, as: 'sse' }).toArray()
    await turns()
    await wal.version('k')
    await owned.append(1, { key: 'k' })
    await Promise.all([wal.append(2, { key: 'k' }), wal.close()])
    for (const entries of rest) expect(indexesOf(await entries)).toEqual([2, 3])
    expect((await feed).join('')).toContain('"index":3')
  })

  it.each(['EMFILE', 'EACCES'] as const)('reads again after a minute of %s', async code => {
    const { wal, owned, failOpens } = await open()
    await wal.append(1, { key: 'k' })
    failOpens(code)
    const { monotonic } = systemClock
    onTestFinished(() => void vi.mocked(systemClock.monotonic).mockRestore())
    for (const elapsedMs of [0, 60_000]) {
      vi.spyOn(systemClock, 'monotonic').mockImplementation(() => monotonic() + elapsedMs)
      await (internalsOf(wal)!.log as Partial<FollowLog<unknown>>).refresh?.()
    }
    failOpens()
    await owned.rotate()
    await wal.append(2, { key: 'k' })
    expect([await wal.version('k'), await dataOf(wal), health(wal).ok]).toEqual([2, [1, 2], true])
  })

  it('keeps tails open through a shortage of descriptors', async () => {
    const { wal, owned, failOpens } = await open()
    const tailed = [wal.tail({ to: 2 }).toArray(), wal.tail({ key: 'k', to: 2 }).toArray()]
    await owned.append(1, { key: 'k' })
    await owned.rotate()
    await wal.version('k')
    failOpens('EMFILE')
    await wal.append(2, { key: 'k' })
    await (internalsOf(wal)!.log as Partial<FollowLog<unknown>>).refresh?.()
    failOpens()
    for (const entries of tailed) expect(indexesOf(await entries)).toEqual([1, 2])
  })
})

describe.runIf(CAN_SHARE).each(ROLES.slice(1))('a tail in %s', role => {
  it.each([{}, { key: 'k' }])('waits for a descriptor to open a segment, with %j', async options => {
    const { wal, failOpens } = await openInRole(role, { encoding: json(), segmentMaxBytes: 16 << 10 })
    for (let i = 0; i < 8; i++) await wal.append('x'.repeat(8000), { key: 'k' })
    await wal.lastSequence('any')
    const retry = vi.spyOn(internalsOf(wal)!.log as FollowLog<unknown>, 'waitToRetry')
    failOpens('EMFILE')
    const tailed = wal.tail({ ...options, to: 8 }).toArray()
    await Promise.race([tailed, eventually(() => expect(retry).toHaveBeenCalled())])
    failOpens()
    expect(indexesOf(await tailed)).toEqual(numbers(8))
  })

  it('finishes after close() if it is behind, unread, or closes the log itself', async () => {
    const { wal, owned } = await openInRole(role, { encoding: json() })
    const [unread, closing] = [wal.tail(), wal.tail({ chunkMaxEntries: 1 })]
    for (const n of numbers(20)) await (n % 7 ? wal.append(n) : owned.rotate().then(() => wal.append(n)))
    const seen: number[] = []
    for await (const { index } of closing) {
      if (seen.push(index) === 3) await wal.close()
      expect(closing.nextIndex).toBe(index + 1)
    }
    expect([seen, indexesOf(await unread.toArray())]).toEqual([numbers(20), numbers(20)])
  })

  it('finishes after close() if it is far behind, and with a key fails instead of ending early', async () => {
    const { wal, owned } = await openInRole(role, { encoding: json() })
    await Promise.all(numbers(600).map(n => wal.append(n, { key: 'k' })))
    await owned.rotate()
    const [tail, keyed] = [wal.tail({ chunkMaxEntries: 1 }), wal.tail({ chunkMaxEntries: 1, key: 'k' })]
    await wal.close()
    expect(indexesOf(await tail.toArray())).toEqual(numbers(600))
    await walError(keyed.toArray(), 'WAL_CLOSED')
  })
})
