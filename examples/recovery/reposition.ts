// Lets a read model continue in a copy of its log, which has the same indexes but new entry ids.
//
//   node reposition.mts VIEW LAST_COPIED_INDEX
//
// First read docs/operations/runbook.md#continue-in-a-copy-of-the-log, and change the two paths to yours.
import { DatabaseSync } from 'node:sqlite'
import { json, openWal, readModel } from 'walrus-wal'

const LOG = 'sales'
const DATABASE = 'views.db'

const [name, lastCopied] = process.argv.slice(2)
const wal = await openWal(LOG, { encoding: json(), createIfMissing: false })
const database = new DatabaseSync(DATABASE)
const old = database.prepare('SELECT position FROM walrus_position WHERE name = ?').get(name ?? '')?.['position']
if (!old || !lastCopied) throw new Error('Pass the name of a view that has a position, and the last copied index')

// A position begins with its index.
const index = Math.min(Number.parseInt(String(old), 10), Number(lastCopied))
const position = index === wal.firstIndex - 1 ? startPosition() : await wal.entryId(index)
database.prepare('UPDATE walrus_position SET position = ? WHERE name = ?').run(position, name!)
database.close()
await wal.close()

/** entryId() refuses the index before the log's first entry. A new view starts at that position. */
function startPosition(): string {
  const empty = new DatabaseSync(':memory:')
  empty.exec('CREATE TABLE unused (value)')
  return readModel(wal, 'unused', { database: empty, tables: ['unused'], from: 'start', apply() {} }).readPosition()
}
