#!/bin/sh
# drizzle-kit 0.31.11, drizzle-orm 0.45.4, better-sqlite3 13.2.0, Node.js 24, Linux.
#
# Expected: a generated migration that changes a column's default keeps the rows of other tables.
# Observed: it copies and drops the table, which deletes the rows that refer to it with ON DELETE CASCADE. The migration
# starts with PRAGMA foreign_keys=OFF, but runs in a transaction, where SQLite ignores that. The rows stay if the
# application turns foreign keys off itself, and then calls migrate().
# Output: { command: 0, inCode: 1 }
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
import { drizzle } from 'drizzle-orm/better-sqlite3'
import { migrate } from 'drizzle-orm/better-sqlite3/migrator'

const config = { dialect: 'sqlite', schema: 'schema.ts', out: 'drizzle', dbCredentials: { url: 'command.db' } }
writeFileSync('drizzle.config.json', JSON.stringify(config))
function generate(rank) {
  writeFileSync('schema.ts', `import { integer, sqliteTable } from 'drizzle-orm/sqlite-core'
    export const customers = sqliteTable('customers', { id: integer().primaryKey(), rank: integer().default(${rank}) })
    export const orders = sqliteTable('orders', { customer: integer().references(() => customers.id, { onDelete: 'cascade' }) })`)
  execSync('node_modules/.bin/drizzle-kit generate')
}

const [command, inCode] = [new Database('command.db'), new Database('in-code.db')]
generate(1)
for (const database of [command, inCode]) {
  migrate(drizzle(database), { migrationsFolder: 'drizzle' })
  database.exec('INSERT INTO customers VALUES (7, 1); INSERT INTO orders VALUES (7)')
}

generate(2)
execSync('node_modules/.bin/drizzle-kit migrate')
inCode.exec('PRAGMA foreign_keys = OFF')
migrate(drizzle(inCode), { migrationsFolder: 'drizzle' })

const orders = database => database.prepare('SELECT * FROM orders').all().length
const seen = { command: orders(command), inCode: orders(inCode) }
console.log(seen)
assert.deepEqual(seen, { command: 0, inCode: 1 })
JS
node run.mjs
