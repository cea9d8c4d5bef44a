import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { MsgHdrsImpl, type NatsConnection } from '@nats-io/nats-core'
import { describe, expect, it, onTestFinished } from 'vitest'
import { text } from '../../../src/codec/encodings/encoding.js'
import type { Wal } from '../../../src/common/types/log.js'
import { health, openWal } from '../../../src/index.js'
import { Gate, intercept } from '../../helpers/jetstream/connections.js'
import {
  eventually,
  logStreamConfig,
  noPeriodicCheck,
  openFollower,
  openWriter,
  patientRequest,
  startNodes,
  storedData,
  uniqueName,
} from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { collectData, range } from '../../helpers/log-fixture.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { rejection, walError } from '../../helpers/waiting.js'

const nats = oneServer()
/** Every entry is a message, and a full window of them is in flight. */
const pipelined = { frameMaxBytes: 1 }

async function fixture(connection = nats.nc) {
  const name = uniqueName()
  const { streams } = await jetstreamManager(connection)
  await streams.add(logStreamConfig(name))
  const warnings: object[] = []
  const warn = (fields: object, message: string) => void (message.includes('stray') && warnings.push(fields))
  return {
    name,
    warnings,
    logger: { debug() {}, info() {}, warn, error() {} },
    publish: (kind: string, data: string | Uint8Array = 'hello') =>
      patientRequest(connection, `wal.${name}.${kind}`, data),
    message: async (seq: number) => Buffer.from((await streams.getMessage(`WAL_${name}`, { seq }))!.data),
    lastSeq: async () => (await streams.info(`WAL_${name}`)).state.last_seq,
    remove: (seq: number) => streams.deleteMessage(`WAL_${name}`, seq),
  }
}

describe.each(['log', 'ctl'])('a stray message on the subject %s', kind => {
  it('is passed over and reported by followers and by the next writer', async () => {
    const { name, publish, logger, warnings } = await fixture()
    const first = await openWriter(nats.nc, name)
    await first.appendBatch(['a', 'b'])
    await first.close()
    for (const data of ['hello', '', Buffer.alloc(64), JSON.stringify({ text: 'x'.repeat(100) })])
      await publish(kind, data)

    expect(await storedData(nats.nc, name, { logger })).toEqual(['a', 'b'])
    const wal = await openWriter(nats.nc, name, { logger, takeOver: false })
    expect([wal.recoveryReport.clean, await wal.append('c')]).toEqual([true, 3])
    expect(await storedData(nats.nc, name, { logger })).toEqual(['a', 'b', 'c'])
    const warning = { log: `jetstream/${name}`, subject: `wal.${name}.${kind}`, firstSeq: 4, lastSeq: 7 }
    expect(warnings).toEqual([warning, warning])
  })

  it('does not prevent the creation of a log', async () => {
    const { name, publish } = await fixture()
    await publish(kind)
    await publish('log')
    await walError(openFollower(nats.nc, name), 'WAL_NOT_FOUND')
    const waiting = openFollower(nats.nc, name, { waitForLog: true, pollIntervalMs: 10 })

    const wal = await openWriter(
      beforeFirstWrite('.ctl', () => publish(kind)),
      name,
    )
    expect(await wal.append('a')).toBe(1)
    await (await waiting).waitForCommit(1)
  })

  it('does not disturb an open writer, a tail, reads, truncation or a backup', async () => {
    const { name, publish } = await fixture()
    const wal = await openWriter(nats.nc, name, { readCacheBytes: 1 })
    const follower = await openFollower(nats.nc, name, { pollIntervalMs: 5, readCacheBytes: 1 })
    const tail = collectData(follower.tail({ to: 6 }))
    const data = range(1, 6).map(String)
    for (const item of data) {
      await publish(kind)
      await wal.append(item, { key: 'k' })
    }
    expect(await tail).toEqual(data)
    for (const index of [4, 1, 6, 3]) expect((await follower.get(index)).data).toBe(String(index))

    await publish(kind)
    await wal.truncateBefore(3)
    await publish(kind)
    expect([(await wal.verify()).ok, health(wal).ok, health(follower).ok]).toEqual([true, true, true])
    const parent = tempDirectory('strays')
    onTestFinished(() => rmSync(parent, { recursive: true }))
    const { directory } = await wal.backup(join(parent, 'backup'))
    await using backup = await openWal(directory, { encoding: text() })
    expect(await collectData(backup.replay())).toEqual(data.slice(2))

    await wal.close()
    const next = await openWriter(nats.nc, name)
    expect(next.recoveryReport.clean).toBe(true)
    expect(await collectData(next.replay({ key: 'k', from: 'start' }))).toEqual(data.slice(2))
  })

  describe('that displaces the first of several pipelined writes', () => {
    /** Stops the writer once the other writes are stored, before it learns of anything. */
    async function displace() {
      const log = await fixture()
      const responses = new Gate()
      const connection = intercept(nats.nc, async (subject, send) => {
        const response = await send()
        if (subject.endsWith('.log')) await responses.pass()
        return response
      })
      const wal = await openWriter(connection, log.name, { ...pipelined, ...noPeriodicCheck })
      await wal.append('a')

      responses.isClosed = true
      await log.publish(kind)
      const appends = ['b', 'c', 'd', 'e'].map(data => wal.append(data).catch(error => error))
      await eventually(() => responses.waiting >= 3)
      // The claim, 'a', the stray message, and at least 'c' and 'd'.
      expect(await log.lastSeq()).toBeGreaterThanOrEqual(5)
      await log.publish(kind)
      const resume = () => {
        responses.open()
        return Promise.all(appends)
      }
      return { ...log, resume }
    }

    it('hides those writes, and the writer stores them all again', async () => {
      const { name, resume } = await displace()
      const follower = await openFollower(nats.nc, name)
      expect(follower.lastIndex).toBe(1)
      const tail = collectData(follower.tail({ to: 5 }))

      expect(await resume()).toEqual([2, 3, 4, 5])
      expect(await tail).toEqual([...'abcde'])
      expect(await storedData(nats.nc, name)).toEqual([...'abcde'])
    })

    it.runIf(kind === 'ctl')('hides those writes from a follower if a claim purges it during the read', async () => {
      const { name, message, resume } = await displace()
      const isPurged = () =>
        message(3)
          .then(() => false)
          .catch(() => true)
      const connection = intercept(nats.nc, async (_, send, payload) => {
        if (Buffer.from((payload as Buffer) ?? '').toString() === '{"seq":3}')
          while (!(await isPurged())) await openWriter(nats.nc, name)
        return send()
      })
      const follower = await openFollower(connection, name)
      expect([follower.lastIndex, await isPurged()]).toEqual([1, true])
      await resume()
    })

    it('lets a successor continue after the last acknowledged entry, and fences the writer', async () => {
      const { name, resume } = await displace()
      const successor = await openWriter(nats.nc, name)
      expect(await successor.append('x')).toBe(2)

      for (const error of await resume()) expect(error).toMatchObject({ code: 'WAL_FAILED', fenced: true })
      expect(await successor.append('y')).toBe(3)
      expect(await storedData(nats.nc, name)).toEqual([...'axy'])
    })
  })

  it('that arrives during a takeover leaves the old writer fenced', async () => {
    const { name, publish } = await fixture()
    const old = await openWriter(nats.nc, name, noPeriodicCheck)
    await old.append('a')
    const wal = await openWriter(
      beforeFirstWrite('.ctl', () => publish(kind)),
      name,
    )
    await publish(kind)

    expect(await rejection(old.append('lost'))).toMatchObject({ fenced: true })
    expect(await wal.append('b')).toBe(2)
    expect(await storedData(nats.nc, name)).toEqual(['a', 'b'])
  })
})

it('passes over a stray message with a header name that the NATS client rejects', async () => {
  const { name } = await fixture()
  const wal = await openWriter(nats.nc, name)
  await wal.append('a')
  // Other clients do not validate names.
  const fields = new MsgHdrsImpl()
  fields.headers.set('trace id', ['1'])
  await nats.nc.request(`wal.${name}.log`, 'hello', { headers: fields, timeout: 30_000 })

  expect(await storedData(nats.nc, name)).toEqual(['a'])
  await wal.append('b')
  expect(await storedData(nats.nc, name)).toEqual(['a', 'b'])
  const follower = await openFollower(nats.nc, name)
  for (const index of [1, 2]) expect((await follower.get(index)).index).toBe(index)
})

function beforeFirstWrite(suffix: string, action: () => Promise<unknown>): NatsConnection {
  let done: Promise<unknown> | undefined
  return intercept(nats.nc, async (subject, send) => {
    if (subject.endsWith(suffix)) done ??= action()
    await done
    return send()
  })
}

it('replaces an absent writer although stray messages keep arriving', async () => {
  const { name, publish } = await fixture()
  const crashed = await nats.server.connect()
  await (await openWriter(crashed, name)).append('a')
  await crashed.close()

  const standby = openWriter(nats.nc, name, { takeOver: false, lockTimeoutMs: Infinity, reconnectGraceMs: 600 })
  while (!(await Promise.race([standby, sleep(100)]))) await publish('log')
  expect(await (await standby).append('b')).toBe(2)
})

describe('the last message fails with WAL_CORRUPT, also behind a stray message, if it is', () => {
  const flip = (offset: number) => (frame: Buffer) => frame.map((byte, i) => (i === offset ? ~byte : byte))

  it.each([
    ['a frame with a damaged magic number', flip(0)],
    ['a frame with a damaged header', flip(20)],
    ['a frame with a damaged body', flip(70)],
    ['the start of a frame', (frame: Buffer) => frame.subarray(0, 10)],
  ])('%s', async (_, damage) => {
    const { name, publish, message } = await fixture()
    await (await openWriter(nats.nc, name, noPeriodicCheck)).append('a')
    await publish('log', damage(await message(2)))
    await publish('log')
    await walError(openFollower(nats.nc, name), 'WAL_CORRUPT')
    await walError(openWriter(nats.nc, name), 'WAL_CORRUPT')
  })

  it('an acknowledged write of which no byte is left', async () => {
    const { name, publish } = await fixture()
    const zeroing = intercept(nats.nc, (subject, send, payload) => {
      if (subject.endsWith('.log')) (payload as Buffer).fill(0)
      return send()
    })
    await (await openWriter(zeroing, name, noPeriodicCheck)).append('a').catch(() => undefined)
    await publish('log')
    await walError(openFollower(nats.nc, name), 'WAL_CORRUPT')
  })

  it('missing', async () => {
    const { name, publish, remove } = await fixture()
    await (await openWriter(nats.nc, name, noPeriodicCheck)).append('a')
    await publish('log')
    await remove(2)
    await walError(openWriter(nats.nc, name), 'WAL_CORRUPT')
  })
})

it('reports a lost message shortly before the end as a gap, and keeps the entries after it', async () => {
  const { name, publish, remove } = await fixture()
  const old = await openWriter(nats.nc, name, noPeriodicCheck)
  for (const data of 'abc') await old.append(data)
  await remove(3)
  await publish('log')

  const wal = await openWriter(nats.nc, name)
  expect(await walError(wal.get(2), 'WAL_CORRUPT')).toMatchObject({ firstIndex: 2, lastIndex: 2 })
  expect((await wal.get(3)).data).toBe('c')
})

it.each([1, 3])('stores exactly the acknowledged entries through takeovers on %i servers', async count => {
  const { nc } = (await startNodes(count))[0]!
  const name = uniqueName()
  let wal = await openWriter(nc, name, pipelined)
  const { subjects } = (await (await jetstreamManager(nc)).streams.info(`WAL_${name}`)).config
  const follower = await openFollower(nc, name, { pollIntervalMs: 5 })

  const acknowledged: string[] = []
  let appended = 0
  async function appendUntilFenced(writer: Wal<string>): Promise<never> {
    for (;;) {
      const data = String(appended++)
      if (appended % 37 === 0) nc.publish(subjects[appended % 2]!, 'hello')
      acknowledged[(await writer.append(data)) - 1] = data
    }
  }
  const tail = collectData(follower.tail({ to: 450 }))

  for (let round = 1; round <= 3; round++) {
    const errors = Promise.all(range(1, 12).map(() => rejection(appendUntilFenced(wal))))
    await eventually(() => acknowledged.length > 150 * round)
    wal = await openWriter(nc, name, pipelined)
    for (const error of await errors) expect(error).toMatchObject({ fenced: true })
  }
  expect(await storedData(nc, name)).toEqual(acknowledged)
  expect(await tail).toEqual(acknowledged.slice(0, 450))
})
