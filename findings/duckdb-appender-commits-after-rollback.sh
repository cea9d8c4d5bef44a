#!/bin/sh
# @duckdb/node-api 2.0.0-r.1 (DuckDB 2.0.0), Linux.
#
# Expected: rows that are appended between BEGIN and ROLLBACK are discarded.
# Observed: an appender that is left open, as after an exception, keeps its rows through the ROLLBACK. They are committed
# when the appender is garbage collected. Closing it before the ROLLBACK discards them.
#
# Output seen:
#   closed: rows after ROLLBACK 0, after garbage collection 0
#   abandoned: rows after ROLLBACK 0, after garbage collection 1
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @duckdb/node-api@2.0.0-r.1
cat >main.mjs <<'END'
import { setTimeout as sleep } from 'node:timers/promises'
import { DuckDBInstance } from '@duckdb/node-api'

const db = await (await DuckDBInstance.create()).connect()
await db.run('CREATE TABLE numbers (n integer)')
const count = async () => (await db.runAndReadAll('SELECT count(*) FROM numbers')).getRowsJS()[0][0]

async function append(ending) {
  const appender = await db.createAppender('numbers')
  appender.appendInteger(1)
  appender.endRow()
  if (ending === 'closed') appender.closeSync()
}
for (const ending of ['closed', 'abandoned']) {
  await db.run('BEGIN')
  await append(ending)
  await db.run('ROLLBACK')
  const before = await count()
  for (let round = 0; round < 5; round++) await sleep(50).then(() => gc())
  console.log(`${ending}: rows after ROLLBACK ${before}, after garbage collection ${await count()}`)
}
END
node --expose-gc main.mjs >output
cat output
diff - output <<'END'
closed: rows after ROLLBACK 0, after garbage collection 0
abandoned: rows after ROLLBACK 0, after garbage collection 1
END
