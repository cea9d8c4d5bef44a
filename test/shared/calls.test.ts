import { expect, it } from 'vitest'
import type { Socket } from '../../src/file-system/local-socket.js'
import { Calls } from '../../src/shared/calls.js'
import { turns, walError } from '../helpers/waiting.js'

it("sends a stream's release after it has timed out, so that the owner frees its producer ids", async () => {
  const calls = new Calls('/log', 1)
  await walError(calls.call({ op: 'release', stream: 7 }), 'WAL_TIMEOUT')
  const frames: Buffer[] = []
  const socket = { writable: true, write: (frame: Buffer) => frames.push(frame) }
  calls.connected(socket as unknown as Socket, 1 << 27)
  await turns()
  expect(Buffer.concat(frames).toString()).toContain('{"op":"release","stream":7}')
})
