// The twin of walrus.mjs. An upsert stores the corrections, and triggers keep the sum.
import { createReadStream } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { INSERT_ROWS, prepareInsert } from '../insert-rows.mjs'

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
  columns: 4,
  insert: rows => `
    INSERT INTO payments VALUES ${rows}
    ON CONFLICT (id) DO UPDATE SET json = excluded.json, revision = excluded.revision, cents = excluded.cents
    WHERE excluded.revision > revision`,
  addRow: (values, { id, revision, cents }, line) => values.push(id, line, revision, cents),
  result: 'SELECT sum AS result FROM total',
}

const WITHOUT_CORRECTIONS = {
  schema: 'CREATE TABLE IF NOT EXISTS payments (id TEXT NOT NULL UNIQUE, json)',
  columns: 2,
  insert: rows => `INSERT OR IGNORE INTO payments VALUES ${rows}`,
  addRow: (values, { id }, line) => values.push(id, line),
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
  const insert = prepareInsert(db, job.columns, job.insert)

  const values = []
  let rows = 0
  let rest = ''
  for await (const text of createReadStream(file, 'utf8')) {
    const lines = (rest + text).split('\n')
    rest = lines.pop()
    for (const line of lines) {
      job.addRow(values, JSON.parse(line), line)
      if (++rows % INSERT_ROWS === 0) insert(values.splice(0))
      if (hasCorrections && rows % ROWS_PER_TRANSACTION === 0) db.exec('COMMIT; BEGIN')
    }
  }
  insert(values)
  db.exec('COMMIT')
  const { result } = db.prepare(job.result).get()
  db.close()
  return result
}
