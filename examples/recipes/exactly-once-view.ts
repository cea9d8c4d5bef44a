// Moves a consumer's position by compare-and-set, in the same transaction as the view. For SQLite, readModel() does this
// for you. For a database server, start from ../projections/postgres-projection.ts, which also locks and reconnects.
// Do not use `concurrency`. A consumer with a filter also gets empty chunks: store their position too.
import { DatabaseSync } from 'node:sqlite' // Node.js 22.16 or later
import { json, openWal } from 'walrus-wal'

type Sale = { item: string; quantity: number }

const wal = await openWal('sales', { encoding: json<Sale>() })
const consumer = wal.consumer('sold')

function project(db: DatabaseSync): Promise<void> {
  db.exec(`CREATE TABLE IF NOT EXISTS sold (item TEXT PRIMARY KEY, quantity INTEGER);
           CREATE TABLE IF NOT EXISTS progress (id INTEGER PRIMARY KEY, position TEXT)`)
  const add = db.prepare(
    'INSERT INTO sold VALUES (?, ?) ON CONFLICT DO UPDATE SET quantity = quantity + excluded.quantity',
  )
  const savePosition = db.prepare('REPLACE INTO progress (id, position) VALUES (1, ?)')
  const loadPosition = () => db.prepare('SELECT position FROM progress').get()?.['position'] as string | undefined

  // The position after which the next chunk starts.
  let expected: string | undefined
  function seek(position: string | undefined) {
    expected = position
    // Unlike 'start', index 1 fails with WAL_TRUNCATED if the history is incomplete.
    consumer.seek(position === undefined ? 1 : { position })
  }

  seek(loadPosition())
  return consumer.run(
    entries => {
      db.exec('BEGIN IMMEDIATE') // Takes the write lock, so the position cannot change before COMMIT.
      try {
        // They differ after another instance's commit, lost commits, or a COMMIT that succeeded but reported an error.
        const stored = loadPosition()
        if (stored !== expected) return seek(stored)

        for (const { data, version = 0, firstVersion = 0 } of entries) {
          if (firstVersion > version) continue // The entry of deleteKey() is not a sale.
          add.run(data.item, data.quantity)
        }
        savePosition.run(entries.position)
        db.exec('COMMIT')
        expected = entries.position
      } finally {
        if (db.isTransaction) db.exec('ROLLBACK')
      }
    },
    // With wholeBatches, the view never shows part of an atomic batch. A bad entry stops the run after five attempts.
    { wholeBatches: true, onError: 'retry', retry: { attempts: 5 } },
  )
}

// Usage
const db = new DatabaseSync(':memory:')
project(db).catch(error => console.error('view stopped:', error))
const index = await wal.append({ item: 'tea', quantity: 2 })
await consumer.waitForProcessed(index)
console.log(db.prepare('SELECT quantity FROM sold').get()?.['quantity']) // 2
await wal.close()
