// A server that stores each request of up to 1 MiB of NDJSON once, and keeps totals in SQLite.
// You can kill it at any moment, and the totals stay exact. For production, copy ../5-service.ts.
//
//   curl localhost:8080 -H 'Idempotency-Key: a1' -d '{"item":"tea"}'   # 200 stored
//   curl localhost:8080 -H 'Idempotency-Key: a1' -d '{"item":"tea"}'   # 200 duplicate
//   curl localhost:8080 -H 'Idempotency-Key: a1' -d '{"item":"jam"}'   # 422
//   curl localhost:8080 -H 'Idempotency-Key: a2' -d '{"item":7}'       # 400
import { createServer } from 'node:http'
import { DatabaseSync } from 'node:sqlite' // This needs Node.js 22.16.
import { pipeline } from 'node:stream/promises'
import { json, openWal, readModel } from 'walrus-wal'
import { z } from 'zod'

// An entry that makes `apply` throw blocks the view, so check every field that it reads.
const schema = z.strictObject({ item: z.string().max(200) })
const wal = await openWal('sales', { encoding: json({ schema }) })

const database = new DatabaseSync('views.db', { timeout: 10_000 })
database.exec('PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL')
database.exec('CREATE TABLE IF NOT EXISTS totals (item TEXT PRIMARY KEY, sold INTEGER)')
const add = database.prepare('INSERT INTO totals VALUES (?, 1) ON CONFLICT DO UPDATE SET sold = sold + 1')
// List every table that `apply` writes. To rebuild the view, give it a new name and new tables.
const totals = readModel(wal, 'totals-1', { database, tables: ['totals'], apply: ({ data }) => add.run(data.item) })

createServer(async (request, response) => {
  response.setHeader('content-type', 'text/plain')
  try {
    if (request.method === 'GET') {
      await totals.catchUp() // The view now has every acknowledged upload.
      return response.end(JSON.stringify(database.prepare('SELECT * FROM totals').all()))
    }
    if (!request.headers['content-length']) return response.writeHead(411).end('Send a Content-Length')
    const upload = wal.atomicWritable({ input: 'lines', idempotencyKey: request.headers['idempotency-key'] })
    await pipeline(request, upload)
    return response.end(upload.duplicate ? 'duplicate' : 'stored')
  } catch (error) {
    // Only an error that is the client's fault has a status, and a message that is fit to send.
    const { statusCode, message } = error as Error & { statusCode?: number }
    if (statusCode) return response.writeHead(statusCode).end(message)
    if (!response.destroyed) console.error(error)
    return response.writeHead(503).end('try again')
  }
}).listen(8080, 'localhost')

await totals.run() // Keep this last, because it runs until the log closes.
