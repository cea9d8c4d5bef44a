#!/bin/sh
# Prisma 7.10.1 with @prisma/adapter-pg (npm) and PostgreSQL 18.6 (conda-forge).
#
# Expected: an interactive transaction that exceeds its timeout is rolled back as a whole.
# Observed: Prisma sends ROLLBACK while an operation of several statements is running, and the remaining statements
# commit by themselves. Here, an upsert with an empty update is a SELECT, which waits for a lock, and then an INSERT.
# The caller gets error P2028, and the row is stored.
#
# Output seen:
#   transaction: P2028, rows 1
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -QUIT $server; wait; }; rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts prisma@7.10.1 @prisma/client@7.10.1 @prisma/adapter-pg@7.10.1 pg@8.23.1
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
cat >schema.prisma <<'END'
generator client {
  provider = "prisma-client-js"
  output   = "./client"
}
datasource db {
  provider = "postgresql"
}
model item {
  id Int @id
}
END
# Generating a client does not need the schema engine, which would be downloaded.
PRISMA_SCHEMA_ENGINE_BINARY=/bin/true CHECKPOINT_DISABLE=1 npx prisma generate --schema schema.prisma >&2
cat >main.mjs <<'END'
import { setTimeout as sleep } from 'node:timers/promises'
import { PrismaPg } from '@prisma/adapter-pg'
import pg from 'pg'
import { PrismaClient } from './client/index.js'

const config = { host: `${process.cwd()}/data`, user: 'postgres' }
const admin = new pg.Client(config)
await admin.connect()
await admin.query('CREATE TABLE item (id int PRIMARY KEY)')
const db = new PrismaClient({ adapter: new PrismaPg(config) })

await admin.query('BEGIN; LOCK item')
async function work(tx) {
  const unlocking = sleep(3000).then(() => admin.query('COMMIT'))
  await tx.item.upsert({ where: { id: 1 }, create: { id: 1 }, update: {} }).finally(() => unlocking)
}
const outcome = await db.$transaction(work, { timeout: 1500, maxWait: 30_000 }).then(() => 'committed', error => error.code)
console.log(`transaction: ${outcome}, rows ${(await admin.query('SELECT * FROM item')).rowCount}`)
await Promise.all([db.$disconnect(), admin.end()])
END
timeout 100 node --no-deprecation main.mjs >output
cat output
diff - output <<'END'
transaction: P2028, rows 1
END
