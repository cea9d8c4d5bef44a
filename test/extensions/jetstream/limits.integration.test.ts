import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { jetstream, jetstreamManager } from '@nats-io/jetstream'
import { Kvm } from '@nats-io/kv'
import type { NatsConnection } from '@nats-io/nats-core'
import { describe, expect, it, onTestFinished } from 'vitest'
import { text } from '../../../src/codec/encodings/encoding.js'
import type { Wal } from '../../../src/common/types/log.js'
import type { JetStreamWalOptions } from '../../../src/extensions/jetstream/index.js'
import { openJetStream } from '../../../src/extensions/jetstream/open.js'
import { appendLargest, deadLetterAll, expectLetterOf } from '../../helpers/dead-letters.js'
import { Gate, intercept, STREAM_FULL, withoutAnnouncements } from '../../helpers/jetstream/connections.js'
import {
  eventually,
  logStreamConfig,
  openFollower,
  openWriter,
  startNodes,
  startServer,
  storedData,
  uniqueName,
} from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { fill, range } from '../../helpers/log-fixture.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { walError } from '../../helpers/waiting.js'

const account = (limits: string) => ({
  config: `accounts { A { jetstream { ${limits} }, users: [{ user: a, password: a }] } }\nno_auth_user: a`,
})

/** Appends entries of one size until the log pauses. Returns the outcome of the append that is still pending. */
async function fillUp(wal: Wal<string>, bytes: number): Promise<{ pending: Promise<unknown> }> {
  const paused = new Promise(resolve => wal.once('pause', resolve))
  for (;;) {
    const pending = wal.append('x'.repeat(bytes)).catch(error => error)
    await Promise.race([pending, paused])
    if (wal.status === 'open') continue
    expect(wal.status).toBe('paused')
    return { pending }
  }
}

/** The clock of this writer stands still, so a pause ends only when the test calls resume() or frees space through it. */
async function openWithoutAutomaticRetry(nc: NatsConnection, name: string, options: Partial<JetStreamWalOptions>) {
  const all = { ...options, durability: 'quorum', encoding: text() } as const
  const wal = (await openJetStream(nc, name, all, new ManualClock())) as Wal<string, string>
  onTestFinished(() => wal.close().catch(() => undefined))
  return wal
}

describe('a log that reaches max_bytes', () => {
  const nats = oneServer()
  const options = { maxBytes: 200_000 }

  async function createFullLog(prepare?: (wal: Wal<string>) => Promise<unknown>, maxBytes = options.maxBytes) {
    const name = uniqueName()
    const wal = await openWriter(withoutAnnouncements(nats.nc), name, { maxBytes })
    await prepare?.(wal)
    return { name, wal, ...(await fillUp(wal, 500)) }
  }

  it('pauses, and resumes after truncateBefore()', async () => {
    const { name, wal, pending } = await createFullLog()
    expect(wal.stats().usedBytes).toBeGreaterThan(140_000)
    await walError(wal.append('rejected'), 'WAL_NO_SPACE')
    await walError(wal.resume(), 'WAL_NO_SPACE')
    await wal.truncateBefore(10)
    expect([await pending, wal.status]).toEqual([wal.lastIndex, 'open'])
    expect(await storedData(nats.nc, name)).toHaveLength(wal.lastIndex - 9)
  })

  it('can be opened repeatedly, and the old writer stays fenced when space is freed', async () => {
    const addProducers = (wal: Wal<string>) =>
      Promise.all(range(1, 400).map(n => wal.append('', { producer: { id: `${n}`.padEnd(60), sequence: 1 } })))
    const { name, wal, pending } = await createFullLog(addProducers, 260_000)
    const { committedIndex } = wal
    for (const _ of range(1, 14)) await openWriter(nats.nc, name)
    const last = await openWriter(nats.nc, name)
    await last.truncateBefore(committedIndex + 1)
    // The old writer's own retry may come first.
    await wal.resume().catch(() => undefined)
    expect(await pending).toMatchObject({ code: 'WAL_FAILED', fenced: true })
    expect([await last.append('new'), (await last.producers()).length]).toEqual([committedIndex + 1, 400])
    expect(await storedData(nats.nc, name)).toEqual(['new'])
  })

  it('can be emptied after a small truncation has stored its producers', async () => {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name, { ...options, maxBytes: 1_000_000 })
    await Promise.all(range(1, 1000).map(n => wal.append('', { producer: { id: `${n}`.padEnd(120), sequence: 1 } })))
    const { pending } = await fillUp(wal, 10_000)
    const { committedIndex } = wal
    await wal.truncateBefore(2)
    await wal.truncateBefore(committedIndex + 1)
    expect(await pending).toBe(committedIndex + 1)
    expect(await storedData(nats.nc, name)).toHaveLength(1)
    expect(await (await openWriter(nats.nc, name)).producers()).toHaveLength(1000)
  })

  it('resumes after the limit is raised', async () => {
    const name = uniqueName()
    // resume() would share the result of an automatic retry that has read the old limit.
    const wal = await openWithoutAutomaticRetry(nats.nc, name, options)
    const { pending } = await fillUp(wal, 500)
    await (await jetstreamManager(nats.nc)).streams.update(`WAL_${name}`, { max_bytes: 300_000 })
    await wal.resume()
    expect(await pending).toBe(wal.lastIndex)
  })

  it('rejects a limit that is too small for the headroom, before it creates the stream', async () => {
    const name = uniqueName()
    await walError(openWriter(nats.nc, name, { maxBytes: 20_000 }), 'WAL_INVALID_OPTION')
    await walError(openWriter(nats.nc, name, { createIfMissing: false }), 'WAL_NOT_FOUND')
    await (await jetstreamManager(nats.nc)).streams.add({ ...logStreamConfig(name), max_bytes: 20_000 })
    expect((await walError(openWriter(nats.nc, name), 'WAL_INVALID_OPTION')).message).toContain('max_bytes')
  })
})

describe.each([
  ['the account quota', account('max_file: 1MB')],
  ['the server store', { jetstream: 'max_file_store: 1MB' }],
])('a log that fills %s', (_, serverOptions) => {
  const options = { requestTimeoutMs: 1000 }

  /** Takes 300 kB of the quota until the result is called. */
  async function occupy(nc: NatsConnection) {
    const { streams } = await jetstreamManager(nc)
    await streams.add({ name: 'other' })
    for (const _ of range(1, 3)) await jetstream(nc).publish('other', Buffer.alloc(100_000))
    return () => streams.delete('other')
  }

  it('pauses, cannot be opened, and resumes when there is space', async () => {
    const { nc } = await startServer(serverOptions)
    const free = await occupy(nc)
    // resume() would share the result of an automatic retry that began before there was space.
    const wal = await openWithoutAutomaticRetry(nc, 'full', options)
    for (const _ of range(1, 7)) await wal.append('x'.repeat(105_000))
    const { pending } = await fillUp(wal, 100)
    expect((await walError(openWriter(nc, 'full', options), 'WAL_NO_SPACE')).message).toContain('raise the limit')
    await free()
    await wal.resume()
    expect([await pending, (await storedData(nc, 'full')).length]).toEqual([wal.lastIndex, wal.lastIndex])
  })

  it.each(['retry', 'takeover'])('never exposes part of a batch that exceeds the limit, before a %s', async next => {
    const { nc } = await startServer({ ...serverOptions, maxPayload: '128KB' })
    const free = await occupy(nc)
    // An automatic retry would fill the freed space with another part of the batch.
    let wal = await openWithoutAutomaticRetry(nc, 'full', options)
    for (const _ of range(1, 5)) await wal.append('x'.repeat(100_000))
    const pending = wal.appendBatch(range(1, 4).map(n => `${n}`.repeat(100_000))).catch(error => error)
    await eventually(() => wal.status !== 'open')
    expect([wal.status, (await storedData(nc, 'full')).length]).toEqual(['paused', 5])
    await free()
    if (next === 'takeover') wal = await openWriter(nc, 'full', options)
    await wal.truncateBefore(4)
    await wal.appendBatch(['n', 'o'])
    expect(await pending).toMatchObject(next === 'takeover' ? { fenced: true } : { firstIndex: 6 })
    const expected = next === 'takeover' ? 'xxno' : 'xx1234no'
    expect((await storedData(nc, 'full')).map(data => data[0]).join('')).toBe(expected)
    for (const [i, letter] of [...expected].entries())
      expect((await (await openFollower(nc, 'full')).get(4 + i)).data[0]).toBe(letter)
  })
})

it('three nodes: a log that fills the server stores stays paused until their limit is raised', async () => {
  const nodes = await startNodes(3, { jetstream: 'max_file_store: 1MB' })
  const { nc } = nodes[0]!
  const wal = await openWriter(nc, 'full', { timeoutMs: 1e9 })
  const { pending } = await fillUp(wal, 100_000)
  const { committedIndex } = wal
  expect((await walError(wal.resume(), 'WAL_NO_SPACE')).message).toContain('10023')
  for (const { server } of nodes) await server.kill()
  await walError(wal.resume(), 'WAL_NO_SPACE')
  for (const { server } of nodes) {
    const path = join(server.directory, 'server.conf')
    writeFileSync(path, readFileSync(path, 'utf8').replace('max_file_store: 1MB', 'max_file_store: 10MB'))
    await server.start()
  }
  await eventually(() =>
    wal.resume().then(
      () => true,
      () => false,
    ),
  )
  expect(await pending).toBe(committedIndex + 1)
  expect(await storedData(nc, 'full')).toHaveLength(committedIndex + 1)
})

it('rejects a writer but serves followers if another stream fills the quota', async () => {
  const { nc } = await startServer(account('max_file: 1MB'))
  const wal = await openWriter(nc, 'small')
  await wal.append('a')
  await wal.close()
  await (await jetstreamManager(nc)).streams.add({ name: 'other' })
  for (let bytes = 1 << 19; bytes > 0; bytes >>= 1)
    await jetstream(nc)
      .publish('other', Buffer.alloc(bytes))
      .catch(() => {})
  expect((await walError(openWriter(nc, 'small'), 'WAL_NO_SPACE')).message).toContain('10002')
  expect(await storedData(nc, 'small')).toEqual(['a'])
})

it('stores checkpoints under max_bytes_required, and reports a missing maxBytes without retrying', async () => {
  const { nc } = await startServer(account('max_file: 2MB, max_bytes_required: true'))
  expect((await walError(openWriter(nc, 'log', { timeoutMs: 1e9 }), 'WAL_IO')).message).toContain('10113')
  const wal = await openWriter(nc, 'log', { maxBytes: 1_500_000 })
  await wal.append('a')
  await wal.consumer('view').checkpoint(1)
  expect((await openWriter(nc, 'log')).consumer('view').checkpointIndex).toBe(1)
})

it('stores a checkpoint without its hint, but with its failure, if the hint could fill the bucket', async () => {
  const { nc } = await startServer()
  await new Kvm(nc).create('WALC_log', { max_bytes: 2048 })
  const wal = await openWriter(nc, 'log')
  await wal.appendEntries(range(1, 400).map(n => ({ key: `k${n}`, data: 'hook' })))
  const send = ([entry]: readonly { index: number }[]) => {
    if (entry!.index > 1) throw new Error('HTTP 503')
  }
  const running = wal.consumer('hooks').run(send, {
    concurrency: 4,
    retry: { minDelayMs: 1e6 },
    onError: (_, [entry]) => (entry!.index === 400 ? 'stop' : 'retry'),
  })
  await expect(running).rejects.toThrow('HTTP 503')
  expect((await openFollower(nc, 'log')).consumers()).toMatchObject([{ checkpointIndex: 1, failedIndex: 400 }])
})

it.each(['max_payload', 'max_msg_size'])('keeps working as opens accumulate under a small %s', async limit => {
  const { nc } = await startServer(limit === 'max_payload' ? { maxPayload: '1024' } : {})
  if (limit === 'max_msg_size')
    await (await jetstreamManager(nc)).streams.add({ ...logStreamConfig('log'), max_msg_size: 512 })
  for (const index of range(1, 30)) {
    const wal = await openWriter(nc, 'log')
    await wal.append(`${index}`, { producer: { id: `producer-${index}`, sequence: 1 } })
    if (index === 1) await wal.consumer('view').checkpoint(1)
    await walError(wal.append('x'.repeat(1000)), 'WAL_ENTRY_TOO_LARGE')
  }
  expect(await storedData(nc, 'log')).toEqual(range(1, 30).map(String))
  const { value } = await (await openWriter(nc, 'log')).consumer('view').chunks().next()
  expect(value?.[0]?.index).toBe(2)
})

it('keeps producers whose snapshot exceeds max_payload', async () => {
  const { nc } = await startServer({ maxPayload: '4KB' })
  const old = await openWriter(nc, 'log')
  await Promise.all(range(1, 200).map(n => old.append('old', { producer: { id: `producer-${n}`, sequence: n } })))
  await old.truncateBefore(201)
  await (await openWriter(nc, 'log')).deleteProducer('producer-1')
  expect(await (await openWriter(nc, 'log')).producers()).toHaveLength(199)
})

describe('the checkpoint bucket', () => {
  const nats = oneServer()

  it('can hold more than 1,024 consumers', async () => {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    await wal.append('a')
    await Promise.all(range(1, 1100).map(n => wal.consumer(`tenant-${n}`).checkpoint(1)))
    await wal.close()
    expect((await openWriter(nats.nc, name)).consumers()).toHaveLength(1100)
  })

  it('is rejected if it has a TTL', async () => {
    await new Kvm(nats.nc).create('WALC_expiring', { ttl: 600_000 })
    expect((await walError(openWriter(nats.nc, 'expiring'), 'WAL_INVALID_OPTION')).message).toContain('max_age')
  })

  it('rejects new consumers before it is too full for the existing ones', async () => {
    await new Kvm(nats.nc).create('WALC_tight', { max_bytes: 4000 })
    const wal = await openWriter(nats.nc, 'tight')
    await fill(wal, 10)
    await wal.consumer('first').checkpoint(1)
    const results = await Promise.allSettled(range(1, 40).map(n => wal.consumer(`other-${n}`).checkpoint(1)))
    expect(results.at(-1)).toMatchObject({ reason: { code: 'WAL_NO_SPACE' } })
    await wal.consumer('first').checkpoint(10)
  })
})

describe('a paused log', () => {
  const nats = oneServer()

  /** Opens a log with five entries whose stream then rejects further entries. `gate` delays their responses. */
  async function openFull() {
    const name = uniqueName()
    const stream = { isFull: false, isDown: false, gate: new Gate() }
    const connection = intercept(nats.nc, async (subject, send) => {
      if (stream.isDown) throw new Error('timeout')
      if (!subject.includes('.log@')) return send()
      const response = stream.isFull ? STREAM_FULL : await send()
      await stream.gate.pass()
      return response
    })
    const wal = await openWriter(connection, name, { timeoutMs: 1e9 })
    await wal.appendBatch(['1', '2', '3', '4', '5'])
    stream.isFull = true
    return { wal, name, stream, paused: () => eventually(() => wal.status === 'paused') }
  }

  it('runs a truncateBefore() that arrives during a retry', async () => {
    const { wal, stream, paused } = await openFull()
    const pending = wal.append('6')
    await paused()
    stream.gate.isClosed = true
    const retried = walError(wal.resume(), 'WAL_NO_SPACE')
    await eventually(() => stream.gate.waiting)
    stream.isFull = false
    const truncated = wal.truncateBefore(4)
    stream.gate.open()
    await Promise.all([retried, truncated])
    expect([await pending, wal.status, wal.firstIndex]).toEqual([6, 'open', 4])
  })

  it('acknowledges an entry whose retry succeeds during close()', async () => {
    const { wal, name, stream, paused } = await openFull()
    const pending = wal.append('6')
    await paused()
    stream.isFull = false
    stream.gate.isClosed = true
    const resumed = wal.resume()
    await eventually(() => stream.gate.waiting)
    const closed = wal.close()
    stream.gate.open()
    await Promise.all([resumed, closed])
    expect([await pending, (await storedData(nats.nc, name)).at(-1)]).toEqual([6, '6'])
  })

  it('tries again on close() if a retry that began before the call is refused', async () => {
    const { wal, name, stream, paused } = await openFull()
    const pending = wal.append('6')
    await paused()
    stream.gate.isClosed = true
    const resumed = wal.resume()
    await eventually(() => stream.gate.waiting)
    stream.isFull = false
    const closed = wal.close()
    stream.gate.open()
    await Promise.all([resumed, closed, pending])
    expect((await storedData(nats.nc, name)).slice(4)).toEqual(['5', '6'])
  })

  it('does not wait for a stream leader on close()', async () => {
    const { wal, stream, paused } = await openFull()
    const pending = walError(wal.append('6'), 'WAL_NO_SPACE')
    await paused()
    stream.isDown = true
    await Promise.all([wal.close(), pending])
  })

  it('rejects queued operations on close()', async () => {
    const { wal, paused } = await openFull()
    const calls = [wal.append('6'), wal.truncateBefore(7), wal.append('7')].map(call => walError(call, 'WAL_NO_SPACE'))
    await paused()
    await Promise.all([wal.close(), ...calls])
  })
})

it("names the server's batch limit if it prevents a takeover", async () => {
  const { nc } = await startServer({ jetstream: 'limits { batch { max_msgs: 5 } }' })
  await openWriter(nc, 'log')
  expect((await walError(openWriter(nc, 'log'), 'WAL_IO')).message).toContain('limits.batch.max_msgs')
})

it('stores entries of almost max_payload alone and in a batch', async () => {
  const { nc } = await startServer({ maxPayload: '16KB' })
  const large = 'x'.repeat(16_384 - 1152)
  const wal = await openWriter(nc, 'log')
  await Promise.all([wal.append(large), wal.appendBatch([large, 'a', large, large, 'b'])])
  expect(await storedData(nc, 'log')).toEqual([large, large, 'a', large, large, 'b'])
})

it.each(['4KB', '16KB'])('stores the dead letter of the largest entry under a max_payload of %s', async maxPayload => {
  const { nc } = await startServer({ maxPayload })
  const [wal, deadLetter] = [await openWriter(nc, 'log'), await openWriter(nc, 'dead')]
  const index = await appendLargest(wal, { key: 'k' }, nc.info!.max_payload - 1000)
  await deadLetterAll(wal, deadLetter)
  await deadLetter.close()
  expectLetterOf(await (await openWriter(nc, 'dead')).get(1), await wal.get(index))
})

it('splits a batch that fits max_payload but exceeds the message size of the file store', async () => {
  const { nc } = await startServer({ maxPayload: '64MB', config: 'max_pending: 256MB' })
  const wal = await openWriter(nc, 'log', { requestTimeoutMs: 60_000 })
  expect(await wal.appendBatch(Array(34).fill('x'.repeat(1 << 20)))).toMatchObject({ count: 34 })
})

describe('max_subscriptions', () => {
  /** With these timeouts, a test hangs if it waits for a subscription that the server has refused. */
  const patient = { timeoutMs: 1e9, requestTimeoutMs: 1e9 }

  async function connectWithFree(count: number) {
    const { server, nc: unlimited } = await startServer({ config: 'max_subscriptions: 10' })
    const nc = await server.connect()
    for (let i = count; i < 10; i++) nc.subscribe(`app.${i}`)
    return { nc, unlimited }
  }

  it.each([0, 1, 2, 3])("fails to open a writer with the server's reason if %i are free", async count => {
    const { nc } = await connectWithFree(count)
    expect((await walError(openWriter(nc, 'log', patient), 'WAL_IO')).message).toContain('maximum subscriptions')
  })

  it('lets a follower read if none is left for a batch read', async () => {
    const { nc, unlimited } = await connectWithFree(3)
    const wal = await openWriter(unlimited, 'log')
    for (const data of 'abcd') await wal.append(data)
    expect(await storedData(nc, 'log', patient)).toEqual([...'abcd'])
  })
})
