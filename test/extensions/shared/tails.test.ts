import type { Readable } from 'node:stream'
import { describe, expect, it } from 'vitest'
import { internalsOf } from '../../../src/core/internals.js'
import type { SharedWal } from '../../../src/extensions/shared/index.js'
import type { FileLog } from '../../../src/file-log/file-log.js'
import type { Wal } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { until } from '../../helpers/waiting.js'
import { expectSelectiveWakeUps } from '../../streams/sleeping-tails.js'
import { sharedFixture } from './helpers.js'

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

  it('start at the call, even if the request has to wait', async () => {
    const { share } = sharedFixture()
    const owned = deferred<Wal<unknown>>()
    await share({ onOwner: wal => owned.resolve(wal) })
    const [owner, other] = [await owned.promise, await share()]
    await owner.appendBatch(['old', 'old'])
    await (internalsOf(owner)!.log as FileLog<never, unknown>).flushWatermark()

    // These fill the window of requests, so the question for the end leaves only after their commit.
    const large = [0, 1, 2].map(() => other.append('x'.repeat(3 << 20)))
    expect(await firstIndex(fromEnd(other))).toBe(3)
    await Promise.all(large)
  })

  it('do not include an append that was acknowledged just before', async () => {
    const wal = await sharedFixture().share()
    for (let i = 0; i < 20; i++) {
      await wal.append('old')
      const first = firstIndex(fromEnd(wal))
      expect(await wal.append('new')).toBe(await first)
    }
  })
})
