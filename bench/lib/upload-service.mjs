// A service like examples/5-service.ts: idempotent uploads, a view, a consumer and a feed. It sends its port to its parent, and
// answers a number of entries with its totals, once it has processed that many.
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import Database from 'better-sqlite3'
import { groupCommit, importBuild } from './stores.mjs'

// An import of node:http would also load the HTTP client of fetch().
const { createServer } = process.getBuiltinModule('node:http')
const [name, root, directory] = process.argv.slice(2)

const database = new Database(join(directory, 'views.db'))
database.exec(`PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
  CREATE TABLE totals (origin TEXT PRIMARY KEY, flights INTEGER)`)
const addFlight = database.prepare('INSERT INTO totals VALUES (?, 1) ON CONFLICT DO UPDATE SET flights = flights + 1')
const isValid = flight => typeof flight.origin === 'string'
let consumed = 0

const services = {
  async 'walrus-wal'() {
    const { json, openWal, readModel } = await importBuild(root)
    const { sendEvents } = await importBuild(root, 'http')
    const validate = value => (isValid(value) ? { value } : { issues: [{ message: 'No origin' }] })
    const schema = { '~standard': { version: 1, vendor: 'bench', validate } }
    const wal = await openWal(join(directory, 'log'), { encoding: json({ schema }) })
    void readModel(wal, 'totals', {
      database,
      tables: ['totals'],
      apply: ({ data }) => addFlight.run(data.origin),
    }).run()
    void wal.consumer('mailer').run(entries => {
      consumed += entries.length
    })
    return {
      upload: (request, idempotencyKey) => pipeline(request, wal.atomicWritable({ input: 'lines', idempotencyKey })),
      feed: (request, response) => sendEvents(wal, request, response, { from: 'end' }),
      processed: count => Promise.all(['totals', 'mailer'].map(name => wal.waitForProcessed(name, count))),
    }
  },

  /** It has the default cache and no memory map, which take the least memory. */
  SQLite() {
    const log = new Database(join(directory, 'events.db'))
    log.exec(`PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
      CREATE TABLE events (id INTEGER PRIMARY KEY, data); CREATE TABLE uploads (key TEXT PRIMARY KEY) WITHOUT ROWID`)
    const claim = log.prepare('INSERT OR IGNORE INTO uploads VALUES (?)')
    const insert = log.prepare('INSERT INTO events (data) VALUES (?)')
    const selectNew = log.prepare('SELECT data FROM events WHERE id > ? ORDER BY id').pluck()
    const feeds = []

    const store = log.transaction(uploads => {
      for (const { key, lines } of uploads) if (claim.run(key).changes > 0) for (const line of lines) insert.run(line)
    })
    const deliver = database.transaction(() => {
      let events = ''
      for (const line of selectNew.all(consumed)) {
        addFlight.run(JSON.parse(line).origin)
        events += `data: {"index":${++consumed},"data":${line}}\n\n`
      }
      for (const feed of feeds) feed.write(events)
    })
    const commit = groupCommit(uploads => {
      store(uploads)
      deliver()
    })
    return {
      async upload(request, key) {
        const lines = (await request.setEncoding('utf8').toArray()).join('').trimEnd().split('\n')
        if (!lines.every(line => isValid(JSON.parse(line)))) throw new Error('No origin')
        await commit({ key, lines })
      },
      feed(_request, response) {
        response.flushHeaders()
        feeds.push(response)
      },
    }
  },
}

const service = await services[name]()
const server = createServer({ keepAliveTimeout: 0 }, async (request, response) => {
  if (request.url === '/feed') return service.feed(request, response)
  await service.upload(request, request.headers['idempotency-key'])
  response.end()
})
server.listen(0, '127.0.0.1', () => process.send(server.address().port))

process.on('message', async count => {
  await service.processed?.(count)
  process.send({ consumed, viewed: database.prepare('SELECT sum(flights) FROM totals').pluck().get() })
})
process.on('disconnect', () => process.exit())
