#!/bin/sh
# @duckdb/node-api 2.0.0-r.1 (DuckDB 2.0.0), Linux.
#
# Expected: an upsert with several rows for one key applies each of them, as in SQLite, or fails, as in PostgreSQL.
# Observed: it applies one of them and drops the others without an error, so adding 1, 10 and 100 to a total gives 1.
#
# Output seen:
#   three statements: 111
#   one statement: 1
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @duckdb/node-api@2.0.0-r.1
cat >main.mjs <<'END'
import { DuckDBInstance } from '@duckdb/node-api'

const db = await (await DuckDBInstance.create()).connect()
const rows = ["('tea', 1)", "('tea', 10)", "('tea', 100)"]
for (const [name, statements] of [['three statements', rows], ['one statement', [rows.join()]]]) {
  await db.run("CREATE OR REPLACE TABLE sold (item text PRIMARY KEY, n integer); INSERT INTO sold VALUES ('tea', 0)")
  for (const values of statements)
    await db.run(`INSERT INTO sold VALUES ${values} ON CONFLICT (item) DO UPDATE SET n = sold.n + excluded.n`)
  console.log(`${name}: ${(await db.runAndReadAll('SELECT n FROM sold')).getRowsJS()[0][0]}`)
}
END
node main.mjs >output
cat output
diff - output <<'END'
three statements: 111
one statement: 1
END
