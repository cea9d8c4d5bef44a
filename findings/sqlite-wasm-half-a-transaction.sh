#!/bin/sh
# node-sqlite3-wasm 0.8.60 (SQLite 3 as WebAssembly with the real file system), Node.js 20.20.2, Linux.
#
# Expected: a transaction interrupted by SIGKILL is rolled back once the stale `.lock` directory is removed.
# Observed: the next process sees part of the transaction. The rollback journal is not applied, and integrity_check
# reports ok. With locking_mode = EXCLUSIVE and journal_mode = WAL, the transaction is rolled back.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund node-sqlite3-wasm@0.8.60

cat >write.js <<'JS'
const { Database } = require('node-sqlite3-wasm')
const db = new Database('test.db')
db.exec(`${process.argv[2]} PRAGMA cache_size = 5; CREATE TABLE words (id INTEGER PRIMARY KEY, word TEXT)`)
db.exec('BEGIN')
for (let i = 0; i < 2000; i++) db.run('INSERT INTO words VALUES (?, ?)', [i, 'before'.repeat(20)])
db.exec('COMMIT')
db.exec("BEGIN; UPDATE words SET word = 'after'")
process.kill(process.pid, 'SIGKILL')
JS
cat >read.js <<'JS'
const { Database } = require('node-sqlite3-wasm')
require('node:fs').rmSync('test.db.lock', { recursive: true, force: true })
const db = new Database('test.db')
db.exec(process.argv[2])
const { changed } = db.get("SELECT count(*) AS changed FROM words WHERE word = 'after'")
const { integrity_check: check } = db.get('PRAGMA integrity_check')
console.log(`${changed} of 2000 rows are those of the transaction that was never committed; integrity_check: ${check}`)
process.exitCode = changed > 0 ? 0 : 1
JS
half() {
  rm -rf test.db*
  node write.js "$1" 2>/dev/null || true
  node read.js "$2"
}
echo "defaults:"
half "" ""
echo "with a write-ahead log:"
! half "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL;" "PRAGMA locking_mode = EXCLUSIVE;"
