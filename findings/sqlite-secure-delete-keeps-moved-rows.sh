#!/bin/sh
# node:sqlite of Node.js 26.15.1, Linux.
#
# Expected: with `PRAGMA secure_delete = ON` from the start, the file has no trace of a deleted row.
# Observed: the values of a few deleted rows remain, as stale copies in the unused part of pages that SQLite has rearranged.
# VACUUM removes them.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund node@26.15.1

cat >run.js <<'JS'
const { readFileSync } = require('node:fs')
const { DatabaseSync } = require('node:sqlite')
const database = new DatabaseSync('test.db')
database.exec('PRAGMA secure_delete = ON; CREATE TABLE people (id TEXT PRIMARY KEY, email TEXT); CREATE INDEX emails ON people (email)')

let seed = 1
const random = n => (seed = (seed * 48271) % 2147483647) % n
const emails = Array.from({ length: 20000 }, (_, i) => `<${random(1e9)}-${i}@example.org>`)
const insert = database.prepare('INSERT INTO people VALUES (?, ?)')
const remove = database.prepare('DELETE FROM people WHERE id = ?')
const deleted = new Set()
database.exec('BEGIN')
emails.forEach((email, i) => insert.run(`c${i}`, email))
for (let i = 0; i < 20000; i++) {
  const id = random(emails.length)
  remove.run(`c${id}`)
  deleted.add(emails[id])
}
database.exec('COMMIT')

const countLeft = () => new Set(readFileSync('test.db', 'latin1').match(/<\d+-\d+@example\.org>/g)).intersection(deleted).size
const before = countLeft()
database.exec('VACUUM')
const { version } = database.prepare('SELECT sqlite_version() AS version').get()
console.log(`SQLite ${version}: ${before} of ${deleted.size} deleted values are in the file, and ${countLeft()} after VACUUM`)
process.exitCode = before > 0 && countLeft() === 0 ? 0 : 1
JS
node_modules/.bin/node run.js
