import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { jetstream, jetstreamManager } from '@nats-io/jetstream'
import { Kvm } from '@nats-io/kv'
import { describe, expect, it } from 'vitest'
import type { Wal } from '../../src/core/types.js'
import { fill, range } from '../contract/fixture.js'
import { walError } from '../helpers/waiting.js'
import { Gate, intercept, jsonResponse, STREAM_FULL, withoutAnnouncements } from './connections.js'
import {
  eventually,
  logStreamConfig,
  makeFull,
  openWriter,
  startNodes,
  startServer,
  storedData,
  uniqueName,
} from './helpers.js'
import { oneServer } from './one-server.js'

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

describe.each([
  ['the account quota', account('max_file: 1MB'), undefined],
  ['the server store', { jetstream: 'max_file_store: 1MB' }, undefined],
  ['max_bytes at the per-stream cap', account('max_file: 100MB, disk_max_stream_bytes: 1MB'), 1 << 20],
])('a log that fills %s', (_, serverOptions, maxBytes) => {
  const options = { maxBytes, resumeRetryMs: 0 }

  /** Leaves no room even for a control record. */
  async function createFullLog() {
    const { nc } = await startServer(serverOptions)
    const wal = await openWriter(withoutAnnouncements(nc), 'full', options)
    for (const _ of range(1, 4)) await wal.append('x'.repeat(260_000))
    return { nc, wal, ...(await fillUp(wal, 100)) }
  }

  it('pauses, and resumes after truncateBefore()', async () => {
    const { nc, wal, pending } = await createFullLog()
    await walError(wal.append('rejected'), 'WAL_NO_SPACE')
    await walError(wal.resume(), 'WAL_NO_SPACE')
    await wal.truncateBefore(3)
    expect([await pending, wal.status]).toEqual([wal.lastIndex, 'open'])
    expect(await storedData(nc, 'full')).toHaveLength(wal.lastIndex - 2)
    const { config } = await (await jetstreamManager(nc)).streams.info('WAL_full')
    expect(config.subjects.join()).toMatch(/^wal\.full\.log(@\w+),wal\.full\.ctl\1$/)
    expect(config.subject_transform).toBeUndefined()
  })

  it('can be opened repeatedly, and the old writer stays fenced when space is freed', async () => {
    const { nc, wal, pending } = await createFullLog()
    const { committedIndex } = wal
    for (const _ of range(1, 3)) await openWriter(nc, 'full', options)
    expect(await storedData(nc, 'full')).toHaveLength(committedIndex)
    await (await openWriter(nc, 'full', options)).truncateBefore(committedIndex + 1)
    await walError(wal.resume(), 'WAL_FAILED')
    expect(await pending).toMatchObject({ fenced: true })
    expect(await (await openWriter(nc, 'full', options)).append('new')).toBe(committedIndex + 1)
    expect(await storedData(nc, 'full')).toEqual(['new'])
  })

  it('can be reset after large entries have filled it', async () => {
    const { nc } = await startServer(serverOptions)
    await fillUp(await openWriter(nc, 'full', options), 400_000)
    const wal = await openWriter(nc, 'full', options)
    await wal.truncateAfter(1)
    expect(await storedData(nc, 'full')).toHaveLength(1)
    await wal.reset(50)
    expect(await wal.append('x'.repeat(400_000))).toBe(50)
    expect(await storedData(nc, 'full')).toHaveLength(1)
  })

  it.each(['truncation', 'takeover'])(
    'never exposes part of a batch that exceeds the limit, before a %s',
    async next => {
      const { nc } = await startServer({ ...serverOptions, maxPayload: '128KB' })
      let wal = await openWriter(nc, 'full', { ...options, requestTimeoutMs: 1000 })
      for (const _ of range(1, 7)) await wal.append('x'.repeat(100_000))
      const batch = range(1, 6).map(n => `${n}`.repeat(100_000))
      const pending = wal.appendBatch(batch).catch(error => error)
      await eventually(() => wal.status !== 'open')
      expect([wal.status, (await storedData(nc, 'full')).length]).toEqual(['paused', 7])
      if (next === 'takeover') wal = await openWriter(nc, 'full', options)
      await wal.truncateBefore(next === 'takeover' ? 7 : 8)
      await wal.append('new')
      expect(await pending).toMatchObject(next === 'takeover' ? { fenced: true } : { firstIndex: 8 })
      expect((await storedData(nc, 'full')).map(data => data[0]).join('')).toBe(next === 'takeover' ? 'xn' : '123456n')
    },
  )
})

it('three nodes: a log that fills the server stores stays paused until their limit is raised', async () => {
  const nodes = await startNodes(3, { jetstream: 'max_file_store: 1MB' })
  const { nc } = nodes[0]!
  const wal = await openWriter(nc, 'full', { resumeRetryMs: 0, timeoutMs: 1e9 })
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

it('three nodes: a log that fills the account quota pauses, and can be taken over and truncated', async () => {
  const [first, second] = (await startNodes(3, account('max_file: 3MB'))).map(({ nc }) => nc)
  const options = { resumeRetryMs: 0, requestTimeoutMs: 1500 }
  const old = await openWriter(first!, 'full', options)
  for (const _ of range(1, 4)) await old.append('x'.repeat(260_000))
  const { pending } = await fillUp(old, 200)
  const { committedIndex } = old
  const wal = await openWriter(second!, 'full', { ...options, resumeRetryMs: 100 })
  expect(await pending).toMatchObject({ fenced: true })
  expect(await storedData(first!, 'full')).toHaveLength(committedIndex)
  await wal.truncateBefore(committedIndex + 1)
  expect(await wal.append('new')).toBe(committedIndex + 1)
  expect(await storedData(first!, 'full')).toEqual(['new'])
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

it.each(['max_payload', 'max_msg_size'])(
  'keeps working as opens and truncations accumulate under a small %s',
  async limit => {
    const { nc } = await startServer(limit === 'max_payload' ? { maxPayload: '1024' } : {})
    if (limit === 'max_msg_size')
      await (await jetstreamManager(nc)).streams.add({ ...logStreamConfig('log'), max_msg_size: 512 })
    for (const index of range(1, 30)) {
      const wal = await openWriter(nc, 'log')
      await wal.appendBatch(range(index, index + 50).map(String))
      await wal.truncateAfter(index)
      if (index === 1) await wal.consumer('view').checkpoint(1)
      await walError(wal.append('x'.repeat(1000)), 'WAL_ENTRY_TOO_LARGE')
    }
    expect(await storedData(nc, 'log')).toEqual(range(1, 30).map(String))
    const { value } = await (await openWriter(nc, 'log')).consumer('view').chunks().next()
    expect(value?.[0]?.index).toBe(2)
  },
)

it('opens and truncates a full log whose control record exceeds max_payload', async () => {
  const { nc } = await startServer({ maxPayload: '4KB' })
  const old = await openWriter(nc, 'log')
  await Promise.all(range(1, 60).map(n => old.append('old', { producer: { id: `producer-${n}`, sequence: n } })))
  await old.truncateBefore(60)
  for (const index of range(61, 110))
    await Promise.all([old.appendBatch([`${index}`, 'dead']).catch(() => {}), old.truncateAfter(index)])
  await makeFull(nc, 'log')
  await (await openWriter(nc, 'log')).truncateAfter(100)
  await (await openWriter(nc, 'log')).truncateBefore(70)
  expect(await storedData(nc, 'log')).toEqual(range(70, 100).map(String))
  const wal = await openWriter(nc, 'log')
  expect(await Promise.all(range(1, 60).map(n => wal.lastSequence(`producer-${n}`)))).toEqual(range(1, 60).map(BigInt))
  expect(await wal.append('new')).toBe(101)
})

it('rejects consumer_limits under which a full log could not be truncated', async () => {
  const { nc } = await startServer()
  const { streams } = await jetstreamManager(nc)
  await streams.add({ ...logStreamConfig('log'), consumer_limits: { inactive_threshold: 19e9 } })
  expect((await walError(openWriter(nc, 'log'), 'WAL_INVALID_OPTION')).message).toContain('inactive_threshold')
  await streams.update('WAL_log', { consumer_limits: { inactive_threshold: 20e9 } })
  await openWriter(nc, 'log')
})

it('opens a log that fills its tier of the quota, whatever other tiers store', async () => {
  const { nc } = await startServer(account('max_file: 10KB'))
  await fillUp(await openWriter(nc, 'full'), 500)
  // Only accounts that are defined by a JWT have tiers.
  const tiered = intercept(nc, async (subject, send) => {
    if (subject !== '$JS.API.INFO') return send()
    return jsonResponse({ storage: 1e9, streams: 2, tiers: { R1: (await send()).json() } })
  })
  await (await openWriter(tiered, 'full')).reset(1)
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
    const wal = await openWriter(connection, name, { resumeRetryMs: 0, timeoutMs: 1e9 })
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

  it('applies a queued truncateAfter() in order when it resumes', async () => {
    const { wal, name, stream, paused } = await openFull()
    const calls = [walError(wal.append('6'), 'WAL_TRUNCATED'), wal.truncateAfter(3), wal.append('new')]
    await paused()
    stream.isFull = false
    await Promise.all([wal.resume(), ...calls])
    expect(await storedData(nats.nc, name)).toEqual(['1', '2', '3', 'new'])
  })

  it('does not store a queued truncateAfter() with a truncateBefore() that overtakes it', async () => {
    const { wal, name, paused } = await openFull()
    const calls = Promise.allSettled([wal.append('6'), wal.truncateAfter(3), wal.append('lost')])
    await paused()
    await wal.truncateBefore(2)
    await (await openWriter(nats.nc, name)).append('new')
    await calls
    expect([wal.status, await storedData(nats.nc, name)]).toEqual(['failed', ['2', '3', '4', '5', 'new']])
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

  it('does not wait for a stream leader on close()', async () => {
    const { wal, stream, paused } = await openFull()
    const pending = walError(wal.append('6'), 'WAL_NO_SPACE')
    await paused()
    stream.isDown = true
    await Promise.all([wal.close(), pending])
  })

  it('rejects queued operations on close()', async () => {
    const { wal, paused } = await openFull()
    const calls = [
      walError(wal.append('6'), 'WAL_TRUNCATED'),
      walError(wal.truncateAfter(4), 'WAL_NO_SPACE'),
      walError(wal.append('new'), 'WAL_NO_SPACE'),
    ]
    await paused()
    await Promise.all([wal.close(), ...calls])
  })
})

it.each([0, 1])('keeps a parked truncation that races with a takeover, after %i earlier ones', async earlier => {
  const { nc } = await startServer()
  const isWrite = (subject: string) => /^wal\.full\.(log|ctl|parked)/.test(subject)
  let isFull = false
  const old = await openWriter(
    intercept(nc, async (subject, send) => (isFull && isWrite(subject) ? STREAM_FULL : send())),
    'full',
  )
  for (const n of range(1, 4)) await old.append(`${n}`)
  isFull = true
  if (earlier > 0) await old.truncateBefore(2)
  let truncated: Promise<unknown> | undefined
  const connection = intercept(nc, async (subject, send) => {
    if (isWrite(subject)) truncated ??= old.truncateBefore(4)
    await truncated
    return send()
  })
  const wal = await openWriter(connection, 'full', { timeoutMs: 10_000 })
  expect([wal.firstIndex, await wal.append('5')]).toEqual([4, 5])
  expect(await storedData(nc, 'full')).toEqual(['4', '5'])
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
