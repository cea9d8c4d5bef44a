// The store of twin.mjs on SQLite, with a database for each day, as the log has a file for each.
// A day's totals commit with its readings, and move to a database of their own before its file is deleted.
import { readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import Database from 'better-sqlite3'
import { prepareInsert } from '../insert-rows.mjs'

/** An estimate, which turns `maxBytes` into a number of rows. */
const ROW_BYTES = 64
const DAY_FILE = /^\d{4}-\d\d-\d\d\.db$/

function openDatabase(path, tables) {
  const db = new Database(path)
  db.exec('PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; BEGIN')
  return db.exec(tables)
}

function openDay(directory, day) {
  const db = openDatabase(
    join(directory, `${day}.db`),
    `CREATE TABLE IF NOT EXISTS readings (id INTEGER PRIMARY KEY, text);
     CREATE TABLE IF NOT EXISTS totals (id INTEGER PRIMARY KEY, count, sum, lines, crc)`,
  )
  const insert = prepareInsert(db, 1, rows => `INSERT INTO readings (text) VALUES ${rows}`)
  const putTotals = db.prepare('REPLACE INTO totals VALUES (1, @count, @sum, @lines, @crc)')
  const totals = { day, count: 0, sum: 0, lines: 0, ...db.prepare('SELECT * FROM totals').get() }

  function add({ texts, values, lines, crc }) {
    insert(texts)
    for (const value of values) totals.sum += value
    putTotals.run(Object.assign(totals, { count: totals.count + values.length, lines, crc }))
    db.exec('COMMIT; BEGIN')
  }
  return { db, totals, add }
}

export function openStore(directory, { maxBytes }) {
  const deleted = openDatabase(
    join(directory, 'deleted.db'),
    'CREATE TABLE IF NOT EXISTS days (day PRIMARY KEY, count, sum)',
  )
  const putDeleted = deleted.prepare('REPLACE INTO days VALUES (@day, @count, @sum)')
  /** The totals of the days that have a file, oldest first. */
  const kept = []
  let active

  function switchTo(day) {
    active?.db.close()
    active = openDay(directory, day)
    kept.push(active.totals)
  }

  function deleteOldDays() {
    const firstKept = kept.findIndex(({ lines }) => lines > active.totals.lines - maxBytes / ROW_BYTES)
    const expired = kept.splice(0, firstKept)
    for (const totals of expired) putDeleted.run(totals)
    deleted.exec('COMMIT; BEGIN')
    for (const { day } of expired) rmSync(join(directory, `${day}.db`))
  }

  for (const name of readdirSync(directory).sort()) if (DAY_FILE.test(name)) switchTo(name.replace('.db', ''))

  return {
    progress: { lines: 0, ...kept.findLast(({ lines }) => lines > 0) },
    add(runs) {
      for (const run of runs) {
        if (run.day !== active?.totals.day) switchTo(run.day)
        active.add(run)
      }
      if (runs.length > 0) deleteOldDays()
    },
    finish: () => ({
      days: [...deleted.prepare('SELECT * FROM days WHERE day < ? ORDER BY day').all(kept[0].day), ...kept],
      newest: active.db.prepare('SELECT text FROM readings ORDER BY id DESC LIMIT 3').pluck().all().reverse(),
    }),
  }
}
