// One interface for walrus-wal and its peers. Indexes start at 1, appends are fsynced before they are acknowledged,
// and reads return payloads that the caller owns. cold-start.mjs loads this file before it starts its clock, so import
// only modules that Node.js has already loaded at startup.
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { INSERT_ROWS, prepareInsert } from './insert-rows.mjs'

const CACHE_BYTES = 64 * 2 ** 20
/** Entries per query in a scan. */
const PAGE_ENTRIES = 1000
/** About as many events as fit in the 64 MiB of a bounded log. */
const BOUNDED_ENTRIES = 200_000

export const importBuild = (root, entry = 'index') => import(pathToFileURL(join(root, `dist/${entry}.js`)))

/** Opens a database for one connection, as described in https://www.sqlite.org/wal.html#noshm and mmap.html. */
export async function openSqlite(directory, synchronous = 'FULL', lockingMode = 'EXCLUSIVE') {
  const { default: Database } = await import('better-sqlite3')
  const db = new Database(join(directory, 'events.db'))
  db.pragma(`locking_mode = ${lockingMode}`)
  db.pragma('journal_mode = WAL')
  db.pragma(`synchronous = ${synchronous}`)
  db.pragma(`mmap_size = ${2 ** 31}`)
  db.pragma(`cache_size = -${CACHE_BYTES / 1024}`)
  return db
}

/** Returns an append function whose calls in one event loop iteration share one call of `appendBatch`. */
export function groupCommit(appendBatch) {
  const pending = []
  let commit
  return value => {
    if (pending.push(value) === 1) commit = new Promise(setImmediate).then(() => appendBatch(pending.splice(0)))
    return commit
  }
}

/** `append` is for concurrent callers. `appendAlone` is for a single caller, who gains nothing from group commit. */
export const stores = {
  async 'walrus-wal'({ root, directory, payload, compression, isBounded, blocking }) {
    const walrus = await importBuild(root)
    const wal = await walrus.openWal(directory, {
      encoding: walrus[payload](),
      ...(compression && { compression }),
      ...(blocking && { blocking }),
      ...(isBounded && { segmentMaxBytes: 8 * 2 ** 20, retention: { maxBytes: 64 * 2 ** 20 } }),
    })
    return {
      lastIndex: () => wal.lastIndex,
      append: value => wal.append(value),
      appendAlone: value => wal.append(value),
      appendBatch: values => wal.appendBatch(values),
      writable: () => wal.writable(),
      get: index => wal.getSync(index).data,
      async scan(visit) {
        const chunks = wal.replay({ copy: payload === 'bytes' }).chunks()
        for await (const chunk of chunks) for (const entry of chunk) visit(entry.data)
      },
      async scanEntries(visit) {
        for await (const entry of wal.replay()) visit(entry.data)
      },
      /** Only sealed segments are compressed. compact() returns when all of them are. */
      async settle() {
        if (compression === undefined) return
        await wal.rotate()
        await wal.compact({ compress: true })
      },
      close: () => wal.close(),
    }
  },

  async SQLite({ directory, payload, synchronous, isBounded, lockingMode }) {
    const [encode, decode] = payload === 'json' ? [JSON.stringify, JSON.parse] : [value => value, value => value]
    const db = await openSqlite(directory, synchronous, lockingMode)
    db.exec('CREATE TABLE IF NOT EXISTS events (id INTEGER PRIMARY KEY, data)')
    const insert = prepareInsert(db, 1, rows => `INSERT INTO events (data) VALUES ${rows}`)
    const select = db.prepare('SELECT data FROM events WHERE id = ?').pluck()
    const selectPage = db.prepare(`SELECT data FROM events WHERE id > ? ORDER BY id LIMIT ${PAGE_ENTRIES}`).pluck()
    const lastIndex = () => db.prepare('SELECT max(id) FROM events').pluck().get() ?? 0
    const deleteOldest = db.prepare(`DELETE FROM events WHERE id <= (SELECT max(id) FROM events) - ${BOUNDED_ENTRIES}`)
    const appendBatch = db.transaction(values => {
      for (let i = 0; i < values.length; i += INSERT_ROWS)
        insert(values.slice(i, i + INSERT_ROWS).map(value => encode(value)))
      if (isBounded) deleteOldest.run()
    })
    return {
      lastIndex,
      append: groupCommit(appendBatch),
      appendAlone: value => insert([encode(value)]),
      appendBatch,
      get: index => decode(select.get(index)),
      // Pages from all() are faster than iterate().
      scan(visit) {
        for (let after = 0, end = lastIndex(); after < end; after += PAGE_ENTRIES)
          for (const data of selectPage.all(after)) visit(decode(data))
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
    // lmdb has its own group commit.
    const append = value => db.put(++lastIndex, value)
    return {
      lastIndex: () => lastIndex,
      append,
      appendAlone: value => db.putSync(++lastIndex, value, { append: true }),
      appendBatch: values => db.batch(() => values.forEach(append)),
      get: index => db.get(index),
      scan(visit) {
        for (const { value } of db.getRange()) visit(value)
      },
      close: () => db.close(),
    }
  },

  async LevelDB({ directory, payload }) {
    const { ClassicLevel } = await import('classic-level')
    const db = new ClassicLevel(directory, {
      valueEncoding: payload === 'json' ? 'json' : 'buffer',
      cacheSize: CACHE_BYTES,
      writeBufferSize: CACHE_BYTES / 4,
    })
    const toKey = index => String(index).padStart(10, '0')
    let lastIndex = Number((await db.keys({ reverse: true, limit: 1 }).all())[0] ?? 0)
    const appendBatch = values => {
      const batch = db.batch()
      for (const value of values) batch.put(toKey(++lastIndex), value)
      return batch.write({ sync: true })
    }
    return {
      lastIndex: () => lastIndex,
      append: groupCommit(appendBatch),
      appendAlone: value => db.put(toKey(++lastIndex), value, { sync: true }),
      appendBatch,
      get: index => db.getSync(toKey(index)),
      async scan(visit) {
        const iterator = db.values({ highWaterMarkBytes: 1 << 20 })
        // Reads the next page while this one is visited.
        for (let next = iterator.nextv(PAGE_ENTRIES), page = await next; page.length > 0; page = await next) {
          next = iterator.nextv(PAGE_ENTRIES)
          page.forEach(visit)
        }
        await iterator.close()
      },
      /** Moves the memtable into compressed table files. */
      settle: () => db.compactRange(toKey(0), toKey(lastIndex)),
      close: () => db.close(),
    }
  },
}
