// An event-sourced ledger. POST /ID/FROM/TO/CENTS makes a transfer once for each ID, and only the account "bank" may be
// overdrawn. GET /balances lists the accounts. ledger-sqlite.ts does the same with SQLite alone.
import { createServer } from 'node:http'
import { DatabaseSync } from 'node:sqlite'
import { aggregates, json, openWal, readModel } from 'walrus-wal'

const wal = await openWal('data/postings', { encoding: json<{ cents: number }>() })
const accounts = aggregates(wal, { initial: (): number => 0, evolve: (balance, { cents }) => balance + cents })
const database = new DatabaseSync('data/balances.db', { timeout: 10_000 })
database.exec(`PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
  CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, cents REAL)`)
const add = database.prepare(
  'INSERT INTO balances VALUES (?, ?) ON CONFLICT DO UPDATE SET cents = cents + excluded.cents',
)
const balances = readModel(wal, 'balances', {
  database,
  tables: ['balances'],
  keyPrefix: 'account/',
  apply: ({ key, data }) => add.run(key!.slice('account/'.length), data.cents),
})

async function transfer(id: string, from: string, to: string, cents: number): Promise<number> {
  while (true) {
    const { state: balance, version } = await accounts.load(`account/${from}`)
    if ((await wal.version(`transfer/${id}`)) > 0) return 200
    if (from !== 'bank' && balance < cents) return 409
    try {
      await wal.appendEntries([
        { key: `transfer/${id}`, expectedVersion: 0, data: { cents } },
        { key: `account/${from}`, expectedVersion: version, data: { cents: -cents } },
        { key: `account/${to}`, data: { cents } },
      ])
      return 200
    } catch (error) {
      if (Object(error).code !== 'WAL_WRONG_EXPECTED_VERSION') throw error // Otherwise, another transfer was first.
    }
  }
}

// A waiting request stays in memory even if its client has left. With two counts, a locked view cannot stop transfers.
const waiting = { transfers: 0, queries: 0 }

createServer(async (request, response) => {
  const [, id, from, to, cents] = /^\/(\w{1,64})\/(\w{1,64})\/(\w{1,64})\/([1-9]\d{0,8})$/.exec(request.url!) ?? []
  const kind = id ? 'transfers' : 'queries'
  if (waiting[kind] >= 256) return response.writeHead(503).end()
  waiting[kind]++
  try {
    if (id && request.method === 'POST') return response.writeHead(await transfer(id, from!, to!, Number(cents))).end()
    if (request.url !== '/balances') return response.writeHead(404).end()
    await balances.catchUp()
    return response.end(JSON.stringify(database.prepare('SELECT * FROM balances').all()))
  } catch (error) {
    console.error(error)
    return response.writeHead(503).end()
  } finally {
    waiting[kind]--
  }
}).listen(Number(process.argv[2] ?? 8080), '127.0.0.1')
