#!/bin/sh
# @tursodatabase/database 0.8.4 (npm).
#
# The change table turso_cdc declares change_id as AUTOINCREMENT, but its ids restart at 1 once it has been emptied. An
# ordinary table with the same declaration continues its sequence. A reader that deletes the changes it has handled and
# then asks for ids above its last one misses the next changes.
#
# Output seen:
#   change_id INTEGER PRIMARY KEY AUTOINCREMENT
#   before: orders 1 2, turso_cdc 1 2 3
#   after emptying both: orders 3, turso_cdc 1 2
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @tursodatabase/database@0.8.4
cat >main.mjs <<'END'
import { connect } from '@tursodatabase/database'

const db = await connect('test.db')
const column = async sql => (await (await db.prepare(sql)).all()).map(row => Object.values(row)[0]).join(' ')
const show = async label =>
  console.log(`${label}: orders ${await column('SELECT id FROM orders')}, turso_cdc ${await column('SELECT change_id FROM turso_cdc')}`)

await db.exec('CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT, item TEXT)')
await db.exec("PRAGMA capture_data_changes_conn('full')")
console.log((await column("SELECT sql FROM sqlite_schema WHERE name = 'turso_cdc'")).match(/change_id[^,]*/)[0])
await db.exec("INSERT INTO orders (item) VALUES ('a'), ('b')")
await show('before')
await db.exec('DELETE FROM orders; DELETE FROM turso_cdc')
await db.exec("INSERT INTO orders (item) VALUES ('c')")
await show('after emptying both')
await db.close()
END
timeout 60 node main.mjs >output
cat output
diff - output <<'END'
change_id INTEGER PRIMARY KEY AUTOINCREMENT
before: orders 1 2, turso_cdc 1 2 3
after emptying both: orders 3, turso_cdc 1 2
END
