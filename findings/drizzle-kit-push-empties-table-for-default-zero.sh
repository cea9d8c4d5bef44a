#!/bin/sh
# drizzle-kit 0.31.11, drizzle-orm 0.45.4, better-sqlite3 13.2.0, Node.js 24, Linux.
#
# Expected: `push` adds a NOT NULL column that has a default without touching the rows.
# Observed: it takes default(0) for no default, and deletes every row of the table. This run passes --force.
# With default(1), the rows stay.
# Output: { zero: 0, one: 2 }
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund drizzle-kit@0.31.11 drizzle-orm@0.45.4 better-sqlite3@13.2.0

cat >run.mjs <<'JS'
import assert from 'node:assert/strict'
import { execSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import Database from 'better-sqlite3'

function rowsAfterPush(value) {
  const database = new Database(`${value}.db`)
  database.exec('CREATE TABLE totals (sold integer); INSERT INTO totals VALUES (3), (4)')
  writeFileSync('schema.ts', `import { integer, sqliteTable } from 'drizzle-orm/sqlite-core'
    export const totals = sqliteTable('totals', { sold: integer(), returned: integer().notNull().default(${value}) })`)
  execSync(`node_modules/.bin/drizzle-kit push --force --dialect sqlite --schema schema.ts --url ${value}.db`)
  return database.prepare('SELECT returned FROM totals').all().length
}
const seen = { zero: rowsAfterPush(0), one: rowsAfterPush(1) }
console.log(seen)
assert.deepEqual(seen, { zero: 0, one: 2 })
JS
node run.mjs
