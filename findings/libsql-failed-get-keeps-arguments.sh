#!/bin/sh
# libsql 0.5.29, Linux.
#
# Expected: each call of a prepared statement uses its own arguments, also after a call that has failed.
# Observed: after a failed get(), the next get() ignores its arguments and runs with those of the failed call. Here it
# inserts 'first' although it was given 'second'. all() uses the new arguments.
# Output: { get: 'first', all: 'second' }
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund libsql@0.5.29

cat >run.mjs <<'JS'
import assert from 'node:assert/strict'
import Database from 'libsql'

function insertedAfterFailure(method) {
  const database = new Database(':memory:')
  database.exec("CREATE TABLE names (name TEXT UNIQUE); INSERT INTO names VALUES ('first')")
  const insert = database.prepare('INSERT INTO names VALUES (?) RETURNING name')
  assert.throws(() => insert[method]('first'), /UNIQUE/)
  database.exec('DELETE FROM names')
  insert[method]('second')
  return database.prepare('SELECT name FROM names').get().name
}
const seen = { get: insertedAfterFailure('get'), all: insertedAfterFailure('all') }
console.log(seen)
assert.deepEqual(seen, { get: 'first', all: 'second' })
JS
node run.mjs
