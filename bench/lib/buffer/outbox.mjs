// An outbox table in SQLite. It commits once per event loop iteration.
import { join } from 'node:path'
import { setImmediate as nextIteration } from 'node:timers/promises'
import Database from 'better-sqlite3'

export const PAGE_ROWS = 10_000

export function openOutbox(directory) {
  const db = new Database(join(directory, 'outbox.db'))
  db.exec(`PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
    CREATE TABLE IF NOT EXISTS outbox (id INTEGER PRIMARY KEY, text)`)
  const insert = db.prepare('INSERT INTO outbox VALUES (?, ?)')
  const select = db.prepare(`SELECT text FROM outbox WHERE id > ? ORDER BY id LIMIT ${PAGE_ROWS}`).pluck()
  const remove = db.prepare('DELETE FROM outbox WHERE id <= ?')

  let lastId = db.prepare('SELECT max(id) FROM outbox').pluck().get() ?? 0
  const waiting = []
  let committed
  const commit = db.transaction(() => {
    for (const text of waiting.splice(0)) insert.run(++lastId, text)
  })

  return {
    append(reading) {
      if (waiting.length === 0) committed = nextIteration().then(commit)
      waiting.push(JSON.stringify(reading))
      return committed
    },
    lastId: () => lastId,
    pageAfter: id => select.all(id).map(text => JSON.parse(text)),
    removeUpTo: id => remove.run(id),
    close: () => db.close(),
  }
}
