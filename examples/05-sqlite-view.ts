// A read model in SQLite that applies each entry exactly once, because it stores the consumer's position in the same
// transaction as the data. Needs Node.js 22.16 or later for node:sqlite.
import assert from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { json, openWal } from 'walrus-wal'
import { isChild, report, runUntilKilled, tempDirectory } from './demo.js'

type Sale = { product: string; quantity: number }

const openSales = (directory: string) => openWal(join(directory, 'log'), { encoding: json<Sale>() })

function openDatabase(path: string): DatabaseSync {
  const db = new DatabaseSync(path)
  db.exec(`
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS sold (product TEXT PRIMARY KEY, quantity INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS progress (id INTEGER PRIMARY KEY, position TEXT NOT NULL)`)
  return db
}

/** Brings the view up to date and returns its rows. */
async function updateView(directory: string): Promise<Sale[]> {
  await using wal = await openSales(directory)
  const db = openDatabase(join(directory, 'view.db'))
  try {
    // Always seek: the consumer's own checkpoint can lag the database, or be ahead of a recreated one.
    const consumer = wal.consumer('sold')
    const progress = db.prepare('SELECT position FROM progress').get() as { position: string } | undefined
    consumer.seek(progress ?? 1)

    const add = db.prepare(
      'INSERT INTO sold VALUES (?, ?) ON CONFLICT DO UPDATE SET quantity = quantity + excluded.quantity',
    )
    const setProgress = db.prepare('REPLACE INTO progress VALUES (1, ?)')
    const running = consumer.run(
      entries => {
        db.exec('BEGIN')
        try {
          for (const { data } of entries) add.run(data.product, data.quantity)
          setProgress.run(entries.position)
          db.exec('COMMIT')
        } finally {
          if (db.isTransaction) db.exec('ROLLBACK')
        }
        report(entries.lastIndex)
      },
      { chunkMaxEntries: 50, wholeBatches: true },
    )

    // If the handler fails, `running` rejects and ends the wait.
    await Promise.race([consumer.waitForCaughtUp(), running])
    await consumer.drain()

    // The rows have no prototype, so they would not equal plain objects.
    const rows = db.prepare('SELECT * FROM sold ORDER BY product').all()
    return rows.map(row => ({ ...row }) as Sale)
  } finally {
    db.close()
  }
}

if (isChild) {
  await updateView(process.argv[2]!)
} else {
  const directory = tempDirectory()
  const products = ['apples', 'bread', 'coffee']
  const sales = Array.from({ length: 600 }, (_, n) => ({ product: products[n % 3]!, quantity: 1 + (n % 9) }))
  const wal = await openSales(directory)
  await Promise.all(sales.map(sale => wal.append(sale)))
  await wal.close()

  const expected: Sale[] = []
  for (const product of products) {
    let quantity = 0
    for (const sale of sales) {
      if (sale.product === product) quantity += sale.quantity
    }
    expected.push({ product, quantity })
  }

  const applied = await runUntilKilled<number>(import.meta.url, [directory], 5)
  console.log(`The projection was killed after applying ${applied.at(-1)} of ${sales.length} sales.`)

  const rows = await updateView(directory)
  assert.deepEqual(rows, expected)
  console.log('After a restart, the view counts each sale once:')
  for (const { product, quantity } of rows) console.log(`  ${product}: ${quantity}`)

  rmSync(join(directory, 'view.db'))
  assert.deepEqual(await updateView(directory), expected)
  console.log('After the database was deleted, the same view was rebuilt from the log.')
}
