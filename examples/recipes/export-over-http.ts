// Answers a request with the log as NDJSON. Each line includes its entry's index, key and headers.
// With `?from=120`, the export starts at that index, so a client can continue after its last complete line.
// Behind nginx, set `proxy_http_version 1.1`.
import { once } from 'node:events'
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { type Wal, WalError } from 'walrus-wal'

export async function sendLog<T>(wal: Wal<T>, request: IncomingMessage, response: ServerResponse): Promise<void> {
  // A response has no socket while it waits behind another one.
  if (!response.socket) return void response.writeHead(503, { 'retry-after': '1' }).end()
  if (response.socket.destroyed) return
  // In HTTP/1.0, an export that fails ends like a complete one.
  if (request.httpVersion === '1.0') return void response.writeHead(505).end()

  const from = startOf(request)
  if (from === undefined) return void response.writeHead(400).end('"from" must be an index of 1 or more\n')

  let entries: Readable | undefined
  try {
    entries = wal.readable({ from, live: false, as: 'ndjson' })
    // A failed pipeline resets the connection, so the first read must come before it.
    await once(entries, 'readable')
    response.setHeader('content-type', 'application/x-ndjson')
    await pipeline(entries, response)
  } catch (error) {
    // Any other error means that the client has left.
    if (error instanceof WalError) answerFailure(error, response)
  } finally {
    // On Node.js 24, pipeline() does not do this if the client has already left.
    entries?.destroy()
  }
}

/** Returns undefined if the parameter is invalid. */
function startOf(request: IncomingMessage): number | 'start' | undefined {
  const query = request.url?.split('?')[1]
  const from = new URLSearchParams(query).get('from')
  if (from === null) return 'start'
  return /^[1-9]\d{0,14}$/.test(from) ? Number(from) : undefined
}

function answerFailure(error: WalError, response: ServerResponse): void {
  const isOutsideLog = error.code === 'WAL_TRUNCATED' || error.code === 'WAL_INDEX_OUT_OF_RANGE'
  if (isOutsideLog && !response.destroyed) return void response.writeHead(410).end('The log does not have that index\n')

  console.error('cannot send the log:', error)
  if (!response.destroyed) response.writeHead(503).end()
}
