// The store of twin.mjs on SQLite. One transaction stores readings, updates the view and deletes the oldest readings.
import { join } from 'node:path'
import Database from 'better-sqlite3'
import { prepareInsert } from '../insert-rows.mjs'

/** An estimate, which turns `maxBytes` into a number of rows. */
const ROW_BYTES = 64

export function openStore(directory, { maxBytes, commitsEachDay }) {
  const db = new Database(join(directory, 'readings.db'))
  db.exec(`
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    CREATE TABLE IF NOT EXISTS readings (id INTEGER PRIMARY KEY, text);
    CREATE TABLE IF NOT EXISTS days (day PRIMARY KEY, count, sum);
    CREATE TABLE IF NOT EXISTS progress (id INTEGER PRIMARY KEY, lines, crc)`)
  const insert = prepareInsert(db, 1, rows => `INSERT INTO readings (text) VALUES ${rows}`)
  const getTotals = db.prepare('SELECT * FROM days WHERE day = ?')
  const putTotals = db.prepare('REPLACE INTO days VALUES (@day, @count, @sum)')
  const putProgress = db.prepare('REPLACE INTO progress VALUES (1, ?, ?)')
  const deleteBefore = db.prepare('DELETE FROM readings WHERE id < ?')

  const commit = db.transaction(runs => {
    for (const { day, texts, values, lines, crc } of runs) {
      insert(texts)
      const totals = getTotals.get(day) ?? { day, count: 0, sum: 0 }
      totals.count += values.length
      for (const value of values) totals.sum += value
      putTotals.run(totals)
      putProgress.run(lines, crc)
      deleteBefore.run(lines - maxBytes / ROW_BYTES)
    }
  })

  return {
    progress: db.prepare('SELECT * FROM progress').get() ?? { lines: 0 },
    add(runs) {
      if (commitsEachDay) for (const run of runs) commit([run])
      else commit(runs)
    },
    finish: () => ({
      days: db.prepare('SELECT * FROM days ORDER BY day').all(),
      newest: db.prepare('SELECT text FROM readings ORDER BY id DESC LIMIT 3').pluck().all().reverse(),
    }),
  }
}
