import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { jetstreamManager } from '@nats-io/jetstream'
import { afterAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { json, text } from '../../../src/codec/encodings/encoding.js'
import { structured } from '../../../src/codec/encodings/structured.js'
import { copyWal } from '../../../src/extensions/admin/copy.js'
import { followJetStreamWal } from '../../../src/extensions/jetstream/follow.js'
import { type JetStreamWalOptions, openJetStreamWal } from '../../../src/extensions/jetstream/open.js'
import { eventually, logStreamConfig, openWriter, startServer, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { collectData, collectIndexes, range } from '../../helpers/log-fixture.js'
import { openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

describe('openJetStreamWal()', () => {
  const nats = oneServer()
  const root = tempDirectory('jetstream')
  afterAll(() => rmSync(root, { recursive: true }))

  const open = (name: string, options?: Partial<JetStreamWalOptions>) => openWriter(nats.nc, name, options)

  it('keeps entries, batches, transactions and their indexes across reopens', async () => {
    const name = uniqueName()
    const wal = await open(name, { startIndex: 7 })
    expect(await wal.append('a', { term: 3, headers: { from: 'here' } })).toBe(7)
    const transaction = wal.transaction()
    transaction.append('b')
    transaction.append('c')
    expect(await transaction.commit()).toEqual({ firstIndex: 8, lastIndex: 9, count: 2 })
    await wal.truncateBefore(8)
    await wal.close()
    const reopened = await open(name)
    expect([reopened.firstIndex, reopened.lastIndex, reopened.recoveryReport.clean]).toEqual([8, 9, true])
    expect(await reopened.append('d')).toBe(10)
    expect(await reopened.getRange(8, 10)).toMatchObject([
      { index: 8, term: 3, data: 'b', transactionId: transaction.id },
      { index: 9, term: 3, data: 'c' },
      { index: 10, term: 3, data: 'd' },
    ])
  })

  it('claims no fsync by default', async () => {
    await using wal = await openJetStreamWal(nats.nc, uniqueName())
    for (const call of [() => wal.sync(), () => wal.waitForDurable(0)])
      expect((await walError(call(), 'WAL_UNSUPPORTED')).message).toMatch(/sync_interval: always.*durability: 'disk'/)
  })

  it.each([
    ['max_age', { max_age: 1e12 }],
    ['discard', { discard: 'old' }],
    ['max_msgs', { max_msgs: 1000 }],
    ['retention', { retention: 'workqueue' }],
    ['storage', { storage: 'memory' }],
    ['allow_direct', { allow_direct: false }],
    ['subjects', { subjects: ['wal.x.>'] }],
  ])('rejects a stream with an unsafe %s and names the setting', async (setting, settings) => {
    const name = uniqueName()
    const manager = await jetstreamManager(nats.nc)
    const config = { ...logStreamConfig(name), ...settings }
    if (setting === 'subjects') config.subjects = [`wal.${name}.>`]
    await manager.streams.add(config as never)
    expect((await walError(open(name), 'WAL_INVALID_OPTION')).message).toContain(setting)
  })

  it('stores a batch larger than max_payload, but rejects such an entry', async () => {
    const name = uniqueName()
    const wal = await open(name)
    const data = range(1, 30).map(n => `${n}`.padEnd(1 << 20, 'x'))
    const request = vi.spyOn(nats.nc, 'request')
    expect(await wal.appendBatch(data)).toEqual({ firstIndex: 1, lastIndex: 30, count: 30 })
    const [, , options] = request.mock.calls.find(([subject]) => subject.startsWith(`wal.${name}.log`))!
    request.mockRestore()
    expect(options?.timeout).toBe(8 * 2000)
    await wal.append('latest')
    const info = await (await jetstreamManager(nats.nc)).streams.info(`WAL_${name}`)
    expect(info.state.messages).toBeGreaterThan(4)
    await wal.close()
    const reopened = await open(name)
    expect((await collectData(reopened.replay())).map(value => value.length)).toEqual([...data.map(() => 1 << 20), 6])
    expect((await walError(reopened.append('x'.repeat(8 << 20)), 'WAL_ENTRY_TOO_LARGE')).message).toContain(
      'maxEntryBytes',
    )
    expect(reopened.lastIndex).toBe(31)
  })

  it('reports WAL_NOT_FOUND for a missing or deleted stream', async () => {
    const name = uniqueName()
    await walError(open(name, { createIfMissing: false }), 'WAL_NOT_FOUND')
    await walError(followJetStreamWal(nats.nc, name), 'WAL_NOT_FOUND')
    const wal = await open(name)
    await wal.append('a')
    await (await jetstreamManager(nats.nc)).streams.delete(`WAL_${name}`)
    await walError(wal.append('b'), 'WAL_NOT_FOUND')
  })

  it('shares checkpoints with followers and detects a second consumer with the same name', async () => {
    const name = uniqueName()
    const wal = await open(name)
    await wal.appendBatch(['a', 'b', 'c'])
    const local = wal.consumer('view.one')
    await local.checkpoint(1)
    const follower = await followJetStreamWal(nats.nc, name, { encoding: text() })
    onTestFinished(() => follower.close())
    const remote = follower.consumer('view.one')
    expect(remote.checkpointIndex).toBe(1)
    await remote.checkpoint(2)
    await walError(local.checkpoint(3), 'WAL_CONSUMER_ACTIVE')
    await wal.close()
    const reopened = await open(name)
    expect(reopened.consumer('view.one').checkpointIndex).toBe(2)
    await reopened.deleteConsumer('view.one')
    expect(reopened.consumer('view.one').checkpointIndex).toBe(0)
  })

  it("names the runtime as the cause if it is given Bun's structured() log, and leaves that log's writer alone", async () => {
    const name = uniqueName()
    const ofBun = { ...structured(), name: 'structured-bun' }
    await using wal = await openJetStreamWal(nats.nc, name, { encoding: ofBun, durability: 'quorum' })
    const refusal = { code: 'WAL_MISMATCH', message: expect.stringMatching(/runtime.*Bun.*json\(\)/) }

    const encoding = structured()
    await expect(openJetStreamWal(nats.nc, name, { encoding, durability: 'quorum' })).rejects.toMatchObject(refusal)
    await expect(followJetStreamWal(nats.nc, name, { encoding })).rejects.toMatchObject(refusal)
    await expect(followJetStreamWal(nats.nc, name, { encoding: 'stored' })).rejects.toMatchObject(refusal)
    expect(await wal.append(1)).toBe(1)
  })

  it('runs a consumer and seeks by timestamp', async () => {
    const wal = await open(uniqueName())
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

  it('shows commits and truncations to a follower', async () => {
    const name = uniqueName()
    const wal = await open(name)
    await wal.append('a')
    const follower = await followJetStreamWal(nats.nc, name, { encoding: 'stored' })
    onTestFinished(() => follower.close())
    expect(await collectData(follower.replay())).toEqual(['a'])
    const tail = follower.tail({ from: 2 })
    const next = tail.next()
    await wal.append('b')
    expect((await next).value?.data).toBe('b')
    await wal.truncateBefore(2)
    await eventually(() => follower.firstIndex === 2)
    expect(await collectIndexes(follower.replay())).toEqual([2])
  })

  it('rejects exactly the methods that JetStream lacks', async () => {
    const wal = await open(uniqueName())
    await wal.append('a')
    expect([wal.committedIndex, wal.durableIndex]).toEqual([1, 0])
    const calls: Record<string, () => unknown> = {
      rotate: () => wal.rotate(),
      truncateAfter: () => wal.truncateAfter(0),
      reset: () => wal.reset(1),
      segments: () => wal.segments(),
      sync: () => wal.sync(),
      waitForDurable: () => wal.waitForDurable(1),
    }
    const always = ['rotate', 'segments', 'truncateAfter', 'reset']
    const quorum = ['sync', 'waitForDurable']
    expect(Object.keys(calls).sort()).toEqual([...always, ...quorum].sort())
    for (const [call, invoke] of Object.entries(calls))
      expect((await walError((async () => invoke())(), 'WAL_UNSUPPORTED')).message).toContain(`${call}()`)
    const stream = wal.writable()
    await new Promise<void>(resolve => stream.end('b', () => resolve()))
    expect(wal.committedIndex).toBe(2)
    const disk = await open(uniqueName(), { durability: 'disk' })
    await disk.append('a')
    expect(disk.durableIndex).toBe(1)
  })

  it('copies a log with its checkpoints to a directory and back', async () => {
    const wal = await openJetStreamWal(nats.nc, uniqueName(), { encoding: json<number>(), durability: 'quorum' })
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
    const back = await openJetStreamWal(nats.nc, uniqueName(), { encoding: json<number>(), durability: 'quorum' })
    expect(await copyWal(local, back)).toMatchObject({ entries: 3, consumers: ['view'] })
    expect(await back.verify()).toMatchObject({ ok: true, entries: 3 })
    await Promise.all([wal.close(), local.close(), back.close()])
  })

  it('continues without loss after its server is killed under load', async () => {
    const { server, nc } = await startServer()
    const wal = await openWriter(nc, 'killed', { requestTimeoutMs: 500 })
    const acked: number[] = []
    let stop = false
    const writers = range(1, 20).map(async () => {
      while (!stop) acked.push(await wal.append('x'))
    })
    for (let round = 0; round < 3; round++) {
      await new Promise(resolve => setTimeout(resolve, 150))
      await server.kill()
      await server.start()
      const { committedIndex } = wal
      await eventually(() => wal.committedIndex > committedIndex + 10)
    }
    stop = true
    await Promise.all(writers)
    expect(await collectIndexes(wal.replay())).toEqual(range(1, wal.committedIndex))
    expect(acked.toSorted((a, b) => a - b)).toEqual(range(1, acked.length))
  })
})
