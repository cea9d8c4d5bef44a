import { mkdtemp, stat } from 'node:fs/promises'
import { createServer as createHttpServer } from 'node:http'
import { connect, createServer } from 'node:net'
import { createServer as createTlsServer } from 'node:tls'
import { describe, expect, it } from 'vitest'
import { text, type Wal } from '../../src/index.js'
import { serveWal, standbyWal } from '../../src/ship/index.js'
import { walError } from '../helpers/waiting.js'
import { cert, key, strangersCert, strangersKey } from './certificates.js'
import { contentOf, fill, SECRET, scenes, soon } from './scene.js'
import { Wire } from './wire.js'

const scene = scenes()
const listening = (server: { listen(port: number, host: string, then: () => void): unknown; address(): unknown }) =>
  new Promise<number>(resolve => {
    server.listen(0, '127.0.0.1', () => resolve((server.address() as { port: number }).port))
  })
const closing = (server: { close(): unknown }) => ({ close: async () => void server.close() })

async function follows(wal: Wal<string>, address: Parameters<typeof standbyWal>[0], options: object = {}) {
  const standby = scene.keep(
    await standbyWal(address, scene.path('standby'), { secret: SECRET, ...options, encoding: text() }),
  )
  await fill(wal, 20)
  await soon(() => standby.lastIndex === 20)
  expect(await contentOf(standby)).toEqual(await contentOf(wal))
}

describe('a standby comes by', () => {
  it('a Unix socket, which is for its owner alone', async () => {
    const wal = await scene.writer()
    const path = `${await mkdtemp('/tmp/walrus-')}/s`
    const server = scene.keep(await serveWal(wal, path, { secret: SECRET }))
    expect(server.address).toBe(path)
    expect((await stat(path)).mode & 0o777).toBe(0o600)
    await follows(wal, path)
  })

  it('a server of TCP that listens already', async () => {
    const wal = await scene.writer()
    const server = createServer()
    const port = await listening(server)
    scene.keep(closing(server))
    scene.keep(await serveWal(wal, server, { secret: SECRET }))
    await follows(wal, { port, host: '127.0.0.1' })
  })

  it('an upgrade of HTTP/1.1, beside whatever else the server does', async () => {
    const wal = await scene.writer()
    const server = createHttpServer((_, response) => response.end('as ever'))
    const port = await listening(server)
    scene.keep(closing(server))
    scene.keep(await serveWal(wal, server, { secret: SECRET, path: '/logs/orders' }))
    expect(await (await fetch(`http://127.0.0.1:${port}/`)).text()).toBe('as ever')
    await walError(
      standbyWal(`http://127.0.0.1:${port}/else`, scene.path('x'), { secret: SECRET, startTimeoutMs: 300 }),
      'WAL_TIMEOUT',
    )
    await follows(wal, `http://127.0.0.1:${port}/logs/orders`)
  })

  it('TLS with certificates on both sides, without a secret', async () => {
    const wal = await scene.writer()
    const server = createTlsServer({ cert, key, ca: [cert], requestCert: true, rejectUnauthorized: false })
    const port = await listening(server)
    scene.keep(closing(server))
    const served = scene.keep(await serveWal(wal, server, { clientCertificates: true }))
    const refused: Error[] = []
    served.on('refuse', ({ error }) => refused.push(error))
    const stranger = { ca: cert, cert: strangersCert, key: strangersKey }
    await walError(
      standbyWal(`tls://localhost:${port}`, scene.path('x'), { tls: stranger, startTimeoutMs: 300 }),
      'WAL_TIMEOUT',
    )
    await soon(() => refused.length > 0)
    await follows(wal, `tls://localhost:${port}`, { secret: undefined, tls: { ca: cert, cert, key } })
  })

  it('TLS that serveWal makes, with a secret', async () => {
    const wal = await scene.writer()
    const server = scene.keep(
      await serveWal(wal, { host: '127.0.0.1', port: 0 }, { secret: SECRET, tls: { cert, key } }),
    )
    await follows(wal, `tls://localhost:${server.address!.split(':')[1]}`, { tls: { ca: cert } })
  })
})

describe('nobody is let in unasked', () => {
  it('so that a server needs a secret, or certificates', async () => {
    const wal = await scene.writer()
    await walError(serveWal(wal, 0), 'WAL_INVALID_OPTION')
    await walError(serveWal(wal, createServer(), { clientCertificates: true }), 'WAL_INVALID_OPTION')
    await walError(serveWal(wal, 0, { secret: '' }), 'WAL_INVALID_OPTION')
    await walError(standbyWal(1, scene.path('x')), 'WAL_INVALID_OPTION')
    await walError(serveWal({} as never, 0, { secret: SECRET }), 'WAL_INVALID_OPTION')
  })

  it('whoever has another secret is told so, and gets nothing', async () => {
    const wal = await scene.writer()
    await fill(wal, 5)
    const server = await scene.serve(wal)
    const refused: string[] = []
    server.on('refuse', ({ error }) => refused.push(error.message))
    await walError(scene.standby(server.port, 'x', { secret: 'something else' }), 'WAL_UNAUTHORIZED')
    await soon(() => refused.length > 0)
    expect(refused[0]).toContain('another secret')
    expect(server.replicas()).toEqual([])
  })

  it('a server that does not know the secret is not believed', async () => {
    const wal = await scene.writer()
    await fill(wal, 5)
    const server = await scene.serve(wal)
    const standby = await scene.standby(server.port)
    await standby.replication.waitForLive()
    await standby.close()
    await server.close()
    // It lets everybody in, whatever they prove.
    const liar = createServer(socket => {
      const say = (kind: number, body: object) => {
        const text = Buffer.from(JSON.stringify(body))
        const head = Buffer.alloc(5)
        head.writeUInt32LE(text.length + 1, 0)
        head[4] = kind
        socket.write(Buffer.concat([head, text]))
      }
      say(1, { protocol: 'walrus-standby', version: 1, nonce: '0'.repeat(64), secret: true })
      socket.on('error', () => undefined)
      socket.once('data', () => {
        const plan = { kind: 'base', reason: 'diverged' }
        say(3, { text: JSON.stringify({ generation: 0, plan }), proof: '0'.repeat(64) })
      })
    })
    const port = await listening(liar)
    scene.keep(closing(liar))
    const back = await scene.standby(port)
    expect(back.replication.status()).toMatchObject({ connects: 0, error: { code: 'WAL_UNAUTHORIZED' } })
    expect(back.lastIndex).toBe(5)
  })

  it('whoever says nothing, or nonsense, is hung up on', async () => {
    const wal = await scene.writer()
    const server = await scene.serve(wal, { timeoutMs: 100, heartbeatMs: 20 })
    const ended: string[] = []
    for (const what of ['', 'GET / HTTP/1.1\r\n\r\n', '\u0005\u0000\u0000\u0000\u0002{}{}', 'x'.repeat(1 << 20)]) {
      const socket = connect(server.port, '127.0.0.1')
      socket.on('error', () => undefined)
      socket.on('close', () => ended.push(what.slice(0, 10)))
      socket.resume()
      if (what !== '') socket.write(what, 'latin1')
      else socket.write('')
    }
    await soon(() => ended.length === 4)
    const standby = await scene.standby(server.port)
    await standby.replication.waitForLive()
  })
})

describe('a connection', () => {
  it('that is cut again and again loses nothing', async () => {
    const wal = await scene.writer('writer', {
      segmentMaxBytes: 64 << 10,
      replicas: { acknowledge: 1, timeoutMs: 30_000 },
    })
    const server = await scene.serve(wal)
    const wire = scene.keep(await Wire.to(server.port))
    const standby = await scene.standby(wire.address)
    await standby.replication.waitForLive()
    let isDone = false
    const cuts = (async () => {
      for (let i = 0; !isDone; i++) {
        // Each connection has a moment: one that is cut before both ends know each other gets nobody further.
        const { connects } = standby.replication.status()
        await new Promise(resolve => setTimeout(resolve, 3 + ((i * 7) % 23)))
        wire.cut()
        await soon(() => isDone || standby.replication.status().connects > connects)
      }
    })()
    for (let round = 0; round < 15; round++) await fill(wal, 60, `round ${round}`)
    isDone = true
    await cuts
    await soon(() => standby.lastIndex === wal.lastIndex)
    expect(await contentOf(standby)).toEqual(await contentOf(wal))
    expect(standby.replication.status().connects).toBeGreaterThan(3)
    expect(standby.replication.status().bases).toBe(0)
  })

  it('on which nothing is heard any more is given up on both sides, and made anew', async () => {
    const wal = await scene.writer()
    const server = await scene.serve(wal, { heartbeatMs: 50, timeoutMs: 400 })
    const wire = scene.keep(await Wire.to(server.port))
    const standby = await scene.standby(wire.address, 'standby', { heartbeatMs: 50, timeoutMs: 400 })
    await standby.replication.waitForLive()
    const lost: string[] = []
    standby.replication.on('disconnect', ({ error }) => lost.push(error.message))
    server.on('disconnect', ({ error }) => lost.push(String(error?.message)))
    wire.swallows = true
    await soon(() => lost.filter(message => message.startsWith('nothing was heard')).length >= 2)
    await wal.append('meanwhile')
    wire.swallows = false
    wire.cut()
    await soon(() => standby.lastIndex === 1)
  })
})

describe('what the copy cannot go on from', () => {
  it('is told, and a new base takes its place, while the old log can be read', async () => {
    const { wal, server, standby } = await scene.pair({ segmentMaxBytes: 4096 })
    await fill(wal, 50)
    await soon(() => standby.lastIndex === 50)
    await standby.close()
    await fill(wal, 200, 'meanwhile')
    await wal.rotate()
    await wal.truncateBefore(240)
    const told: object[] = []
    const back = await scene.standby(server.port)
    back.replication.on('rebase', what => told.push(what))
    back.replication.on('rebased', what => told.push(what))
    await back.replication.waitForLive()
    await soon(() => back.firstIndex === 240 && back.lastIndex === 250)
    expect(await contentOf(back)).toEqual(await contentOf(wal))
    await soon(() => told.length === 2)
    expect(told).toEqual([{ reason: 'gap', lost: { firstIndex: 51, lastIndex: 239 } }, {}])
    expect(back.replication.status().bases).toBe(1)
    await fill(wal, 10)
    await soon(() => back.lastIndex === 260)
  })

  it('of entries that the writer cut off meanwhile is kept aside', async () => {
    const { wal, server, standby } = await scene.pair()
    await fill(wal, 50)
    await soon(() => standby.lastIndex === 50)
    await standby.close()
    await wal.truncateAfter(40)
    await fill(wal, 3, 'instead')
    const back = await scene.standby(server.port)
    await back.replication.waitForLive()
    await soon(() => back.replication.status().durableIndex === 43)
    await back.close()
    const again = await scene.standby(server.port)
    expect(await contentOf(again)).toEqual(await contentOf(wal))
    const aside = scene.path('standby/standby/aside-1')
    expect((await stat(aside)).isDirectory()).toBe(true)
  })
})
