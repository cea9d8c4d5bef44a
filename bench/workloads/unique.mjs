// An import that stores each record once: `uniqueBy`, against INSERT OR IGNORE with a unique index.
import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { createReadStream, mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { INSERT_ROWS, prepareInsert } from '../lib/insert-rows.mjs'
import { openSqlite } from '../lib/stores.mjs'
import { inputFile } from './lines.mjs'

/** About the size of the log's largest commit. */
const ROWS_PER_TRANSACTION = 10_000

const IDS = {
  random: n => createHash('md5').update(String(n)).digest('hex'),
  rising: n => `order-${String(n).padStart(8, '0')}`,
}

/** Each imports a file into a new store, and returns the number of stored records. */
const importers = {
  async 'walrus-wal'({ walrus }, directory, path) {
    const wal = await walrus.openWal(directory, { encoding: walrus.json() })
    await pipeline(createReadStream(path), wal.writable({ input: 'lines', uniqueBy: record => record.id }))
    await wal.close()
    return wal.lastIndex
  },

  async SQLite(_context, directory, path) {
    const db = await openSqlite(directory)
    db.exec('CREATE TABLE records (id TEXT NOT NULL UNIQUE, data TEXT NOT NULL); BEGIN')
    const insert = prepareInsert(db, 2, rows => `INSERT OR IGNORE INTO records VALUES ${rows}`)
    const values = []
    let read = 0
    let stored = 0
    let rest = ''
    for await (const text of createReadStream(path, 'utf8')) {
      const lines = (rest + text).split('\n')
      rest = lines.pop()
      for (const line of lines) {
        values.push(JSON.parse(line).id, line)
        if (++read % INSERT_ROWS === 0) stored += insert(values.splice(0))
        if (read % ROWS_PER_TRANSACTION === 0) db.exec('COMMIT; BEGIN')
      }
    }
    stored += insert(values)
    db.exec('COMMIT')
    db.close()
    return stored
  },
}

function workload(ids, records) {
  const contender = importer => async context => {
    const count = context.scaled(records)
    const valueAt = n => ({ id: IDS[ids](n), item: `tea-${n % 977}`, cents: (n * 7919) % 10_000 })
    const path = await inputFile(context, count, { name: `${ids}-ids`, valueAt })
    let runs = 0
    return async () => {
      const directory = join(context.directory, String(runs++))
      mkdirSync(directory, { recursive: true })
      assert.equal(await importer(context, directory, path), count)
      return count
    }
  }
  const contenders = Object.fromEntries(Object.entries(importers).map(([name, run]) => [name, contender(run)]))
  // An import usually runs once in its process, so its cost includes the warm-up.
  return { unit: 'µs CPU', warmUpMs: 0, maxRounds: 1, processes: 3, contenders }
}

export const unique = [
  {
    name: 'unique-random',
    title: 'Import of 1 million records with `uniqueBy` and random ids',
    ...workload('random', 1_000_000),
  },
  { name: 'unique-rising', title: 'The same for 100,000 records with rising ids', ...workload('rising', 100_000) },
]
