import { readdir } from 'node:fs/promises'
import { describe, expect, it } from 'vitest'
import { followWal, text, type WalError } from '../../src/index.js'
import { rejection, walError } from '../helpers/waiting.js'
import { contentOf, fill, isWhole, scenes, soon } from './scene.js'
import { Wire } from './wire.js'

const scene = scenes()

describe('promotion', () => {
  it('makes the copy a log of its own in a new epoch, with everything that was acknowledged', async () => {
    const { wal, standby } = await scene.pair({ replicas: { acknowledge: 1 }, segmentMaxBytes: 8192 })
    await fill(wal, 200)
    const before = await contentOf(wal)
    const promoted = scene.keep(await standby.promote())
    expect(await contentOf(promoted)).toEqual(before)
    expect(await promoted.append('written here')).toBe(201)
    expect(standby.status).toBe('closed')
    expect(standby.replication.status().state).toBe('promoted')
    await promoted.close()
    expect(await isWhole(scene.path('standby'))).toBe(true)
  })

  it('takes the old writer out of service, and whoever waits for a copy there is told', async () => {
    const { wal, server, standby } = await scene.pair({ replicas: { acknowledge: 1, timeoutMs: 60_000 } })
    await fill(wal, 10)
    const fenced: WalError[] = []
    server.on('fenced', ({ error }) => fenced.push(error))
    await standby.promote().then(promoted => scene.keep(promoted))
    await soon(() => wal.status === 'failed')
    const error = await walError(wal.append('too late'), 'WAL_FAILED')
    expect((error.cause as WalError).code).toBe('WAL_FENCED')
    await soon(() => fenced.length === 1)
    expect(fenced[0]!.firstIndex).toBe(11)
  })

  it('tells an old writer that cannot be reached once it can be; until then that one acknowledges nothing', async () => {
    const wal = await scene.writer('writer', { replicas: { acknowledge: 1, timeoutMs: 300 } })
    const server = await scene.serve(wal)
    const wire = scene.keep(await Wire.to(server.port))
    const standby = await scene.standby(wire.address)
    await standby.replication.waitForLive()
    await wal.append('on both')
    wire.refuses = true
    wire.cut()
    const promoted = scene.keep(await standby.promote())
    const unknown = await walError(wal.append('on one'), 'WAL_OUTCOME_UNKNOWN')
    expect(unknown.index).toBe(2)
    expect(await promoted.append('on the other')).toBe(2)
    expect(wal.status).toBe('open')
    wire.refuses = false
    await soon(() => wal.status === 'failed')
  })

  it('lets consumers go on where they had stored their positions, and followers of the copy go on', async () => {
    const { wal, standby } = await scene.pair()
    await fill(wal, 20)
    const consumer = wal.consumer('balances')
    let position: string | undefined
    for await (const chunk of consumer.chunks({ chunkMaxEntries: 5 })) {
      if (chunk.lastIndex < 10) continue
      await consumer.checkpoint(10)
      position = consumer.position
      break
    }
    await wal.deleteConsumer('nobody').catch(() => undefined)
    await wal.append('behind the position')
    await soon(() => standby.lastIndex === 21)
    const follower = scene.keep(await followWal(scene.path('standby'), { encoding: text() }))
    const promoted = scene.keep(await standby.promote())
    expect(promoted.consumers()).toMatchObject([{ name: 'balances', checkpointIndex: 10 }])
    const again = promoted.consumer('balances')
    const first = await again.chunks().next()
    expect((first.value as { firstIndex: number }).firstIndex).toBe(11)
    again.seek({ position: position! })
    await promoted.append('in the new epoch')
    await soon(() => follower.lastIndex === 22)
  })

  it('keeps what was received and never confirmed', async () => {
    const { wal, standby } = await scene.pair({ sync: 'never' })
    await fill(wal, 30)
    await wal.waitForReplicas(30)
    expect(standby.lastIndex).toBeLessThan(30)
    const promoted = scene.keep(await standby.promote())
    expect(promoted.lastIndex).toBe(30)
  })

  it('leaves the standby as it is where the log cannot be opened with the options', async () => {
    const { wal, standby } = await scene.pair()
    await walError(standby.promote({ maxEntryBytes: -1 }), 'WAL_INVALID_OPTION')
    await walError(standby.promote({ format: 'ndjson' }), 'WAL_MISMATCH')
    await wal.append('still followed')
    await standby.waitForCommit(1)
    const promoted = scene.keep(await standby.promote())
    expect(promoted.lastIndex).toBe(1)
  })

  it('is refused where there is nothing to promote', async () => {
    const { standby } = await scene.pair()
    await standby.close()
    await walError(standby.promote(), 'WAL_CLOSED')
  })
})

describe('the old writer that comes back', () => {
  async function takenOver(onlyThere: number) {
    const wal = await scene.writer('old')
    const server = await scene.serve(wal)
    const wire = scene.keep(await Wire.to(server.port))
    const standby = await scene.standby(wire.address, 'new')
    await standby.replication.waitForLive()
    await fill(wal, 10, 'common')
    await soon(() => standby.lastIndex === 10)
    wire.refuses = true
    wire.cut()
    await soon(() => server.replicas().every(({ state }) => state === 'disconnected'))
    await fill(wal, onlyThere, 'only there')
    await wal.close()
    const promoted = scene.keep(await standby.promote())
    await fill(promoted, 10, 'only here')
    const next = await scene.serve(promoted)
    return { promoted, next }
  }

  it('goes on as a standby where it holds nothing else', async () => {
    const { promoted, next } = await takenOver(0)
    const back = await scene.standby(next.port, 'old')
    await back.replication.waitForLive()
    await soon(() => back.lastIndex === promoted.lastIndex)
    expect(back.replication.status().bases).toBe(0)
    expect(await contentOf(back)).toEqual(await contentOf(promoted))
  })

  it('is refused, with the range, where it holds entries that nobody else has, and nothing is changed', async () => {
    const { next } = await takenOver(5)
    const before = await readdir(scene.path('old'))
    for (let attempt = 0; attempt < 2; attempt++) {
      const error = await walError(scene.standby(next.port, 'old'), 'WAL_FENCED')
      expect(error).toMatchObject({ firstIndex: 11, lastIndex: 15 })
    }
    const kept = (await readdir(scene.path('old'))).filter(name => name !== 'standby')
    expect(kept.sort()).toEqual(before.sort())
    const reader = scene.keep(await followWal(scene.path('old'), { encoding: text() }))
    expect((await reader.get(15)).data).toContain('only there')
  })

  it('is set aside where that is asked for, whole, and gets a new base', async () => {
    const { promoted, next } = await takenOver(5)
    const rebased: { keptIn?: string }[] = []
    const back = await scene.standby(next.port, 'old', { onDiverged: 'set-aside' })
    back.replication.on('rebased', what => rebased.push(what))
    await back.replication.waitForLive()
    await soon(() => back.replication.status().durableIndex === promoted.lastIndex)
    expect(back.replication.status().bases).toBe(1)
    await back.close()
    const aside = scene.keep(await followWal(scene.path('old/standby/aside-1'), { encoding: text() }))
    expect(aside.lastIndex).toBe(15)
    expect((await aside.get(15)).data).toContain('only there')
    const again = await scene.standby(next.port, 'old')
    await again.replication.waitForLive()
    expect(await contentOf(again)).toEqual(await contentOf(promoted))
  })

  it('of another log is refused for good', async () => {
    const { next } = await takenOver(0)
    const other = await scene.writer('other')
    await other.append('of another log')
    await other.close()
    await walError(scene.standby(next.port, 'other'), 'WAL_MISMATCH')
    expect(await rejection(scene.standby(next.port, 'other', { onDiverged: 'set-aside' }))).toMatchObject({
      code: 'WAL_MISMATCH',
    })
  })
})
