import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { jetstreamManager } from '@nats-io/jetstream'
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { copyWal } from '../../src/admin/copy.js'
import { json, text } from '../../src/codec/encodings/encoding.js'
import type { Wal } from '../../src/core/types.js'
import { followJetStreamWal } from '../../src/jetstream/follow.js'
import { type JetStreamWalOptions, openJetStreamWal } from '../../src/jetstream/open.js'
import { JETSTREAM_UNSUPPORTED } from '../../src/jetstream/support.js'
import { collectData, collectIndexes, range } from '../contract/fixture.js'
import { openLog } from '../helpers/open-log.js'
import { until, walError } from '../helpers/waiting.js'
import { oneServer } from './one-server.js'
import { NatsServer, NO_SERVER, natsServer } from './server.js'

let made = 0
const newName = () => `log-${process.pid}-${made++}`

describe.skipIf(natsServer === undefined)(`openJetStreamWal (${natsServer ? 'nats-server' : NO_SERVER})`, () => {
  const at = oneServer()
  const root = mkdtempSync(join(tmpdir(), 'walrus-jetstream-'))
  afterAll(() => rmSync(root, { recursive: true }))

  async function open(name: string, options: JetStreamWalOptions = {}, connection = at.nc): Promise<Wal<string>> {
    const wal = await openJetStreamWal(connection, name, { encoding: text(), ...options })
    onTestFinished(() => wal.close())
    return wal
  }

  it('keeps entries, batches, transactions and their indexes across openings', async () => {
    const name = newName()
    const wal = await open(name, { startIndex: 7 })
    expect(await wal.append('a', { term: 3, headers: { from: 'here' } })).toBe(7)
    const transaction = wal.transaction()
    transaction.append('b')
    transaction.append('c')
    expect(await transaction.commit()).toEqual({ firstIndex: 8, lastIndex: 9, count: 2 })
    await wal.truncateBefore(8)
    await wal.truncateAfter(8)
    expect(await wal.append('C')).toBe(9)
    await wal.close()
    const again = await open(name)
    expect([again.firstIndex, again.lastIndex, again.recoveryReport.clean]).toEqual([8, 9, true])
    expect(await again.append('d')).toBe(10)
    expect(await again.getRange(8, 10)).toMatchObject([
      { index: 8, term: 3, data: 'b', transactionId: transaction.id },
      { index: 9, term: 3, data: 'C' },
      { index: 10, term: 3, data: 'd' },
    ])
    await again.reset(100)
    expect(await again.append('new')).toBe(100)
    expect(await collectIndexes(again.replay())).toEqual([100])
  })

  it('fences a writer that is taken over, at its next write or before, and lets takeOver: false refuse', async () => {
    const name = newName()
    const first = await open(name)
    await first.append('a')
    expect((await walError(open(name, { takeOver: false }), 'WAL_LOCKED')).message).toContain('alive')
    const second = await open(name)
    expect(await walError(first.append('lost'), 'WAL_FAILED')).toMatchObject({ fenced: true })
    expect(first.status).toBe('failed')
    expect(await second.append('b')).toBe(2)
    await second.close()
    const third = await open(name, { takeOver: false })
    expect(await collectData(third.replay())).toEqual(['a', 'b'])
  })

  it('is opened with takeOver: false after its writer was killed', async () => {
    const name = newName()
    const connection = await at.server.connect()
    const killed = await open(name, {}, connection)
    await killed.append('a')
    await connection.close() // As a process that is gone: nobody says that it has left.
    const wal = await open(name, { takeOver: false })
    expect([wal.recoveryReport.clean, await wal.append('b')]).toEqual([false, 2])
  })

  it('tells a writer that rests that it was taken over', async () => {
    const name = newName()
    const first = await open(name)
    await open(name)
    await until(() => first.status === 'failed')
  })

  it.each([
    ['max_age', { max_age: 1e12 }],
    ['discard', { discard: 'old' }],
    ['max_msgs', { max_msgs: 1000 }],
    ['retention', { retention: 'workqueue' }],
    ['storage', { storage: 'memory' }],
    ['allow_direct', { allow_direct: false }],
    ['subjects', { subjects: ['wal.x.>'] }],
  ])('refuses a stream whose %s would lose entries, by name', async (setting, settings) => {
    const name = newName()
    const manager = await jetstreamManager(at.nc)
    const good = {
      subjects: [`wal.${name}.log`, `wal.${name}.ctl`],
      discard: 'new',
      allow_direct: true,
      allow_atomic: true,
    }
    const config = { name: `WAL_${name}`, ...good, ...settings }
    if (setting === 'subjects') config.subjects = [`wal.${name}.>`]
    await manager.streams.add(config as never)
    expect((await walError(open(name), 'WAL_INVALID_OPTION')).message).toContain(setting)
  })

  it('stores a batch above max_payload whole, and refuses one above what the engine can', async () => {
    const name = newName()
    const wal = await open(name)
    const data = range(1, 30).map(n => `${n}`.padEnd(1 << 20, 'x'))
    expect(await wal.appendBatch(data)).toEqual({ firstIndex: 1, lastIndex: 30, count: 30 })
    await wal.append('behind')
    const info = await (await jetstreamManager(at.nc)).streams.info(`WAL_${name}`)
    expect(info.state.messages).toBeGreaterThan(4)
    await wal.close()
    const again = await open(name)
    expect((await collectData(again.replay())).map(one => one.length)).toEqual([...data.map(() => 1 << 20), 6])
    expect((await walError(again.append('x'.repeat(8 << 20)), 'WAL_ENTRY_TOO_LARGE')).message).toContain(
      'maxEntryBytes',
    )
    expect(again.lastIndex).toBe(31)
  })

  it('pauses when the stream is full, goes on after truncateBefore, and opens while it is full', async () => {
    const name = newName()
    const wal = await open(name, { maxBytes: 200_000, resumeRetryMs: 0, frameMaxBytes: 20_000 })
    const settled = Promise.allSettled(range(1, 40).map(n => wal.append(`${n}`.padEnd(10_000, 'x'))))
    await until(() => wal.status === 'paused')
    await walError(wal.append('refused'), 'WAL_NO_SPACE')
    await walError(wal.resume(), 'WAL_NO_SPACE')
    const { committedIndex } = wal
    await wal.truncateBefore(committedIndex)
    await until(() => wal.firstIndex === committedIndex)
    while (wal.lastIndex > wal.committedIndex) {
      await wal.truncateBefore(wal.committedIndex + 1)
      await wal.resume().catch(() => undefined)
    }
    expect((await settled).every(({ status }) => status === 'fulfilled')).toBe(true)
    void wal.append('y'.repeat(190_000)).catch(() => undefined)
    void wal.append('z'.repeat(190_000)).catch(() => undefined)
    await until(() => wal.status === 'paused')
    const again = await open(name)
    expect(again.lastIndex).toBe(wal.committedIndex)
    const next = again.lastIndex + 1
    await again.truncateBefore(next)
    expect(await again.append('on')).toBe(next)
  })

  it('is WAL_NOT_FOUND where there is no stream, or it was deleted', async () => {
    const name = newName()
    await walError(open(name, { createIfMissing: false }), 'WAL_NOT_FOUND')
    await walError(followJetStreamWal(at.nc, name), 'WAL_NOT_FOUND')
    const wal = await open(name)
    await wal.append('a')
    await (await jetstreamManager(at.nc)).streams.delete(`WAL_${name}`)
    await walError(wal.append('b'), 'WAL_NOT_FOUND')
  })

  it('keeps positions of consumers in the cluster, and tells a second reader', async () => {
    const name = newName()
    const wal = await open(name)
    await wal.appendBatch(['a', 'b', 'c'])
    const here = wal.consumer('view.one')
    await here.checkpoint(1)
    const follower = await followJetStreamWal(at.nc, name, { encoding: text() })
    onTestFinished(() => follower.close())
    const there = follower.consumer('view.one')
    expect(there.checkpointIndex).toBe(1)
    await there.checkpoint(2)
    await walError(here.checkpoint(3), 'WAL_CONSUMER_ACTIVE')
    await wal.close()
    const again = await open(name)
    expect(again.consumer('view.one').checkpointIndex).toBe(2)
    await again.deleteConsumer('view.one')
    expect(again.consumer('view.one').checkpointIndex).toBe(0)
  })

  it('runs a consumer, waits for it, and finds a time', async () => {
    const wal = await open(newName())
    for (const n of range(1, 20)) await wal.append(`${n}`, { timestamp: n * 10 })
    const seen: string[] = []
    const consumer = wal.consumer('view')
    const running = consumer.run(entries => void seen.push(...entries.map(({ data }) => data)))
    await consumer.waitForProcessed(20)
    expect(seen).toEqual(range(1, 20).map(String))
    expect(await collectIndexes(wal.replay({ from: { timestamp: 95 } }))).toEqual(range(10, 20))
    await consumer.close()
    await running
  })

  it('removes the oldest entries by bytes, and holds them for consumers', async () => {
    const wal = await open(newName(), { retention: { maxBytes: 300_000 } })
    await wal.append('first')
    await wal.consumer('slow').checkpoint(1)
    for (const n of range(1, 60)) await wal.append(`${n}`.padEnd(10_000, 'x'))
    await new Promise(resolve => setTimeout(resolve, 400))
    expect(wal.firstIndex).toBeLessThanOrEqual(2)
    await wal.consumer('slow').checkpoint(61)
    await wal.append('more'.padEnd(10_000, 'x'))
    await until(() => wal.firstIndex > 20)
    expect(wal.lastIndex - wal.firstIndex).toBeGreaterThan(15)
  })

  it('follows the writer: what is committed, cuts, resets', async () => {
    const name = newName()
    const wal = await open(name)
    await wal.append('a')
    const follower = await followJetStreamWal(at.nc, name, { encoding: 'stored' })
    onTestFinished(() => follower.close())
    expect(await collectData(follower.replay())).toEqual(['a'])
    const tail = follower.tail({ from: 2 })
    const next = tail.next()
    await wal.append('b')
    expect((await next).value?.data).toBe('b')
    await wal.truncateAfter(1)
    await walError(tail.next(), 'WAL_TRUNCATED')
    await wal.append('B')
    await follower.waitForCommit(2)
    expect((await follower.get(2)).data).toBe('B')
    await wal.reset(50)
    await wal.append('c')
    await follower.waitForCommit(50)
    expect([follower.firstIndex, await collectIndexes(follower.replay())]).toEqual([50, [50]])
  })

  it('says with quorum what it cannot know, and names every call that it does not have', async () => {
    const wal = await open(newName())
    await wal.append('a')
    expect([wal.committedIndex, wal.durableIndex]).toEqual([1, 0])
    const calls: Record<string, () => unknown> = {
      appendSync: () => wal.appendSync('x'),
      rotate: () => wal.rotate(),
      segments: () => wal.segments(),
      sync: () => wal.sync(),
      waitForDurable: () => wal.waitForDurable(1),
    }
    const { always, quorum } = JETSTREAM_UNSUPPORTED
    expect(Object.keys(calls).sort()).toEqual([...always, ...quorum].sort())
    for (const [call, make] of Object.entries(calls))
      expect((await walError((async () => make())(), 'WAL_UNSUPPORTED')).message).toContain(`${call}()`)
    const stream = wal.writable()
    await new Promise<void>(resolve => stream.end('b', () => resolve()))
    expect(wal.committedIndex).toBe(2)
    const disk = await open(newName(), { durability: 'disk' })
    await disk.append('a')
    expect(disk.durableIndex).toBe(1)
  })

  it('goes into a directory and back', async () => {
    const wal = await openJetStreamWal(at.nc, newName(), { encoding: json<number>() })
    await wal.appendBatch([1, 2])
    await wal.append(3)
    await wal.consumer('view').checkpoint(2)
    const { directory, lastIndex } = await wal.backup(join(root, 'backup'))
    const local = await openLog(directory, { encoding: json<number>() })
    expect([lastIndex, await collectData(local.replay()), local.consumer('view').checkpointIndex]).toEqual([
      3,
      [1, 2, 3],
      2,
    ])
    const back = await openJetStreamWal(at.nc, newName(), { encoding: json<number>() })
    expect(await copyWal(local, back)).toMatchObject({ entries: 3, consumers: ['view'] })
    expect(await back.verify()).toMatchObject({ ok: true, entries: 3 })
    await Promise.all([wal.close(), local.close(), back.close()])
  })

  it('is there again with everything after its server was killed under load, by the same connection', async () => {
    const own = await NatsServer.start()
    onTestFinished(() => own.remove())
    const connection = await own.connect()
    onTestFinished(() => connection.close())
    const wal = await open('killed', { requestTimeoutMs: 500 }, connection)
    const acked: number[] = []
    let stop = false
    const writers = range(1, 20).map(async () => {
      while (!stop) acked.push(await wal.append('x'))
    })
    for (let round = 0; round < 3; round++) {
      await new Promise(resolve => setTimeout(resolve, 150))
      await own.kill()
      await own.start()
      const { committedIndex } = wal
      await until(() => wal.committedIndex > committedIndex + 10)
    }
    stop = true
    await Promise.all(writers)
    expect(await collectIndexes(wal.replay())).toEqual(range(1, wal.committedIndex))
    expect(acked.toSorted((a, b) => a - b)).toEqual(range(1, acked.length))
  })
})
