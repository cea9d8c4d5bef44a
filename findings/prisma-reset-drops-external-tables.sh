#!/bin/sh
# Prisma 7.10.1 (npm), which downloads its schema engine, and PostgreSQL 18.6 (conda-forge).
#
# Expected: Prisma Migrate leaves alone a table that its configuration lists as managed by someone else.
# Observed: `db push --accept-data-loss` does. `migrate reset` drops the table, and does not create it again.
#
# Output seen:
#   db push: item,other
#   migrate reset: _prisma_migrations
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -QUIT $server; wait; }; rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts prisma@7.10.1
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
sql() { postgres/bin/psql -h "$work/data" -U postgres -Atqc "$1"; }
sql 'CREATE TABLE other AS SELECT 1 AS n'
cat >schema.prisma <<'END'
datasource db {
  provider = "postgresql"
}
model item {
  id Int @id
}
END
cat >prisma.config.ts <<END
export default {
  schema: 'schema.prisma',
  datasource: { url: 'postgresql://postgres@localhost/postgres?host=$work/data' },
  experimental: { externalTables: true },
  tables: { external: ['public.other'] },
}
END

# Usage: run COMMAND SUBCOMMAND FLAG
run() {
  CHECKPOINT_DISABLE=1 timeout 100 npx prisma "$@" </dev/null >&2
  echo "$1 $2: $(sql "SELECT string_agg(tablename, ',' ORDER BY tablename) FROM pg_tables WHERE schemaname = 'public'")" >>output
}
run db push --accept-data-loss
run migrate reset --force
cat output
diff - output <<'END'
db push: item,other
migrate reset: _prisma_migrations
END
