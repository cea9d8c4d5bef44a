#!/bin/sh
# node:sqlite of Node.js 26.15.1, Linux.
#
# Expected: `PRAGMA wal_checkpoint` skips a database that is attached read-only, or reports SQLITE_READONLY.
# Observed: while that database's -wal file has commits, it fails with "disk I/O error" (778, SQLITE_IOERR_WRITE), as on a
# broken disk. `PRAGMA main.wal_checkpoint` succeeds.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund node@26.15.1

cat >run.js <<'JS'
const assert = require('node:assert')
const { DatabaseSync } = require('node:sqlite')
const setUp = 'PRAGMA journal_mode = WAL; CREATE TABLE numbers (n); INSERT INTO numbers VALUES (1)'
const other = new DatabaseSync('other.db')
other.exec(setUp)
const database = new DatabaseSync('main.db')
database.exec(`${setUp}; ATTACH 'file:other.db?mode=ro' AS other; SELECT * FROM other.numbers`)

assert.throws(() => database.exec('PRAGMA wal_checkpoint'), { message: 'disk I/O error', errcode: 778 })
assert.equal(database.prepare('PRAGMA main.wal_checkpoint').get().busy, 0)
other.close()
console.log(`SQLite ${process.versions.sqlite}: wal_checkpoint fails with 778, and main.wal_checkpoint succeeds`)
JS
node_modules/.bin/node run.js
