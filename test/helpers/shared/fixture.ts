import { rmSync } from 'node:fs'
import type { Socket } from 'node:net'
import { join } from 'node:path'
import { onTestFinished, vi } from 'vitest'
import { LATEST_VERSION } from '../../../src/codec/record/format.js'
import { internalsOf } from '../../../src/common/internals.js'
import { type SharedWal, type ShareOptions, shareWal } from '../../../src/extensions/shared/index.js'
import {
  encodeFrame,
  type Greeting,
  type OwnerMessage,
  PROTOCOL_VERSION,
  type Request,
  readFrames,
} from '../../../src/extensions/shared/protocol.js'
import { connectLocal, directoryId, listenLocal } from '../../../src/file-system/local-socket.js'
import { json, openWal } from '../../../src/index.js'
import { tempDirectory } from '../temp-directory.js'

/** A directory and a function that joins its log. Everything is closed when the test ends. */
export function sharedFixture(name = 'log') {
  const root = tempDirectory('shared')
  const directory = join(root, name)
  const cleanups: (() => unknown)[] = []
  onTestFinished(async () => {
    for (const cleanup of cleanups.reverse()) await cleanup()
    rmSync(root, { recursive: true })
  })
  async function share(options: ShareOptions = {}): Promise<SharedWal<unknown>> {
    const wal = await shareWal(directory, { encoding: json(), timeoutMs: 100_000, ...options })
    cleanups.push(() => (wal.status === 'closed' ? undefined : wal.close()))
    return wal
  }

  /** An owner that holds the lock and answers reads, but never answers a write or a call. It records them in `appends`. */
  async function silentOwner(claims: Partial<Greeting> = {}) {
    const wal = await openWal(directory, { encoding: json() })
    const { logId } = internalsOf(wal)!.history
    const sockets: Socket[] = []
    const appends: Request[] = []
    const greeting: Greeting = {
      protocol: PROTOCOL_VERSION,
      directoryId: await directoryId(directory),
      format: 'binary',
      formatVersion: LATEST_VERSION,
      encoding: 'json',
      logId,
      maxEntryBytes: 1 << 24,
      maxFrameBytes: 1 << 27,
      now: 0,
      health: { ok: true, status: 'open', reasons: [] },
      ...claims,
    }
    const listener = await listenLocal(join(directory, 'socket'), join(directory, 'manifest'), socket => {
      sockets.push(socket)
      const send = (message: OwnerMessage) => socket.write(encodeFrame([JSON.stringify(message)]))
      send({ greeting })
      readFrames<[number, Request]>(socket, Infinity, requests => {
        for (const [id, request] of requests) {
          if (['append', 'chunks', 'call'].includes(request.op)) appends.push(request)
          else if (request.op === 'end')
            send({ id, value: { firstIndex: 1, lastIndex: 0, watermark: { segmentId: 0, offset: 0 } } })
          else send({ id })
        }
      })
    })
    async function end(farewell: (socket: Socket) => void = socket => socket.destroy()) {
      listener.close()
      // Some tests make the log fail.
      await wal.close().catch(() => undefined)
      for (const socket of sockets) farewell(socket)
    }
    cleanups.push(() => end())
    return {
      wal,
      appends,
      chunks: () => appends.flatMap(request => (request.op === 'chunks' ? request.chunks : [])),
      crash: () => end(),
      handOver: () => end(socket => socket.write(encodeFrame(['{"goodbye":true}']))),
    }
  }

  const rawClient = async () => (await connectLocal(join(directory, 'socket')))!.ref()
  return { directory, share, silentOwner, rawClient }
}

export async function dataOf(wal: SharedWal<unknown>): Promise<unknown[]> {
  return (await wal.replay().toArray()).map(entry => entry.data)
}

export const eventually = <T>(check: () => T | Promise<T>) => vi.waitFor(check, { timeout: 100_000, interval: 5 })
