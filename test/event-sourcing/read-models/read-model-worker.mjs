// Appends to its own key of a shared log, and checks after each append that the shared read model includes it.
import assert from 'node:assert/strict'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { json, readModel } from 'walrus-wal'
import { shareWal } from 'walrus-wal/shared'

const [directory, driver, key] = process.argv.slice(2)
process.on('disconnect', () => process.exit(1))

const sqlite = createRequire(import.meta.url)(driver)
const database = new (sqlite.DatabaseSync ?? sqlite)(join(directory, 'view.db'), { timeout: 60_000 })
database.exec('PRAGMA synchronous = NORMAL')
const add = database.prepare('INSERT INTO sums VALUES (?, ?) ON CONFLICT DO UPDATE SET n = n + excluded.n')
const select = database.prepare('SELECT n FROM sums WHERE key = ?')

const wal = await shareWal(join(directory, 'log'), { encoding: json(), timeoutMs: 60_000 })
const { catchUp } = readModel(wal, 'sums', {
  database,
  tables: ['sums'],
  keyPrefix: 'k',
  apply: entry => add.run(entry.key, entry.data),
})

for (let round = 1; ; round++) {
  const appended = await wal.appendBatch([1], { key }).catch(error => assert.equal(error.code, 'WAL_OUTCOME_UNKNOWN'))
  if (appended !== undefined) {
    await catchUp()
    assert.equal(select.get(key).n, appended.version)
  }
  if (round % 20 === 0) process.send(round)
}
