// The twin of walrus.mjs. An upsert stores the corrections, and triggers keep the sum.
import { createReadStream } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'

/** About the size of the log's largest commit. */
const ROWS_PER_TRANSACTION = 10_000

const WITH_CORRECTIONS = {
  schema: `
    CREATE TABLE IF NOT EXISTS payments (id TEXT NOT NULL UNIQUE, json, revision, cents);
    CREATE TABLE IF NOT EXISTS total AS SELECT 0 AS sum;
    CREATE TRIGGER IF NOT EXISTS added AFTER INSERT ON payments
      BEGIN UPDATE total SET sum = sum + new.cents; END;
    CREATE TRIGGER IF NOT EXISTS corrected AFTER UPDATE ON payments
      BEGIN UPDATE total SET sum = sum + new.cents - old.cents; END`,
  insert: `
    INSERT INTO payments VALUES (?1, ?2, ?3, ?4)
    ON CONFLICT (id) DO UPDATE SET json = ?2, revision = ?3, cents = ?4 WHERE ?3 > revision`,
  run: (insert, { id, revision, cents }, line) => insert.run(id, line, revision, cents),
  result: 'SELECT sum AS result FROM total',
}

const WITHOUT_CORRECTIONS = {
  schema: 'CREATE TABLE IF NOT EXISTS payments (id TEXT NOT NULL UNIQUE, json)',
  insert: 'INSERT OR IGNORE INTO payments VALUES (?, ?)',
  run: (insert, { id }, line) => insert.run(id, line),
  result: 'SELECT max(rowid) AS result FROM payments',
}

export async function importPayments({ directory, file, hasCorrections }) {
  const job = hasCorrections ? WITH_CORRECTIONS : WITHOUT_CORRECTIONS
  const db = new DatabaseSync(join(directory, 'payments.db'))
  db.exec(`
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    PRAGMA cache_size = -65536;
    BEGIN;
    ${job.schema}`)
  const insert = db.prepare(job.insert)

  let rows = 0
  let rest = ''
  for await (const text of createReadStream(file, 'utf8')) {
    const lines = (rest + text).split('\n')
    rest = lines.pop()
    for (const line of lines) {
      job.run(insert, JSON.parse(line), line)
      if (hasCorrections && ++rows % ROWS_PER_TRANSACTION === 0) db.exec('COMMIT; BEGIN')
    }
  }
  db.exec('COMMIT')
  const { result } = db.prepare(job.result).get()
  db.close()
  return result
}
