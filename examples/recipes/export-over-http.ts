// Answers a request with the whole log as NDJSON. Each line includes its entry's key and headers.
// Behind nginx, set `proxy_http_version 1.1`.
import type { IncomingMessage, ServerResponse } from 'node:http'
import { pipeline } from 'node:stream/promises'
import { type Wal, WalError } from 'walrus-wal'

export async function sendLog<T>(wal: Wal<T>, request: IncomingMessage, response: ServerResponse): Promise<void> {
  // A response has no socket while it waits behind another one.
  if (!response.socket) return void response.writeHead(503, { 'retry-after': '1' }).end()
  if (response.socket.destroyed) return
  // In HTTP/1.0, an export that fails ends like a complete one.
  if (request.httpVersion === '1.0') return void response.writeHead(505).end()

  const entries = wal.readable({ live: false, as: 'ndjson' })
  try {
    response.setHeader('content-type', 'application/x-ndjson')
    await pipeline(entries, response)
  } catch (error) {
    // Any other error means that the client has left.
    if (error instanceof WalError) console.error('cannot send the log:', error)
  } finally {
    // On Node.js 24, pipeline() does not do this if the client has already left.
    entries.destroy()
  }
}
