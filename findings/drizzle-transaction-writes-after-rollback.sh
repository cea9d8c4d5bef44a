#!/bin/sh
# drizzle-orm 0.45.4 and pg 8.23.1 (npm) with PostgreSQL 18.6 (conda-forge).
#
# Expected: a statement on `tx` either belongs to the transaction or is refused.
# Observed: `tx` still works after the ROLLBACK. When one branch of Promise.all() fails, the later statements of the other
# branches commit by themselves, although transaction() rejects. The callback below inserts 1, 2 and 3, and fails at 2.
#
# Output seen:
#   one at a time: rejected, rows []
#   Promise.all(): rejected, rows [1,3]
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -QUIT $server; wait; }; rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts drizzle-orm@0.45.4 pg@8.23.1
micromamba create -y -q --always-copy -p "$work/postgres" -c conda-forge postgresql=18.6 >&2
mkdir data
# PostgreSQL does not run as root.
as_user=
if [ "$(id -u)" = 0 ]; then
  chmod 755 . && chown nobody data
  as_user='setpriv --reuid=nobody --regid=nogroup --clear-groups'
fi
$as_user postgres/bin/initdb -D data -U postgres -A trust --no-sync >server.log
$as_user postgres/bin/postgres -D data -k "$work/data" -h '' >>server.log 2>&1 &
server=$!
until grep -q 'ready to accept' server.log; do kill -0 $server; sleep 0.2; done
cat >main.mjs <<'END'
import { drizzle } from 'drizzle-orm/node-postgres'

const db = drizzle({ connection: { host: `${process.cwd()}/data`, user: 'postgres', max: 1 } })
await db.execute('CREATE TABLE numbers (n int)')

async function insert(tx, n) {
  await tx.execute('SELECT 1') // Stands for a look-up.
  if (n === 2) throw new Error('Not in stock')
  await tx.execute('SELECT 1')
  await tx.execute(`INSERT INTO numbers VALUES (${n})`)
}
let branches = []
const callbacks = {
  async 'one at a time'(tx) {
    for (const n of [1, 2, 3]) await insert(tx, n)
  },
  'Promise.all()': tx => Promise.all((branches = [1, 2, 3].map(n => insert(tx, n)))),
}
for (const [name, callback] of Object.entries(callbacks)) {
  const outcome = await db.transaction(callback).then(() => 'resolved', () => 'rejected')
  await Promise.allSettled(branches)
  const { rows } = await db.execute('SELECT n FROM numbers ORDER BY n')
  console.log(`${name}: ${outcome}, rows [${rows.map(({ n }) => n)}]`)
}
await db.$client.end()
END
timeout 100 node --no-deprecation main.mjs >output
cat output
diff - output <<'END'
one at a time: rejected, rows []
Promise.all(): rejected, rows [1,3]
END
