import { createServer, connect as dial, type Server, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it, onTestFinished } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import type { Wal } from '../../src/core/types.js'
import { openJetStreamWal } from '../../src/jetstream/open.js'
import { collectEntries, range } from '../contract/fixture.js'
import { NatsServer, NO_SERVER, natsServer } from './server.js'

const RACE_MS = 3000

/** A way to a server that can be cut. */
class Cable {
  readonly #sockets = new Set<Socket>()
  readonly #server: Server

  private constructor(port: number) {
    this.#server = createServer(near => {
      const far = dial(port, '127.0.0.1')
      for (const socket of [near, far]) {
        this.#sockets.add(socket)
        socket.on('error', () => {}) // What is cut says so.
        socket.on('close', () => [near, far].forEach(one => void one.destroy()))
      }
      near.pipe(far).pipe(near)
    })
  }

  static async to(port: number): Promise<Cable & { port: number }> {
    const cable = new Cable(port)
    await new Promise<void>(resolve => cable.#server.listen(0, '127.0.0.1', resolve))
    return Object.assign(cable, cable.#server.address() as { port: number })
  }

  cut(): void {
    for (const socket of this.#sockets) socket.destroy()
    this.#sockets.clear()
  }

  remove(): void {
    this.#server.close()
    this.cut()
  }
}

describe.skipIf(natsServer === undefined)(
  `writers that fight for a log (${natsServer ? 'nats-server' : NO_SERVER})`,
  () => {
    it('lose nothing that was acknowledged to one of them, with connections that are cut', async () => {
      const server = await NatsServer.start()
      onTestFinished(() => server.remove())
      const acked: [index: number, data: string][] = []
      const until = performance.now() + RACE_MS
      let fenced = 0

      /** Appends until it is fenced off or gives up. */
      async function hold(wal: Wal<string>, name: string): Promise<void> {
        const untilThen = performance.now() + 50 + Math.random() * 300
        for (let n = 0; performance.now() < untilThen; n++) {
          const data = `${name}:${n}`
          try {
            acked.push([await wal.append(data), data])
          } catch (error) {
            expect(error).toMatchObject({ code: 'WAL_FAILED', fenced: true })
            fenced++
            return
          }
        }
      }

      async function fight(writer: number): Promise<void> {
        const cable = await Cable.to(server.port)
        const connection = await server.connect({ servers: `127.0.0.1:${cable.port}`, reconnectTimeWait: 20 })
        const options = { encoding: text(), requestTimeoutMs: 400, takeOver: writer !== 0 }
        for (let life = 0; performance.now() < until; life++) {
          const wal = await openJetStreamWal(connection, 'fought', options).catch(error => {
            expect(error).toMatchObject({ code: 'WAL_LOCKED' })
            return undefined
          })
          if (wal === undefined) await sleep(50)
          else {
            if (life % 3 === 1) setTimeout(() => cable.cut(), 50)
            await Promise.all(range(1, 5).map(one => hold(wal, `${writer}.${life}.${one}`)))
            await wal.close()
          }
        }
        await connection.close()
        cable.remove()
      }

      await Promise.all([0, 1, 2].map(fight))
      const connection = await server.connect()
      const wal = await openJetStreamWal(connection, 'fought', { encoding: text() })
      const entries = await collectEntries(wal.replay())
      const found = new Map(entries.map(({ index, data }) => [index, data]))
      expect(acked.filter(([index, data]) => found.get(index) !== data)).toEqual([])
      expect(new Set(acked.map(([index]) => index)).size).toBe(acked.length)
      expect(new Set(found.values()).size).toBe(entries.length)
      expect(entries.map(({ index }) => index)).toEqual(range(1, entries.length))
      expect([fenced > 2, acked.length > 100]).toEqual([true, true])
      await wal.close()
      await connection.close()
    })
  },
)
