// Serves a log as server-sent events while another process writes it. The client misses nothing when it reconnects or
// when the writer crashes.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { get, type IncomingMessage, type ServerResponse } from 'node:http'
import { createInterface } from 'node:readline'
import { pipeline } from 'node:stream/promises'
import { followWal, json, openWal, type WalReader } from 'walrus-wal'
import { isChild, report, runUntilKilled, serve, tempDirectory } from './demo.js'

type Reading = { number: number; celsius: number }
const encoding = json<Reading>()

/** Each client has its own tail, so a slow one delays neither the writer nor other clients. */
async function sendFeed(log: WalReader<Reading>, request: IncomingMessage, response: ServerResponse): Promise<void> {
  try {
    const feed = log.readable({ as: 'sse', lastEventId: request.headers['last-event-id'] })
    response.once('close', () => feed.destroy())
    await once(feed, 'readable') // The first comment arrives once the id is validated.
    response.writeHead(200, { 'content-type': 'text/event-stream', 'cache-control': 'no-store' })
    await pipeline(feed, response)
  } catch (error) {
    const { code } = error as { code?: string }
    if (code !== 'ERR_STREAM_PREMATURE_CLOSE') console.error('feed failed:', error)
    // An EventSource gives up after an error status, but reconnects after a dropped connection.
    if (response.headersSent || (code !== 'WAL_TRUNCATED' && code !== 'WAL_INVALID_OPTION')) response.destroy()
    else response.writeHead(code === 'WAL_TRUNCATED' ? 410 : 400).end()
  }
}

/** Acts like a browser's EventSource on a connection that drops after every 20 events. */
async function subscribe(url: string, count: number): Promise<Reading[]> {
  const readings: Reading[] = []
  let lastEventId = ''
  while (readings.length < count) {
    console.log(`The client connects with Last-Event-ID: ${lastEventId || '(none)'}.`)
    const [response] = await once(get(url, { headers: { 'last-event-id': lastEventId } }), 'response')
    for await (const line of createInterface(response)) {
      if (line.startsWith('id: ')) lastEventId = line.slice(4)
      if (!line.startsWith('data: ')) continue
      readings.push(JSON.parse(line.slice(6)).data)
      if (readings.length % 20 === 0 || readings.length === count) break
    }
    response.destroy()
  }
  return readings
}

async function runWriters(directory: string): Promise<void> {
  for (let run = 1; run <= 2; run++) {
    const indexes = await runUntilKilled<number>(import.meta.url, [directory], 30)
    console.log(`Writer ${run} was killed after entry ${indexes.at(-1)}.`)
  }
  // On file systems without direct reads, followers see a crashed writer's last entries only after recovery.
  await (await openWal(directory, { encoding })).close()
}

if (isChild) {
  await using wal = await openWal(process.argv[2]!, { encoding })
  for (let number = wal.lastIndex + 1; ; number++) report(await wal.append({ number, celsius: 15 + (number % 7) }))
} else {
  const directory = tempDirectory()
  const writing = runWriters(directory)
  // A follower takes no lock and sees only durable entries.
  await using follower = await followWal(directory, { encoding, waitForLog: true })
  using feed = await serve((request, response) => sendFeed(follower, request, response))

  const [readings] = await Promise.all([subscribe(feed.url, 60), writing])
  assert(readings.every((reading, n) => reading.number === n + 1))
  console.log(`The client received all ${readings.length} readings once, in order.`)
}
