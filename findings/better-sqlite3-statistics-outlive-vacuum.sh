#!/bin/sh
# better-sqlite3 13.2.0 and node:sqlite of Node.js 26.15.1, Linux.
#
# Expected: after DELETE with `secure_delete` and a VACUUM, the file has no trace of a row, whichever driver wrote it.
# Observed: better-sqlite3 is built with STAT4, so an earlier ANALYZE has copied indexed values to sqlite_stat4, and the
# deleted value is still in the file. The same statements leave nothing with node:sqlite.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund node@26.15.1
npm install --silent --no-audit --no-fund --ignore-scripts better-sqlite3@13.2.0

cat >run.js <<'JS'
const assert = require('node:assert')
const { readFileSync } = require('node:fs')

function keepsValue(Database, file, lastStep = '') {
  const database = new Database(file)
  database.exec(`
    PRAGMA secure_delete = ON;
    CREATE TABLE people (email TEXT UNIQUE);
    INSERT INTO people VALUES ('one@example.org'), ('two@example.org'), ('three@example.org');
    ANALYZE;
    DELETE FROM people WHERE email = 'two@example.org';
    VACUUM;
    ${lastStep}`)
  database.close()
  return readFileSync(file).includes('two@example.org')
}

const seen = {
  builtIn: keepsValue(require('node:sqlite').DatabaseSync, 'a.db'),
  better: keepsValue(require('better-sqlite3'), 'b.db'),
  betterWithoutStatistics: keepsValue(require('better-sqlite3'), 'c.db', 'DELETE FROM sqlite_stat4'),
}
console.log(seen)
assert.deepEqual(seen, { builtIn: false, better: true, betterWithoutStatistics: false })
JS
node_modules/.bin/node run.js
