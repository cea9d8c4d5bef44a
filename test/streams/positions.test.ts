import { firstValueFrom, retry, skipWhile } from 'rxjs'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { Follower } from '../../src/common/backend/log.js'
import { WalError } from '../../src/common/errors.js'
import { internalsOf } from '../../src/common/internals.js'
import type { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { followWal, openWal, text } from '../../src/index.js'
import { consume } from '../../src/rxjs.js'
import { deferred } from '../../src/util/waiters.js'
import { fill, indexes, open, runUntil } from '../helpers/consumers/logs.js'
import { expectResume, REPLACED } from '../helpers/readers/resume.js'
import { walError } from '../helpers/waiting.js'

const KEYED = { key: 'a' }

async function follow(directory: string, fs: SimulatedFileSystem) {
  const follower = await followWal(directory, { fileSystem: fs, encoding: text(), pollIntervalMs: 60_000 })
  onTestFinished(() => follower.close())
  return follower
}

describe('a position on a follower', () => {
  /** The follower cannot see the entry at `position` until the writer syncs. */
  async function lagging() {
    const { wal, fs } = await open({ sync: 'never' })
    await wal.appendBatch(['1', '2'], KEYED)
    await wal.sync()
    const follower = await follow(wal.directory, fs)
    await wal.truncateAfter(1)
    await wal.appendBatch(['new 2', '3'], KEYED)

    // A read polls the writer a fixed number of times before it calls catchUp(), so no deadline fits every machine.
    const called = deferred<void>()
    const backend = internalsOf(follower)!.log.follower as Required<Follower>
    const original = backend.catchUp.bind(backend)
    const catchUp = vi.spyOn(backend, 'catchUp').mockImplementation(signal => {
      called.resolve()
      return original(signal)
    })
    return { wal, follower, catchUp, catchingUp: called.promise, position: await wal.entryId(2) }
  }

  it('waits for an entry of a new epoch that the writer has not synced yet', async () => {
    const { wal, follower, catchingUp, position } = await lagging()
    const read = expectResume(follower, position, [3], '/own')
    await Promise.all([read, catchingUp.then(() => wal.sync())])
  })

  it('is not reported as lost if the follower cannot catch up', async () => {
    const { follower, catchUp, position } = await lagging()
    catchUp.mockRejectedValue(new WalError('WAL_TIMEOUT', 'The writer is frozen.'))
    await expectResume(follower, position, { code: 'WAL_TIMEOUT' }, '/own')
  })

  it('stops waiting at an abort or close()', async () => {
    const { follower, position } = await lagging()
    const from = { position }
    const stop = new AbortController()
    const aborted = follower.tail({ from, signal: stop.signal }).next()
    stop.abort('stop')
    await expect(aborted).rejects.toBe('stop')

    const [tail, finite] = [follower.tail({ from }), follower.tail({ from, to: 3 })]
    expect(tail.nextIndex).toBe(3)
    await Promise.all([walError(finite.next(), 'WAL_CLOSED'), follower.close()])
    expect(await tail.toArray()).toEqual([])
  })

  it('fails a replay that is waiting at close(), and a tail that is opened after it', async () => {
    const { follower, position } = await lagging()
    const from = { position }
    await Promise.all([walError(follower.replay({ from }).next(), 'WAL_CLOSED'), follower.close()])
    await walError(follower.tail({ from }).next(), 'WAL_CLOSED')
  })

  it('gives a tail that had to wait the usual nextIndex, caughtUp and return()', async () => {
    const { wal, follower, position } = await lagging()
    const tail = follower.tail({ from: { position } })
    await Promise.all([tail.next(), wal.sync()])
    expect([tail.nextIndex, tail.caughtUp, follower.stats().cursors]).toEqual([4, true, 1])
    await tail.return?.()
    expect(follower.stats().cursors).toBe(0)
  })

  it.each(['tail', 'event stream'])('stops polling the writer once its %s is aborted', async reader => {
    const { follower, catchUp, catchingUp, position } = await lagging()
    const stop = new AbortController()
    const options = { from: { position }, signal: stop.signal }
    const reading = reader === 'tail' ? follower.tail(options) : follower.readable({ ...options, as: 'sse' })
    const aborted = expect(reading.toArray()).rejects.toMatchObject({ name: 'AbortError' })
    await catchingUp
    stop.abort()
    await aborted
    await expect(catchUp.mock.results[0]!.value).rejects.toMatchObject({ name: 'AbortError' })
  })
})

describe('a position', () => {
  it('is refused by a restored log and its follower, before and after its index is reused', async () => {
    const { wal, fs } = await open()
    const kept = await wal.entryId(await wal.append('1', KEYED))
    await wal.backup('/backup')
    const lost = await wal.entryId(await wal.append('2', KEYED))

    const restored = await openWal('/backup', { fileSystem: fs, encoding: text() })
    onTestFinished(() => restored.close())
    const logs = [restored, await follow(restored.directory, fs)]
    for (const log of logs) await expectResume(log, lost, REPLACED, '/own')
    await restored.appendBatch(['new 2', '3'], KEYED)
    for (const log of logs) {
      await expectResume(log, lost, REPLACED, '/own')
      await log.catchUp()
      await expectResume(log, kept, [2, 3], '/own')
    }
  })

  it('must be well-formed, and cannot be combined with reverse', async () => {
    const { wal } = await open()
    const position = await wal.entryId(await wal.append('1'))
    const invalid = expect.objectContaining({ code: 'WAL_INVALID_OPTION' })
    expect(() => wal.replay({ from: { position }, reverse: true })).toThrow(invalid)
    expect(() => wal.tail({ from: { position: '1' } })).toThrow(invalid)
    expect(() => wal.tail({ from: { position, timestamp: 0 } })).toThrow(invalid)
    expect(() => wal.consumer('view', { from: { position: undefined! } })).toThrow(TypeError)
  })

  it('limits how far back the client of an event stream can resume', async () => {
    const { wal } = await open()
    await fill(wal, 4)
    const options = { as: 'sse', live: false, from: { position: await wal.entryId(2) } } as const
    const resume = async (index: number) =>
      wal.readable({ ...options, lastEventId: await wal.entryId(index) }).toArray()
    await walError(resume(1), 'WAL_TRUNCATED')
    expect((await resume(3)).join('').match(/"e\d"/g)).toEqual(['"e4"'])
  })

  it.each([1, 3])('replaces the checkpoint %i of a consumer that is not active', async checkpoint => {
    const { wal } = await open()
    await fill(wal, 4)
    await wal.consumer('view').checkpoint(checkpoint)
    const from = { position: await wal.entryId(2) }
    const consumer = wal.consumer('view', { from })
    const running = runUntil(consumer, 4)
    expect(() => wal.consumer('view', { from })).toThrow(expect.objectContaining({ code: 'WAL_CONSUMER_ACTIVE' }))
    expect(await running).toEqual([3, 4])
    expect(consumer.position).toBe(await wal.entryId(4))
  })

  it('still applies to a consume() whose first subscription has delivered nothing', async () => {
    const { wal } = await open()
    await fill(wal, 3)
    const handler = vi.fn()
    const progress = consume(wal, 'view', handler, { from: { position: await wal.entryId(2) } })
    progress.subscribe().unsubscribe()
    await firstValueFrom(progress.pipe(skipWhile(({ lagEntries }) => lagEntries > 0)))
    expect(handler.mock.calls.flatMap(([entries]) => indexes(entries))).toEqual([3])
    await wal.close()
  })

  it('does not rewind a consume() that is retried', async () => {
    const { wal } = await open()
    await fill(wal, 3)
    const seen: number[] = []
    const handler = ({ firstIndex }: { firstIndex: number }) => {
      if (seen.push(firstIndex) === 2) throw new Error('The database is down')
    }
    const progress = consume(wal, 'view', handler, { from: { position: await wal.entryId(1) }, chunkMaxEntries: 1 })
    await firstValueFrom(
      progress.pipe(
        retry(1),
        skipWhile(({ lagEntries }) => lagEntries > 0),
      ),
    )
    expect(seen).toEqual([2, 3, 3])
  })
})
