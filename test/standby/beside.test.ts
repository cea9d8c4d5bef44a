import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { describe, expect, it } from 'vitest'
import type { Wal } from '../../src/core/types.js'
import { directoryStore, restoreWal, type ShipOptions, shipWal } from '../../src/ship/index.js'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { openLog } from '../helpers/open-log.js'
import { contentOf, fill, scenes, soon } from './scene.js'

const scene = scenes()

describe('an archive beside a standby', () => {
  const shipped = async (wal: Wal<string>, options: ShipOptions = {}) =>
    scene.keep(await shipWal(wal, directoryStore(scene.path('archive')), { intervalMs: 5, ...options }))

  it('is shipped on by the promoted copy, and refuses the old writer, which knows of nothing', async () => {
    const wal = await scene.writer('writer', { segmentMaxBytes: 8192 })
    const server = await scene.serve(wal)
    const standby = await scene.standby(server.port)
    const old = await shipped(wal)
    await fill(wal, 100)
    await standby.waitForCommit(100)
    await server.close()
    // Nobody else has these but the archive.
    await fill(wal, 50, 'of the old writer')
    await old.flush()
    const promoted = scene.keep(await standby.promote())
    await fill(promoted, 20, 'of the new one')
    const next = await shipped(promoted)
    await next.flush()
    await fill(wal, 1, 'too late')
    await expect(old.flush()).rejects.toMatchObject({ code: 'WAL_FENCED' })
    expect(wal.status).toBe('open')
    await expect(shipped(wal)).rejects.toMatchObject({ code: 'WAL_FENCED' })
    await fill(promoted, 20, 'of the new one')
    await next.flush()
    expect(next.failure).toBeUndefined()
    await restoreWal(directoryStore(scene.path('archive')), scene.path('restored'))
    const restored = scene.keep(await openLog(scene.path('restored')))
    expect(await contentOf(restored)).toEqual(await contentOf(promoted))
  })
})

describe('a standby whose disk is full', () => {
  it('says so, holds up nobody, and goes on by itself once there is room', async () => {
    const wal = await scene.writer('writer', { segmentMaxBytes: 1 << 20 })
    const server = await scene.serve(wal)
    const fileSystem = new SimulatedFileSystem()
    const told: string[] = []
    const listen = (_: unknown, name: string | symbol) => told.push(String(name))
    subscribe('walrus:standby-disconnect', listen)
    subscribe('walrus:replica-disconnect', listen)
    const standby = await scene.standby(server.port, 'standby', { fileSystem })
    await standby.replication.waitForLive()
    await fill(wal, 20)
    await standby.waitForCommit(20)
    fileSystem.capacityBytes = fileSystem.usedBytes + 8192
    await fill(wal, 2000)
    await soon(() => /ENOSPC|no space/i.test(String(standby.replication.status().error)))
    expect(await wal.append('the writer goes on')).toBe(2021)
    expect((await standby.get(20))?.index).toBe(20)
    expect(standby.replication.status().state).not.toBe('stopped')
    fileSystem.capacityBytes = Number.POSITIVE_INFINITY
    await standby.waitForCommit(2021)
    expect(await contentOf(standby)).toEqual(await contentOf(wal))
    expect(new Set(told)).toEqual(new Set(['walrus:standby-disconnect', 'walrus:replica-disconnect']))
    unsubscribe('walrus:standby-disconnect', listen)
    unsubscribe('walrus:replica-disconnect', listen)
  })
})
