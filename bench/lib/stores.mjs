// One interface for walrus-wal and its peers. Indexes start at 1, and appends are fsynced before they are acknowledged.
import { join } from 'node:path'
import { Writable } from 'node:stream'
import { pathToFileURL } from 'node:url'

export const importBuild = (root, entry = 'index') => import(pathToFileURL(join(root, `dist/${entry}.js`)))

export async function openSqlite(directory, synchronous = 'FULL') {
  const { default: Database } = await import('better-sqlite3')
  const db = new Database(join(directory, 'events.db'))
  db.pragma('journal_mode = WAL')
  db.pragma(`synchronous = ${synchronous}`)
  return db
}

export const stores = {
  async 'walrus-wal'({ root, directory, payload }) {
    const walrus = await importBuild(root)
    const wal = await walrus.openWal(directory, { encoding: walrus[payload]() })
    return {
      lastIndex: () => wal.lastIndex,
      append: value => wal.append(value),
      appendBatch: values => wal.appendBatch(values),
      writable: () => wal.writable(),
      get: index => wal.getSync(index).data,
      async scan(visit) {
        for await (const chunk of wal.replay().chunks()) for (const entry of chunk) visit(entry.data)
      },
      close: () => wal.close(),
    }
  },

  async SQLite({ directory, payload, synchronous }) {
    const [encode, decode] = payload === 'json' ? [JSON.stringify, JSON.parse] : [value => value, value => value]
    const db = await openSqlite(directory, synchronous)
    db.exec('CREATE TABLE IF NOT EXISTS events (id INTEGER PRIMARY KEY, data)')
    const insert = db.prepare('INSERT INTO events (data) VALUES (?)')
    const select = db.prepare('SELECT data FROM events WHERE id = ?').pluck()
    const appendBatch = db.transaction(values => {
      for (const value of values) insert.run(encode(value))
    })
    return {
      lastIndex: () => db.prepare('SELECT max(id) FROM events').pluck().get() ?? 0,
      append: value => insert.run(encode(value)),
      appendBatch,
      writable: () => batchingWritable(appendBatch),
      get: index => decode(select.get(index)),
      scan(visit) {
        for (const data of db.prepare('SELECT data FROM events ORDER BY id').pluck().iterate()) visit(decode(data))
      },
      close: () => db.close(),
    }
  },

  async LMDB({ directory, payload }) {
    const { open } = await import('lmdb')
    const encoding = payload === 'json' ? 'json' : 'binary'
    // With overlappingSync, put() would resolve before the fsync.
    const db = open({ path: join(directory, 'lmdb'), encoding, keyEncoding: 'uint32', overlappingSync: false })
    let lastIndex = db.getStats().entryCount
    const append = value => db.put(++lastIndex, value)
    const appendBatch = values => db.batch(() => values.forEach(append))
    return {
      lastIndex: () => lastIndex,
      append,
      appendBatch,
      writable: () => batchingWritable(appendBatch),
      get: index => db.get(index),
      scan(visit) {
        for (const { value } of db.getRange()) visit(value)
      },
      close: () => db.close(),
    }
  },

  async LevelDB({ directory, payload }) {
    const { ClassicLevel } = await import('classic-level')
    const db = new ClassicLevel(directory, { valueEncoding: payload === 'json' ? 'json' : 'buffer' })
    const toKey = index => String(index).padStart(10, '0')
    let lastIndex = Number((await db.keys({ reverse: true, limit: 1 }).all())[0] ?? 0)
    const appendBatch = values => {
      const batch = db.batch()
      for (const value of values) batch.put(toKey(++lastIndex), value)
      return batch.write({ sync: true })
    }
    return {
      lastIndex: () => lastIndex,
      append: value => db.put(toKey(++lastIndex), value, { sync: true }),
      appendBatch,
      writable: () => batchingWritable(appendBatch),
      get: index => db.getSync(toKey(index)),
      async scan(visit) {
        const iterator = db.values({ highWaterMarkBytes: 1 << 20 })
        for (let page = await iterator.nextv(1000); page.length > 0; page = await iterator.nextv(1000))
          page.forEach(visit)
        await iterator.close()
      },
      close: () => db.close(),
    }
  },
}

/** Commits 4,000 entries at a time, about the size of a full walrus-wal commit. */
function batchingWritable(appendBatch) {
  const pending = []
  const flush = callback => Promise.resolve(appendBatch(pending.splice(0))).then(() => callback(), callback)
  return new Writable({
    objectMode: true,
    write(value, _, callback) {
      if (pending.push(value) < 4000) callback()
      else void flush(callback)
    },
    final: callback => void flush(callback),
  })
}
