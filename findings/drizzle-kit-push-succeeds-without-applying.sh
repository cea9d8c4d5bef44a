#!/bin/sh
# drizzle-kit 0.31.11 with drizzle-orm 0.45.4 and pg 8.23.1 (npm), and PostgreSQL 18.6 (conda-forge).
#
# Expected: a `push` that applies nothing exits with an error, so that a deploy stops.
# Observed: the database has a table that the schema lacks, so `push` wants to ask before it drops that. Without a
# terminal, it prints an error, applies none of the changes, and exits with 0. With `tablesFilter`, it adds the column.
#
# Output seen:
#   without a filter: exit 0, columns id
#   with a filter: exit 0, columns id,note
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -QUIT $server; wait; }; rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund drizzle-kit@0.31.11 drizzle-orm@0.45.4 pg@8.23.1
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
sql 'CREATE TABLE item (id int PRIMARY KEY); CREATE TABLE other AS SELECT 1 AS n'
cat >schema.ts <<'END'
import { integer, pgTable, text } from 'drizzle-orm/pg-core'
export const item = pgTable('item', { id: integer().primaryKey(), note: text() })
END

# Usage: push LABEL MORE_CONFIG
push() {
  url="postgres://postgres@localhost/postgres?host=$work/data"
  echo "export default { dialect: 'postgresql', schema: 'schema.ts', dbCredentials: { url: '$url' }, $2 }" >drizzle.config.ts
  status=0
  timeout 100 npx drizzle-kit push </dev/null >&2 || status=$?
  columns=$(sql "SELECT string_agg(attname, ',' ORDER BY attnum) FROM pg_attribute WHERE attrelid = 'item'::regclass AND attnum > 0")
  echo "$1: exit $status, columns $columns" >>output
}
push 'without a filter' ''
push 'with a filter' "tablesFilter: ['!other']"
cat output
diff - output <<'END'
without a filter: exit 0, columns id
with a filter: exit 0, columns id,note
END
