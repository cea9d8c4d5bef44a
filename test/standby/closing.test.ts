import { connect, createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { DiskSwitch } from '../helpers/disk-switch.js'
import { turns } from '../helpers/waiting.js'
import { cert, key } from './certificates.js'
import { contentOf, fill, scenes, soon } from './scene.js'

const scene = scenes()

/** A copy that is still being written when it has already received all there was, and that this was all. */
async function behindItsDisk() {
  const wal = await scene.writer()
  const server = await scene.serve(wal)
  const fileSystem = new SimulatedFileSystem()
  const disk = new DiskSwitch(fileSystem)
  const before = await scene.standby(server.port, 'standby', { fileSystem })
  await before.replication.waitForLive()
  await before.close()
  await fill(wal, 20)
  disk.set('held')
  const standby = await scene.standby(server.port, 'standby', { fileSystem })
  await soon(() => server.replicas()[0]!.state === 'live')
  // What is larger than all before comes last.
  await wal.append('x'.repeat(50_000))
  await soon(() => standby.replication.status().receivedBytes > 50_000)
  expect(standby.replication.status()).toMatchObject({ state: 'catching-up', durableIndex: 0 })
  return { wal, server, standby, disk }
}

describe('a standby that is ended', () => {
  it('while what makes it live is still to be written stays closed, and has it', async () => {
    const { server, standby, disk } = await behindItsDisk()
    const live: object[] = []
    standby.replication.on('live', event => live.push(event))
    const closed = standby.close()
    await turns()
    disk.set('ok')
    await closed
    expect(standby.replication.status()).toMatchObject({ state: 'closed', durableIndex: 21, connects: 1 })
    expect(live).toEqual([])
    await soon(() => server.replicas()[0]!.state === 'disconnected')
  })

  it('by a promotion at that moment is promoted, with all of it', async () => {
    const { wal, standby, disk } = await behindItsDisk()
    const content = await contentOf(wal)
    const promoting = standby.promote()
    await turns()
    disk.set('ok')
    const promoted = scene.keep(await promoting)
    expect(await contentOf(promoted)).toEqual(content)
    expect(standby.replication.status().state).toBe('promoted')
  })

  it('closes beside a writer that never pauses', async () => {
    const { wal, server } = await scene.pair()
    const fileSystem = new SimulatedFileSystem()
    const standby = await scene.standby(server.port, 'slow', { fileSystem })
    await standby.replication.waitForLive()
    fileSystem.slow = ({ kind, path }) => (kind === 'write' && path.endsWith('.wal') ? sleep(30) : undefined)
    let isClosed = false
    const writing = (async () => {
      for (let i = 0; i < 3000 && !isClosed; i++) {
        await wal.append('on and on')
        await sleep(2)
      }
      return isClosed
    })()
    await soon(() => standby.replication.status().durableIndex > 0)
    await standby.close()
    isClosed = true
    expect(await writing).toBe(true)
  })

  it('gives up the connection that it is making', async () => {
    const { wal, server, standby } = await scene.pair()
    await wal.append('an entry')
    await standby.close()
    await server.close()
    const sockets: { destroy(): void }[] = []
    // It takes the connection, and never answers.
    const mute = createServer(socket => sockets.push(socket.on('error', () => undefined)))
    await new Promise<void>(resolve => {
      mute.listen(0, '127.0.0.1', () => resolve())
    })
    const { port } = mute.address() as { port: number }
    const silent = { timeoutMs: 600_000, startTimeoutMs: 50 }
    const again = await scene.standby(`tls://127.0.0.1:${port}`, 'standby', silent)
    await soon(() => sockets.length === 1)
    await again.close()
    expect(again.replication.status()).toMatchObject({ state: 'closed', connects: 0 })
    for (const socket of sockets) socket.destroy()
    mute.close()
  })
})

describe('a server that is closed', () => {
  it('does not wait for somebody who says nothing in the midst of TLS', async () => {
    const wal = await scene.writer()
    const server = await scene.serve(wal, { tls: { cert, key }, timeoutMs: 200 })
    const stranger = connect(server.port, '127.0.0.1')
    stranger.on('error', () => undefined)
    await new Promise(resolve => stranger.once('connect', resolve))
    await sleep(20)
    await server.close()
    stranger.destroy()
  })
})
