// Stores a consumer's position in the same transaction as the view. Port this to any transactional database.
// Always seek at startup, and do not use `concurrency`. A consumer with a filter also gets empty chunks: store their
// position too, so that it keeps up with the log.
import { DatabaseSync } from 'node:sqlite' // Node.js 22.16 or later
import { json, openWal } from 'walrus-wal'

type Sale = { item: string; quantity: number }
type Progress = { position: string; applied: number }

const wal = await openWal('sales', { encoding: json<Sale>() })
const consumer = wal.consumer('sold')

function project(db: DatabaseSync): Promise<void> {
  db.exec(`CREATE TABLE IF NOT EXISTS sold (item TEXT PRIMARY KEY, quantity INTEGER);
           CREATE TABLE IF NOT EXISTS progress (id INTEGER PRIMARY KEY, position TEXT, applied INTEGER)`)
  const add = db.prepare(
    'INSERT INTO sold VALUES (?, ?) ON CONFLICT DO UPDATE SET quantity = quantity + excluded.quantity',
  )
  const saveProgress = db.prepare('REPLACE INTO progress VALUES (1, ?, ?)')
  const loadProgress = () => db.prepare('SELECT * FROM progress').get() as Progress | undefined

  const stored = loadProgress()
  if (stored === undefined) {
    // Unlike 'start', index 1 fails with WAL_TRUNCATED if the history is incomplete.
    consumer.seek(1)
  } else {
    consumer.seek({ position: stored.position })
  }

  return consumer.run(
    entries => {
      // A chunk is delivered again if COMMIT succeeds but reports an error, for example after a lost connection.
      const applied = loadProgress()?.applied ?? 0
      if (entries.lastIndex <= applied) return

      db.exec('BEGIN')
      try {
        for (const { data } of entries) add.run(data.item, data.quantity)
        saveProgress.run(entries.position, entries.lastIndex)
        db.exec('COMMIT')
      } finally {
        if (db.isTransaction) db.exec('ROLLBACK')
      }
    },
    // With wholeBatches, the view never shows part of an atomic batch.
    { wholeBatches: true, onError: 'retry' },
  )
}

// Usage
const db = new DatabaseSync(':memory:')
project(db).catch(error => console.error('view stopped:', error))
const index = await wal.append({ item: 'tea', quantity: 2 })
await consumer.waitForProcessed(index)
console.log(db.prepare('SELECT quantity FROM sold').get()?.['quantity']) // 2
await wal.close()
