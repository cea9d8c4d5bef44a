// Prints the bytes that each kind of stream leaves in V8's old generation once it has finished. allocations.mjs runs it.
// If an old object, even a dead one, points to a stream, minor collections promote that stream with its request.
import { randomUUID } from 'node:crypto'
import { EventEmitter, once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { getHeapSpaceStatistics } from 'node:v8'
import { sendEvents } from '../../dist/http.js'
import { json, lines, openWal } from '../../dist/index.js'
import { times } from './data.mjs'

/** A stream that is promoted takes 4,000 to 13,000 bytes. The rest is mostly hidden classes and old hash tables. */
const LIMIT = 3000
const RUNS = 3
const CLIENTS = 20
const STREAMS_PER_CLIENT = 10
const EVENT = { item: 'tea' }

const directory = mkdtempSync(join(tmpdir(), 'walrus-allocations-'))
const wal = await openWal(directory, { encoding: json(), sync: 'never', retention: { maxBytes: 2 ** 30 } })
await wal.appendBatch(Array(20).fill(EVENT))
/** A server passes one signal to all of its streams. */
const { signal } = new AbortController()

function request() {
  const body = new Readable({ read() {} })
  body.push(`${JSON.stringify(EVENT)}\n`.repeat(2))
  body.push(null)
  return body
}

/** Like a ServerResponse, it is not a Writable. Every Writable survives minor collections, which would distort the heap. */
class Response extends EventEmitter {
  writeHead() {}
  flushHeaders() {}
  write() {
    this.emit('sent')
    return true
  }
}

async function discard(source) {
  for await (const _ of source);
}

/** A client waits for one event, and leaves. */
async function visitFeed(options) {
  const response = new Response()
  const feed = sendEvents(wal, { headers: {} }, response, { from: 'end', signal, ...options })
  await once(response, 'sent')
  await Promise.all([once(response, 'sent'), wal.append(EVENT, { key: 'shop-1' })])
  response.emit('close')
  await feed
}

const streams = {
  'writable()': () => pipeline(request(), wal.writable({ input: 'lines', signal })),
  'atomicWritable()': () =>
    pipeline(request(), wal.atomicWritable({ input: 'lines', idempotencyKey: randomUUID(), signal })),
  'transform()': () => pipeline(request(), wal.transform({ input: 'lines', signal }), discard),
  'lines()': () => pipeline(request(), lines(), discard),
  'readable()': () => pipeline(wal.readable({ to: 20, signal }), discard),
  'readable(), NDJSON': () => pipeline(wal.readable({ to: 20, live: false, as: 'ndjson', signal }), discard),
  'readable(), SSE': () => pipeline(wal.readable({ to: 20, as: 'sse', signal }), discard),
  'sendEvents()': () => visitFeed({}),
  'sendEvents(), key': () => visitFeed({ key: 'shop-1' }),
  'sendEvents(), prefix': () => visitFeed({ keyPrefix: 'shop-' }),
}

// Feeds that stay open keep the log's tables of readers in the old generation.
for (const options of [{}, { key: 'shop-1' }, { keyPrefix: 'shop-' }])
  wal.readable({ as: 'sse', from: 'end', ...options }).resume()

/** An object is promoted when it survives its second minor collection. */
function oldBytes() {
  times(2, () => globalThis.gc({ type: 'minor' }))
  return getHeapSpaceStatistics().find(space => space.space_name === 'old_space').space_used_size
}

async function promotedBytes(runStream) {
  async function client() {
    for (let i = 0; i < STREAMS_PER_CLIENT; i++) await runStream().then(() => nextTurn())
  }
  times(2, () => globalThis.gc())
  const before = oldBytes()
  await Promise.all(times(CLIENTS, client))
  return Math.round((oldBytes() - before) / (CLIENTS * STREAMS_PER_CLIENT))
}

for (const [name, runStream] of Object.entries(streams)) {
  // The first run also compiles code, and other work of the process can only add to a figure.
  const runs = []
  while (runs.length < RUNS) runs.push(await promotedBytes(runStream))
  const bytes = Math.min(...runs)
  if (bytes > LIMIT) process.exitCode = 1
  console.log(name.padEnd(22), `promoted ${bytes} (limit ${LIMIT})`, bytes > LIMIT ? 'OVER LIMIT' : '')
}

await wal.close()
rmSync(directory, { recursive: true })
