#!/bin/sh
# pg 8.23.1 and 8.16.3 (npm) with PostgreSQL 18.6 (conda-forge).
#
# Expected: after the usual BEGIN, work, ROLLBACK on an error and release(), nothing of the transaction is committed.
# Observed: query_timeout rejects a statement that waits for a lock, but leaves it running. The ROLLBACK times out in the
# queue behind it and is never sent. The pool reuses the connection, and its next COMMIT commits the failed transaction.
# With pipeline: true, 8.23.1 closes the connection instead. 8.16.3 ignores that option.
#
# Output seen:
#   pg 8.23.1, pipeline false: INSERT timed out, ROLLBACK timed out, rows after the next COMMIT 1
#   pg 8.23.1, pipeline true: INSERT timed out, ROLLBACK failed, rows after the next COMMIT 0
#   pg 8.16.3, pipeline true: INSERT timed out, ROLLBACK timed out, rows after the next COMMIT 1
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -QUIT $server; wait; }; rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts pg@8.23.1 pg-old@npm:pg@8.16.3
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
import pg from 'pg'
import oldPg from 'pg-old'

const config = { host: `${process.cwd()}/data`, user: 'postgres' }
const admin = new pg.Client(config)
await admin.connect()
await admin.query('CREATE TABLE free (n int); CREATE TABLE locked (n int)')
const outcome = query => query.then(() => 'passed', ({ message }) => (message === 'Query read timeout' ? 'timed out' : 'failed'))

for (const [version, { Pool }, pipeline] of [['8.23.1', pg, false], ['8.23.1', pg, true], ['8.16.3', oldPg, true]]) {
  const pool = new Pool({ ...config, max: 1, query_timeout: 2000, pipeline })
  pool.on('error', () => {}).on('connect', client => client.on('error', () => {}))
  await admin.query('DELETE FROM free')
  await admin.query('BEGIN; LOCK locked')

  const client = await pool.connect()
  await client.query('BEGIN')
  await client.query('INSERT INTO free VALUES (1)')
  const insert = await outcome(client.query('INSERT INTO locked VALUES (1)'))
  const rollback = await outcome(client.query('ROLLBACK'))
  client.release()

  await admin.query('COMMIT')
  await pool.query('BEGIN; COMMIT')
  const { rowCount } = await admin.query('SELECT * FROM free')
  console.log(`pg ${version}, pipeline ${pipeline}: INSERT ${insert}, ROLLBACK ${rollback}, rows after the next COMMIT ${rowCount}`)
  await pool.end()
}
await admin.end()
END
timeout 100 node main.mjs >output
cat output
diff - output <<'END'
pg 8.23.1, pipeline false: INSERT timed out, ROLLBACK timed out, rows after the next COMMIT 1
pg 8.23.1, pipeline true: INSERT timed out, ROLLBACK failed, rows after the next COMMIT 0
pg 8.16.3, pipeline true: INSERT timed out, ROLLBACK timed out, rows after the next COMMIT 1
END
