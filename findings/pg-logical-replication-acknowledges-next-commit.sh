#!/bin/sh
# pg-logical-replication 2.5.0 and pg 8.23.1 (npm) with PostgreSQL 18.6 (conda-forge).
#
# Two concurrent transactions commit one after the other. A subscriber handles the first, acknowledges the LSN that its
# 'data' handler received, and stops. That LSN is the end of the commit record, and so the start of the second commit.
# acknowledge() adds 1 to it, and the server never sends the second transaction again. Acknowledging the message's
# commitLsn loses nothing.
#
# Output seen:
#   handler's LSN: first, then after a restart: third
#   commitLsn: first, then after a restart: second third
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
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { LogicalReplicationService, PgoutputPlugin } from 'pg-logical-replication'

const config = { host: `${process.cwd()}/data`, user: 'postgres' }
const [a, b] = [new pg.Client(config), new pg.Client(config)]
await Promise.all([a.connect(), b.connect()])
await a.query('CREATE TABLE t (name text); CREATE PUBLICATION p FOR TABLE t')
for (const slot of ['s0', 's1']) await a.query(`SELECT pg_create_logical_replication_slot('${slot}', 'pgoutput')`)
await a.query("BEGIN; INSERT INTO t VALUES ('first')")
await b.query("BEGIN; INSERT INTO t VALUES ('second')")
await a.query('COMMIT')
await b.query('COMMIT')
await a.query("INSERT INTO t VALUES ('third')")

const slotState = async slot => (await a.query('SELECT * FROM pg_replication_slots WHERE slot_name = $1', [slot])).rows[0]

/** Reads up to the commit of the row `last`, and acknowledges only that commit. */
async function read(slot, last, chooseLsn) {
  while ((await slotState(slot)).active) await sleep(50)
  const before = (await slotState(slot)).confirmed_flush_lsn
  const service = new LogicalReplicationService(config, { acknowledge: { auto: false, timeoutSeconds: 0 } })
  const names = []
  const lsn = await new Promise((resolve, reject) => {
    service.on('data', (lsn, message) => {
      if (message.tag === 'insert' && !names.includes(last)) names.push(message.new.name)
      if (message.tag === 'commit' && names.includes(last)) resolve(chooseLsn(lsn, message))
    })
    service.subscribe(new PgoutputPlugin({ protoVersion: 1, publicationNames: ['p'] }), slot).catch(reject)
  })
  await service.acknowledge(lsn)
  while ((await slotState(slot)).confirmed_flush_lsn === before) await sleep(50)
  await service.stop()
  return names.join(' ')
}

const choices = { "handler's LSN": lsn => lsn, commitLsn: (_, message) => message.commitLsn }
for (const [n, [label, choose]] of Object.entries(choices).entries())
  console.log(`${label}: ${await read(`s${n}`, 'first', choose)}, then after a restart: ${await read(`s${n}`, 'third', choose)}`)
process.exit()
END
timeout 100 node main.mjs | tee output
diff - output <<'END'
handler's LSN: first, then after a restart: third
commitLsn: first, then after a restart: second third
END
