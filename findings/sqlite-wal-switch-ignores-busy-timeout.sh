#!/bin/sh
# node:sqlite of Node.js 26.15.1, Linux.
#
# Expected: with a busy timeout, `PRAGMA journal_mode = WAL` waits for another connection's write lock, as CREATE TABLE does.
# Observed: it fails at once with "database is locked". Processes that open a new file together can therefore fail at their start.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund node@26.15.1

cat >run.js <<'JS'
const { DatabaseSync } = require('node:sqlite')
const other = new DatabaseSync('test.db')
other.exec('BEGIN IMMEDIATE')
const database = new DatabaseSync('test.db', { timeout: 2000 })
function waits(sql) {
  const start = performance.now()
  try {
    database.exec(sql)
  } catch (error) {
    const hasWaited = performance.now() - start >= 1900
    console.log(`${sql}: ${error.message}, ${hasWaited ? 'after the timeout' : 'without waiting'}`)
    return hasWaited
  }
}
process.exitCode = waits('CREATE TABLE words (word)') === true && waits('PRAGMA journal_mode = WAL') === false ? 0 : 1
JS
node_modules/.bin/node run.js
