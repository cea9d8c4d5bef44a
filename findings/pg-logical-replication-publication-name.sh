#!/bin/sh
# pg-logical-replication 2.5.0 and pg 8.23.1 (npm) with PostgreSQL 18.6 (conda-forge).
#
# PgoutputPlugin does not quote publication names, so the server folds "Orders" to orders, which does not exist.
# PostgreSQL 18 answers with a warning and skips the changes. The service emits no event for that warning, so the
# subscriber receives no rows and no error. A name that includes its own double quotes works.
#
# Output seen:
#   Orders: rows 0, errors 0, events that mention the publication 0
#   "Orders": rows 1, errors 0, events that mention the publication 0
#   server: WARNING:  skipped loading publication "orders"
set -eu
directory=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -QUIT $server; wait; }; rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts pg-logical-replication@2.5.0 pg@8.23.1
micromamba create -y -q --always-copy -p "$directory/postgres" -c conda-forge postgresql=18.6 >&2
mkdir data
# PostgreSQL does not run as root.
as_user=
if [ "$(id -u)" = 0 ]; then
  chmod 755 . && chown nobody data
  as_user='setpriv --reuid=nobody --regid=nogroup --clear-groups'
fi
$as_user postgres/bin/initdb -D data -U postgres -A trust --no-sync >server.log
$as_user postgres/bin/postgres -D data -k "$directory/data" -h '' --wal_level=logical --autovacuum=off >>server.log 2>&1 &
server=$!
until grep -q 'ready to accept' server.log; do kill -0 $server; sleep 0.2; done
cat >main.mjs <<'END'
import { inspect } from 'node:util'
import pg from 'pg'
import { LogicalReplicationService, PgoutputPlugin } from 'pg-logical-replication'

const config = { host: `${process.cwd()}/data`, user: 'postgres' }
const client = new pg.Client(config)
await client.connect()
await client.query('CREATE TABLE t (id int); CREATE PUBLICATION "Orders" FOR TABLE t')
for (const slot of ['s0', 's1']) await client.query(`SELECT pg_create_logical_replication_slot('${slot}', 'pgoutput')`)
await client.query('INSERT INTO t VALUES (1)')
// Logical messages bypass publications, so this one shows that the server has decoded past the row.
await client.query("SELECT pg_logical_emit_message(true, 'end', '')")

for (const [n, name] of ['Orders', '"Orders"'].entries()) {
  const service = new LogicalReplicationService(config)
  const events = []
  service.onAny((event, ...values) => events.push({ event, values }))
  await new Promise((resolve, reject) => {
    service.on('data', (_, message) => message.tag === 'message' && resolve())
    service.subscribe(new PgoutputPlugin({ protoVersion: 1, publicationNames: [name], messages: true }), `s${n}`).catch(reject)
  })
  const rows = events.filter(({ values }) => values[1]?.tag === 'insert').length
  const errors = events.filter(({ event }) => event === 'error').length
  const mentions = events.filter(({ values }) => /publication/i.test(inspect(values))).length
  console.log(`${name}: rows ${rows}, errors ${errors}, events that mention the publication ${mentions}`)
  await service.stop()
}
process.exit()
END
timeout 100 node main.mjs >output
grep -m 1 -o 'WARNING:.*publication.*' server.log | sed 's/^/server: /' >>output
cat output
diff - output <<'END'
Orders: rows 0, errors 0, events that mention the publication 0
"Orders": rows 1, errors 0, events that mention the publication 0
server: WARNING:  skipped loading publication "orders"
END
