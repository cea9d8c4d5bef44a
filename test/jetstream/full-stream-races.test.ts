import { jetstreamManager } from '@nats-io/jetstream'
import type { NatsConnection } from '@nats-io/nats-core'
import { describe, expect, it } from 'vitest'
import type { Wal } from '../../src/core/types.js'
import { LOCK_LEASE_MS } from '../../src/jetstream/settings.js'
import { sleep } from '../../src/util/timers.js'
import { deferred } from '../../src/util/waiters.js'
import { appendEach, range } from '../contract/fixture.js'
import { walError } from '../helpers/waiting.js'
import { Gate, intercept, jsonResponse, STREAM_FULL } from './connections.js'
import { makeFull, openFollower, openWriter, startNodes, storedData, uniqueName } from './helpers.js'
import { oneServer } from './one-server.js'

const isWrite = (subject: string) => /^wal\..*\.(log|ctl|parked)/.test(subject)
const isUpdate = (subject: string) => subject.includes('.STREAM.UPDATE.')

describe('a full stream', () => {
  const nats = oneServer()

  /** Creates a log with the entries '1' to '4'. The returned connection rejects writes while `stream.isFull` is set. */
  async function createFullLog() {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    await appendEach(wal, '1', '2', '3', '4')
    await wal.close()
    const stream = { isFull: true }
    const full = intercept(nats.nc, async (subject, send) => (stream.isFull && isWrite(subject) ? STREAM_FULL : send()))
    return { name, stream, full }
  }

  /** Delays one stream update on `slow` until a rival has opened the log and changed it, or has had to wait. */
  function raceWithUpdate(full: NatsConnection, name: string, change: (wal: Wal<string>) => Promise<void>) {
    const refused = deferred<void>()
    const rivalConnection = intercept(full, async (subject, send) => {
      const response = await send()
      if (subject.includes('.CONSUMER.CREATE.') && 'error' in response.json<object>()) refused.resolve()
      return response
    })
    const race = { isArmed: false, rival: undefined as Promise<void> | undefined }
    const slow = intercept(full, async (subject, send) => {
      if (race.isArmed && isUpdate(subject) && race.rival === undefined) {
        race.rival = openWriter(rivalConnection, name).then(change)
        await Promise.race([race.rival, refused.promise])
      }
      return send()
    })
    return { slow, race }
  }

  describe.each([
    ['truncateBefore()', (wal: Wal<string>) => wal.truncateBefore(4), ['4']],
    ['truncateAfter()', (wal: Wal<string>) => wal.truncateAfter(1), ['1']],
    ['reset()', (wal: Wal<string>) => wal.reset(10), []],
  ])('keeps the %s of a new writer', (_, change, expected) => {
    it('if an earlier takeover is delayed', async () => {
      const { name, full } = await createFullLog()
      const { slow, race } = raceWithUpdate(full, name, change)
      race.isArmed = true
      await openWriter(slow, name)
      await race.rival
      expect(await storedData(nats.nc, name)).toEqual(expected)
    })

    it('if a truncation by the old writer is delayed', async () => {
      const { name, full } = await createFullLog()
      const { slow, race } = raceWithUpdate(full, name, change)
      const old = await openWriter(slow, name)
      race.isArmed = true
      await old.truncateBefore(2)
      await race.rival
      expect(await storedData(nats.nc, name)).toEqual(expected.filter(data => data !== '1'))
    })
  })

  it('keeps the truncation of a new writer if the old one is delayed while it resumes', async () => {
    const { name, stream, full } = await createFullLog()
    const { slow, race } = raceWithUpdate(full, name, wal => wal.truncateBefore(4))
    const refilling = intercept(slow, (subject, send) => {
      stream.isFull ||= isUpdate(subject)
      return send()
    })
    const old = await openWriter(refilling, name)
    stream.isFull = false
    race.isArmed = true
    await walError(old.append('5'), 'WAL_FAILED')
    await race.rival
    expect(await storedData(nats.nc, name)).toEqual(['4'])
  })

  it('accepts appends again after a takeover has lost the race and crashed', async () => {
    const { name, full } = await createFullLog()
    const wal = await openWriter(nats.nc, name, { timeoutMs: 40_000 })
    const crash = new AbortController()
    const crashing = intercept(full, async (subject, send) => {
      if (!isUpdate(subject)) return send()
      await wal.append('5')
      await send()
      crash.abort()
      return new Promise(() => {})
    })
    await expect(openWriter(crashing, name, { signal: crash.signal })).rejects.toThrow('aborted')
    expect(await wal.append('6')).toBe(6)
    expect(await storedData(nats.nc, name)).toEqual(range(1, 6).map(String))
  })

  it.each(['.CONSUMER.CREATE.', '.STREAM.UPDATE.'])(
    'does not wait for its own lock if a %s response is lost',
    async call => {
      const { name, full } = await createFullLog()
      let calls = 0
      let refusals = 0
      const lossy = intercept(full, async (subject, send) => {
        const response = await send()
        if (subject.includes('.CONSUMER.CREATE.') && 'error' in response.json<object>()) refusals++
        if (subject.includes(call) && calls++ === 0) throw new Error('timeout')
        return response
      })
      await (await openWriter(lossy, name)).truncateBefore(4)
      expect([refusals, await storedData(nats.nc, name)]).toEqual([0, ['4']])
    },
  )

  it('keeps the lock while the update of a retried takeover may still arrive', async () => {
    const { name, full } = await createFullLog()
    const wal = await openWriter(nats.nc, name)
    const stop = new AbortController()
    let updates = 0
    const lossy = intercept(full, async (subject, send) => {
      if (updates === 2 && subject.includes('.CONSUMER.')) stop.abort(new Error(subject))
      if (!isUpdate(subject)) return send()
      if (++updates === 2) throw new Error('timeout')
      // Makes the first takeover lose the race.
      await wal.append('5')
      return send()
    })
    await expect(openWriter(lossy, name, { signal: stop.signal })).rejects.toThrow('.CONSUMER.CREATE.')
  })

  it('neither uses nor deletes a lock that is about to expire', async () => {
    const { name, full } = await createFullLog()
    const stop = new AbortController()
    let isLocked = false
    const stalled = intercept(full, async (subject, send) => {
      if (!isUpdate(subject) && !subject.includes('.CONSUMER.')) return send()
      if (isLocked) stop.abort(new Error(subject))
      stop.signal.throwIfAborted()
      isLocked = true
      return sleep(LOCK_LEASE_MS / 2 + 100, await send())
    })
    const opening = openWriter(stalled, name, { signal: stop.signal, timeoutMs: 60_000 })
    await expect(opening).rejects.toThrow('.CONSUMER.CREATE.')
  })

  it('reports an unconfirmed truncation as unknown even if the retry is refused', async () => {
    const { name, full } = await createFullLog()
    let updates = 0
    const failing = intercept(full, async (subject, send) => {
      if (isUpdate(subject)) updates++
      if (updates < 2) return send()
      if (subject.includes('.STREAM.INFO.')) throw new Error('timeout')
      const error = { code: 400, err_code: 10026, description: 'maximum consumers limit reached' }
      return subject.includes('.CONSUMER.CREATE.') ? jsonResponse({ error }) : send()
    })
    await walError((await openWriter(failing, name)).truncateBefore(4), 'WAL_OUTCOME_UNKNOWN')
    expect(await storedData(nats.nc, name)).toEqual(['4'])
  })

  it('does not mistake a truncation in progress for a takeover of a new log', async () => {
    const name = uniqueName()
    const reads = new Gate()
    let read: Promise<unknown> | undefined
    const connection = intercept(nats.nc, async (subject, send) => {
      if (subject.includes('.DIRECT.GET.')) await reads.pass()
      if (subject.includes('.CONSUMER.DELETE.') && wal.firstIndex > 1) {
        // The read finds its entry purged and checks who owns the log.
        reads.open()
        await read
      }
      return read !== undefined && isWrite(subject) ? STREAM_FULL : send()
    })
    const wal = await openWriter(connection, name, { readCacheBytes: 1 })
    await appendEach(wal, '1', '2', '3')
    reads.isClosed = true
    read = wal.get(1).catch(error => error)
    await wal.truncateBefore(2)
    await wal.truncateBefore(3)
    expect(await read).toMatchObject({ code: 'WAL_TRUNCATED' })
    read = undefined
    expect(await wal.append('4')).toBe(4)
  })

  it('does not reject a stored truncation because the subjects cannot be restored', async () => {
    const { name, stream, full } = await createFullLog()
    const refusal = jsonResponse({ error: { code: 400, err_code: 10003, description: 'bad request' } })
    const connection = intercept(full, async (subject, send) =>
      !stream.isFull && isUpdate(subject) ? refusal : send(),
    )
    const wal = await openWriter(connection, name)
    stream.isFull = false
    await wal.truncateAfter(2)
    expect(await storedData(nats.nc, name)).toEqual(['1', '2'])
  })
})

it.each([1, 3])('keeps every acknowledged truncation when writers compete for a full log on %i nodes', async count => {
  const connections = (await startNodes(count)).map(({ nc }) => nc)
  const nc = connections[0]!
  const first = await openWriter(nc, 'log', { requestTimeoutMs: 1500 })
  await first.appendBatch(range(1, 100).map(String))
  await makeFull(nc, 'log')
  let firstIndex = 1
  let lastIndex = 100
  const compete = async (connection: NatsConnection) => {
    const wal = await openWriter(connection, 'log')
    await wal.truncateAfter(wal.lastIndex - 1)
    lastIndex--
    await wal.truncateBefore(wal.firstIndex + 1)
    firstIndex++
  }
  for (const round of range(1, 3)) {
    const results = await Promise.allSettled(range(1, 4).map(n => compete(connections[n % count]!)))
    for (const result of results)
      if (result.status === 'rejected') expect(result.reason).toMatchObject({ fenced: true })
    expect(firstIndex).toBeGreaterThan(round)
    expect(await openFollower(nc, 'log')).toMatchObject({ firstIndex, lastIndex })
  }
  expect(await storedData(nc, 'log')).toEqual(range(firstIndex, lastIndex).map(String))
  const { streams } = await jetstreamManager(nc)
  expect((await streams.info('WAL_log')).state.consumer_count).toBe(0)
})
