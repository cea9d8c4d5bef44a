import { Socket } from 'node:net'
import type { Readable } from 'node:stream'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import { internalsOf } from '../../../src/common/internals.js'
import type { SharedWal } from '../../../src/extensions/shared/index.js'
import { ReadBarrier } from '../../../src/extensions/shared/reads.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import type { Wal } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { deferred } from '../../../src/util/waiters.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { expectSelectiveWakeUps } from '../../helpers/readers/sleeping-tails.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { until } from '../../helpers/waiting.js'

describe.runIf(CAN_SHARE)('a tail with keyPrefix on a shared log', () => {
  it.each(['the owner', 'another member'])('is not woken for other keys in %s', async where => {
    const { share } = sharedFixture()
    const [owner, other] = [await share(), await share()]
    await expectSelectiveWakeUps(other, where === 'the owner' ? owner : other)
  })

  it('gets its entries across a handover, and the last one when its member closes', async () => {
    const { share } = sharedFixture()
    const [owner, other] = [await share(), await share()]
    const reads = [owner, other].map(wal => wal.tail({ keyPrefix: 'a/' }).toArray())
    for (const key of ['b/1', 'a/1', 'b/1']) await other.append(0, { key })
    await owner.close()
    for (const key of ['b/1', 'a/2']) await other.append(0, { key })
    await other.close()

    const keys = (await Promise.all(reads)).map(entries => entries.map(({ key }) => key))
    expect(keys).toEqual([['a/1'], ['a/1', 'a/2']])
  })
})

describe.runIf(CAN_SHARE)('a tail with a key on a shared log', () => {
  it('does not block close() if the last entries have other keys', async () => {
    const { share } = sharedFixture()
    const [owner, other] = [await share(), await share()]
    await owner.append(0, { key: 'a' })
    const tail = other.tail({ key: 'a' })
    const read = tail.toArray()
    await until(() => tail.caughtUp)

    // The member needs several reads for these, so it is still reading them when close() ends the tail.
    await Promise.all(Array.from({ length: 100 }, () => owner.append('x'.repeat(30_000), { key: 'b' })))
    await other.close()
    expect(await read).toMatchObject([{ key: 'a' }])
  })

  it('does not see a key restart at version 1 before it sees the removal of the earlier versions', async () => {
    const watch = vi.spyOn(nodeFileSystem as Required<FileSystem>, 'watch').mockReturnValue(() => undefined)
    onTestFinished(() => watch.mockRestore())
    const { share } = sharedFixture()
    const owned = deferred<Wal<unknown>>()
    await share({ onOwner: wal => owned.resolve(wal) })
    const [owner, other] = [await owned.promise, await share()]
    await other.get(await other.append('old', { key: 'a' }))
    const { log } = internalsOf(other)!
    const ranges: number[][] = []
    log.events.on('commit', () => ranges.push([log.firstIndex, log.lastIndex]))

    await owner.truncateBefore(2)
    await owner.append('new', { key: 'a' })
    expect(await other.tail({ key: 'a', to: 2 }).toArray()).toMatchObject([{ index: 2, version: 1 }])
    expect(ranges).toEqual([[2, 2]])
  })
})

describe.runIf(CAN_SHARE)('a tail with an end on a shared log', () => {
  it.each([{}, { from: { timestamp: 0 } }, { key: 'a', from: 'start' }] as const)(
    'fails if its entries are replaced before the owner answers: %j',
    async options => {
      const { share } = sharedFixture()
      const owned = deferred<Wal<unknown>>()
      await share({ onOwner: wal => owned.resolve(wal) })
      const [owner, other] = [await owned.promise, await share()]
      await other.append('old', { key: 'a' })
      const pass = vi.spyOn(ReadBarrier.prototype, 'pass')
      onTestFinished(() => pass.mockRestore())
      pass.mockImplementationOnce(async function (this: ReadBarrier<unknown>) {
        await owner.truncateBefore(await owner.append('new', { key: 'a' }))
        return this.pass()
      })
      await expect(other.tail({ ...options, to: 1 }).toArray()).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    },
  )
})

describe.runIf(CAN_SHARE)('a tail from the end of a shared log', () => {
  it('survives the truncation of entries that it has not delivered', async () => {
    const { share } = sharedFixture()
    const owned = deferred<Wal<unknown>>()
    const wal = await share({ onOwner: wal => owned.resolve(wal) })
    await wal.appendBatch(['kept', 'removed'])
    await using tail = wal.tail({ from: 'end' })
    const next = tail.next()
    await until(() => tail.caughtUp)

    await (await owned.promise).truncateAfter(1)
    await wal.append('new')
    expect((await next).value).toMatchObject({ index: 2, data: 'new' })
  })
})

describe.runIf(CAN_SHARE)('a read with an end on a shared log', () => {
  it('fails if the owner replaces and erases a value that it has not reached', async () => {
    const { share } = sharedFixture()
    const owned = deferred<Wal<unknown>>()
    await share({ onOwner: wal => owned.resolve(wal) })
    const [owner, other] = [await owned.promise, await share()]
    await owner.append('old value', { key: 'user' })
    const reads = [other.replay(), other.tail({ from: 1, to: 1 })]
    // Both cursors are open once a later read has returned.
    await other.version('user')

    await owner.append('new value', { key: 'user', deletes: 'earlier' })
    await owner.compact()
    for (const read of reads) await expect(read.toArray()).rejects.toMatchObject({ code: 'WAL_TRUNCATED', index: 1 })
  })
})

describe.runIf(CAN_SHARE).each(['entries', 'sse'] as const)('%s from the end of a shared log', as => {
  const fromEnd = (wal: SharedWal<unknown>): Readable =>
    as === 'sse' ? wal.readable({ as, from: 'end' }) : wal.readable({ from: 'end' })

  async function firstIndex(stream: Readable): Promise<number | undefined> {
    for await (const chunk of stream) {
      const index: number = chunk.index ?? Number(/"index":(\d+)/.exec(chunk)?.[1])
      if (index > 0) return index
    }
    return undefined
  }

  async function members() {
    const { share } = sharedFixture()
    const owned = deferred<Wal<unknown>>()
    const first = await share({ onOwner: wal => owned.resolve(wal) })
    return { first, owner: await owned.promise, other: await share() }
  }

  const flushWatermark = (owner: Wal<unknown>) => (internalsOf(owner)!.log as FileLog<never, unknown>).flushWatermark()

  it('start at the call, even if the owner commits before it reads the request', async () => {
    const { first, owner, other } = await members()
    for (const wal of [first, other]) {
      await wal.append('old')
      // What is written stays in the socket until the entry is committed.
      const unread: (() => unknown)[] = []
      const write = vi.spyOn(Socket.prototype, 'write').mockImplementation(function (this: Socket, frame) {
        return unread.push(() => this.write(frame)) > 0
      })
      const stream = fromEnd(wal)
      const index = await owner.append('new').finally(() => write.mockRestore())
      for (const deliver of unread) deliver()
      await wal.append('later')
      expect(await firstIndex(stream)).toBe(index)
    }
  })

  it('start at the call during a handover', async () => {
    const { first, other } = await members()
    await other.append('old')
    const closed = first.close()
    await until(() => !first.isOwner)
    const [appended, stream] = [other.append('new'), fromEnd(other)]
    await Promise.all([closed, appended, other.append('later')])
    expect(await firstIndex(stream)).toBe(2)
  })

  it('start after a truncation that the process has not seen', async () => {
    const watch = vi.spyOn(nodeFileSystem as Required<FileSystem>, 'watch').mockReturnValue(() => undefined)
    onTestFinished(() => watch.mockRestore())
    const { owner, other } = await members()
    await other.get((await other.appendBatch([1, 2, 3, 4])).lastIndex)
    await owner.truncateAfter(1)
    const large = [0, 1, 2, 3, 4].map(() => other.append('x'.repeat(2 << 20)))
    expect(await firstIndex(fromEnd(other))).toBe(2)
    await Promise.all(large)
  })

  it('start at the call, even if the request has to wait', async () => {
    const { owner, other } = await members()
    await owner.appendBatch(['old', 'old'])
    await flushWatermark(owner)

    // These fill the window of requests, so the question for the end leaves only after their commit.
    const large = [0, 1, 2].map(() => other.append('x'.repeat(3 << 20)))
    expect(await firstIndex(fromEnd(other))).toBe(3)
    await Promise.all(large)
  })

  it('do not include an entry that was acknowledged just before, although the watermark is not due', async () => {
    const { share } = sharedFixture()
    const owned = deferred<Wal<unknown>>()
    const serve = (wal: Wal<unknown>) => ({ store: () => wal.append('old') })
    const first = await share({ onOwner: wal => owned.resolve(wal), serve })
    const [owner, other] = [await owned.promise, await share()]
    const cases = [
      [() => first.append('old'), other],
      [() => (first as SharedWal<unknown, unknown, ReturnType<typeof serve>>).call('store'), other],
      [() => owner.append('old'), first],
    ] as const
    // The owner now takes its last write of the watermark for a future one, and postpones the next.
    await first.append('old')
    const clock = vi.spyOn(systemClock, 'monotonic').mockReturnValue(-1_000_000)
    onTestFinished(() => clock.mockRestore())
    for (const [write, wal] of cases) {
      await write()
      // This keeps the request from leaving at once.
      const large = wal.append('x'.repeat(5 << 20))
      const index = firstIndex(fromEnd(wal))
      expect(await index).toBe(await large)
    }
  })
})

describe.runIf(CAN_SHARE)('a replay of a shared log at its limit', () => {
  it('does not start in a segment that retention is about to delete', async () => {
    const { share } = sharedFixture()
    const owned = deferred<Wal<unknown>>()
    await share({ retention: { maxSegments: 2 }, onOwner: wal => owned.resolve(wal) })
    const [owner, other] = [await owned.promise, await share()]
    for (let round = 0; round < 4; round++) {
      await other.appendBatch([1, 2])
      // Unlike rotate(), its event does not wait for retention.
      void owner.rotate()
      await new Promise(resolve => owner.once('rotate', resolve))
      const [first] = await other.replay({ limit: 1 }).toArray()
      expect(first!.index).toBe(2 * round + 1)
    }
  })
})
