// The job of ledger.ts with SQLite alone. A trigger updates the balances in the statement that stores the transfer.
import { mkdirSync } from 'node:fs'
import { createServer } from 'node:http'
import { DatabaseSync } from 'node:sqlite'

mkdirSync('data', { recursive: true })
const database = new DatabaseSync('data/balances.db', { timeout: 10_000 })
database.exec(`PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, cents REAL);
  CREATE TABLE IF NOT EXISTS transfers (id TEXT UNIQUE, source TEXT, target TEXT, cents INTEGER);
  CREATE TRIGGER IF NOT EXISTS post AFTER INSERT ON transfers BEGIN
    INSERT INTO balances VALUES (new.source, -new.cents), (new.target, new.cents)
      ON CONFLICT DO UPDATE SET cents = cents + excluded.cents;
  END`)

// The driver is synchronous, so no other request runs between the checks and the insert.
function transfer(id: string, from: string, to: string, cents: number): number {
  if (database.prepare('SELECT 1 FROM transfers WHERE id = ?').get(id)) return 200
  const hasFunds = database.prepare('SELECT 1 FROM balances WHERE account = ? AND cents >= ?').get(from, cents)
  if (from !== 'bank' && !hasFunds) return 409
  database.prepare('INSERT INTO transfers VALUES (?, ?, ?, ?)').run(id, from, to, cents)
  return 200
}

createServer((request, response) => {
  const [, id, from, to, cents] = /^\/(\w{1,64})\/(\w{1,64})\/(\w{1,64})\/([1-9]\d{0,8})$/.exec(request.url!) ?? []
  try {
    if (id && request.method === 'POST') return response.writeHead(transfer(id, from!, to!, Number(cents))).end()
    if (request.url !== '/balances') return response.writeHead(404).end()
    return response.end(JSON.stringify(database.prepare('SELECT * FROM balances').all()))
  } catch (error) {
    console.error(error)
    return response.writeHead(503).end()
  }
}).listen(Number(process.argv[2] ?? 8080), '127.0.0.1')
