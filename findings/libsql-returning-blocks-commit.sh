#!/bin/sh
# libsql 0.5.29, Linux.
#
# Expected: run() finishes a statement with RETURNING, as it does in better-sqlite3, whose API libsql follows.
# Observed: the statement stays in progress, so the next COMMIT fails with "SQL statements in progress".
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund libsql@0.5.29

cat >run.js <<'JS'
const Database = require('libsql')
function commits(sql) {
  const database = new Database(':memory:')
  database.exec('CREATE TABLE numbers (n); BEGIN')
  const statement = database.prepare(sql)
  statement.run()
  try {
    database.exec('COMMIT')
    return true
  } catch (error) {
    console.log(`${sql}: ${error.message}`)
    return false
  }
}
const insert = 'INSERT INTO numbers VALUES (1)'
process.exitCode = commits(insert) && !commits(`${insert} RETURNING n`) ? 0 : 1
JS
node run.js
