import { describe, expect, it } from 'vitest'
import { Replicas } from '../../src/log/replicas/replicas.js'
import { figuresOf } from '../../src/telemetry/metrics/figures.js'
import { openMemoryWal } from '../../src/testing/index.js'
import { systemClock } from '../../src/util/clock.js'
import { turns, walError } from '../helpers/waiting.js'
import { fill, scenes, soon } from './scene.js'
import { Wire } from './wire.js'

const scene = scenes()

describe('replicas: { acknowledge }', () => {
  it('lets every kind of acknowledgement wait for the copy, and readers not', async () => {
    const wal = await scene.writer('writer', { replicas: { acknowledge: 1, timeoutMs: 60_000 } })
    const done: string[] = []
    const waits = [
      wal.append('an append').then(() => done.push('append')),
      wal.appendBatch(['a', 'batch']).then(() => done.push('batch')),
      (async () => {
        const transaction = wal.transaction()
        transaction.append('a transaction')
        await transaction.commit()
        done.push('transaction')
      })(),
      new Promise<void>(resolve => {
        wal.writable().end('a stream', () => {
          done.push('stream')
          resolve()
        })
      }),
    ]
    await wal.waitForCommit(5)
    await wal.sync()
    await turns(20)
    expect(done).toEqual([])
    expect(wal.durableIndex).toBe(5)
    expect((await wal.get(5)).data).toBe('a stream')
    const server = await scene.serve(wal)
    await scene.standby(server.port)
    await Promise.all(waits)
    expect(done.sort()).toEqual(['append', 'batch', 'stream', 'transaction'])
  })

  it('is WAL_OUTCOME_UNKNOWN after its time, and the entry stays', async () => {
    const wal = await scene.writer('writer', { replicas: { acknowledge: 1, timeoutMs: 50 } })
    const error = await walError(wal.append('for nobody'), 'WAL_OUTCOME_UNKNOWN')
    expect(error.index).toBe(1)
    expect(wal.durableIndex).toBe(1)
    await walError(wal.appendBatch(['more', 'for nobody']), 'WAL_OUTCOME_UNKNOWN')
    const server = await scene.serve(wal)
    const standby = await scene.standby(server.port)
    await wal.waitForReplicas(3)
    expect(standby.replication.status().durableIndex).toBe(3)
    expect(await wal.append('for somebody')).toBe(4)
  })

  it('refuses what cannot wait', async () => {
    const wal = await scene.writer('writer', { replicas: { acknowledge: 1, timeoutMs: 50 } })
    expect(() => wal.appendSync('at once')).toThrowError(expect.objectContaining({ code: 'WAL_UNSUPPORTED' }))
    expect(wal.lastIndex).toBe(0)
  })

  it('tells those whose entries are cut off while they wait', async () => {
    const wal = await scene.writer('writer', { replicas: { acknowledge: 1, timeoutMs: 60_000 } })
    const waiting = wal.append('first')
    const cut = walError(wal.append('second'), 'WAL_TRUNCATED')
    await wal.waitForCommit(2)
    await turns(5)
    await wal.truncateAfter(1)
    expect((await cut).lost).toBe('after')
    const server = await scene.serve(wal)
    await scene.standby(server.port)
    expect(await waiting).toBe(1)
  })

  it('counts as many as it says', async () => {
    const wal = await scene.writer('writer', { replicas: { acknowledge: 2, timeoutMs: 200 } })
    const server = await scene.serve(wal)
    await scene.standby(server.port, 'one')
    await walError(wal.append('on two'), 'WAL_OUTCOME_UNKNOWN')
    await wal.waitForReplicas(1, { acknowledge: 1 })
    await scene.standby(server.port, 'two')
    await wal.waitForReplicas(1, { timeoutMs: 20_000 })
    expect(await wal.append('on three')).toBe(2)
    expect(wal.stats().replicas).toHaveLength(2)
  })
})

describe('waitForReplicas', () => {
  it('waits in a log that waits for nobody by itself, and no longer than it is told', async () => {
    const { wal, server, standby } = await scene.pair()
    const index = await wal.append('local')
    await wal.waitForReplicas(index)
    expect(standby.replication.status().durableIndex).toBe(index)
    await server.close()
    const alone = await wal.append('alone')
    await walError(wal.waitForReplicas(alone, { timeoutMs: 20 }), 'WAL_OUTCOME_UNKNOWN')
    await walError(wal.waitForReplicas(alone + 1), 'WAL_INDEX_OUT_OF_RANGE')
    const reason = new Error('enough')
    await expect(wal.waitForReplicas(alone, { signal: AbortSignal.abort(reason) })).rejects.toBe(reason)
  })

  it('is for logs that can be copied', async () => {
    const wal = await openMemoryWal()
    await wal.append('in memory')
    await walError(wal.waitForReplicas(1), 'WAL_UNSUPPORTED')
    await wal.close()
  })
})

describe('what is known of the copies', () => {
  it('is told, with what they lack', async () => {
    const { wal, server, standby } = await scene.pair()
    await fill(wal, 100)
    await wal.waitForReplicas(100)
    const id = standby.replication.status().id
    expect(server.replicas()).toMatchObject([{ id, state: 'live', ackedIndex: 100, lagEntries: 0 }])
    expect(wal.stats().replicas![0]!.sentBytes).toBeGreaterThan(1000)
    const figures = figuresOf(wal).filter(({ name }) => name.startsWith('walrus_replica_'))
    expect(figures).toContainEqual({ name: 'walrus_replica_acked_index', value: 100, labels: { replica: id } })
    expect(figures).toContainEqual({ name: 'walrus_replica_state', value: 1, labels: { replica: id, state: 'live' } })
    expect(standby.replication.status()).toMatchObject({ state: 'live', durableIndex: 100, connects: 1, bases: 0 })
    await standby.close()
    await soon(() => server.replicas()[0]!.state === 'disconnected')
    await fill(wal, 5)
    expect(server.replicas()).toMatchObject([{ id, ackedIndex: 100, lagEntries: 5 }])
    await server.close()
    expect(wal.stats().replicas).toBeUndefined()
  })

  it('does not count what was acknowledged before it was replaced', async () => {
    const replicas = new Replicas('a log', systemClock, { acknowledge: 1, timeoutMs: 30 })
    replicas.starts('a', 0)
    replicas.acked('a', 10, 0)
    await replicas.reached(10)
    replicas.rewind(7)
    expect(replicas.ackedBy('a')).toBe(7)
    replicas.acked('a', 9, 0)
    await walError(replicas.reached(9), 'WAL_OUTCOME_UNKNOWN')
    replicas.acked('a', 9, 1)
    await replicas.reached(9)
  })
})

describe('a copy that is slow', () => {
  it('holds up nobody: it is sent the rest from the files', async () => {
    const wal = await scene.writer('writer', { segmentMaxBytes: 256 << 10 })
    const server = await scene.serve(wal, { maxPendingBytes: 64 << 10, timeoutMs: 60_000 })
    const wire = scene.keep(await Wire.to(server.port))
    const standby = await scene.standby(wire.address, 'standby', { timeoutMs: 60_000 })
    await standby.replication.waitForLive()
    wire.hold()
    const large = 'x'.repeat(20_000)
    for (let i = 0; i < 40; i++) await Promise.all(Array.from({ length: 10 }, () => wal.append(large)))
    await soon(() => server.replicas()[0]!.state === 'catching-up')
    expect(server.replicas()[0]!.pendingBytes).toBeLessThan(4 << 20)
    wire.letGo()
    await soon(() => standby.lastIndex === wal.lastIndex)
    await soon(() => server.replicas()[0]!.state === 'live')
    expect(standby.replication.status()).toMatchObject({ connects: 1, bases: 0 })
  })
})
