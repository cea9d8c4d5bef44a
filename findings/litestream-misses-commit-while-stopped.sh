#!/bin/sh
# Litestream 0.5.10 from conda-forge, node:sqlite of Node.js 24, Linux. Needs micromamba.
#
# Expected: after Litestream is started again, a restore has every commit, or at least a prefix of them.
# Observed: if SQLite has checkpointed and restarted its -wal file meanwhile, the restore lacks the commit before that
# checkpoint, and has the one after it. No command fails, and integrity_check reports ok. A wal_checkpoint(TRUNCATE) before
# the start makes the restore complete.
# Output: { plain: [ 0, 1, 'ok' ], truncated: [ 1, 1, 'ok' ] }
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create --quiet --yes --prefix "$work/tools" -c conda-forge litestream=0.5.10 >/dev/null

cat >run.mjs <<'JS'
import assert from 'node:assert/strict'
import { execSync } from 'node:child_process'
import { DatabaseSync } from 'node:sqlite'

function restore(name, beforeStart) {
  const replica = `file://${process.cwd()}/${name}-replica`
  const replicate = () => execSync(`tools/bin/litestream replicate -once ${name}.db ${replica}`)
  const database = new DatabaseSync(`${name}.db`)
  database.exec('PRAGMA journal_mode = WAL; CREATE TABLE earlier (n); CREATE TABLE later (n); CREATE TABLE other (n)')
  for (let n = 0; n < 20; n++) database.exec(`INSERT INTO other VALUES (${n})`)
  replicate()

  database.exec('INSERT INTO earlier VALUES (1); PRAGMA wal_checkpoint(PASSIVE); INSERT INTO later VALUES (1)')
  database.exec(beforeStart)
  replicate()
  database.close()

  execSync(`tools/bin/litestream restore -o ${name}-restored.db ${replica}`)
  const restored = new DatabaseSync(`${name}-restored.db`)
  const queries = ['SELECT count(*) FROM earlier', 'SELECT count(*) FROM later', 'PRAGMA integrity_check']
  return queries.map(sql => Object.values(restored.prepare(sql).get())[0])
}
const seen = { plain: restore('plain', ''), truncated: restore('truncated', 'PRAGMA wal_checkpoint(TRUNCATE)') }
console.log(seen)
assert.deepEqual(seen, { plain: [0, 1, 'ok'], truncated: [1, 1, 'ok'] })
JS
node run.mjs
