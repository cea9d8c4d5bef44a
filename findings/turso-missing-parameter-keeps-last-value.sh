#!/bin/sh
# @tursodatabase/database 0.8.4, Linux.
#
# Expected: a named parameter that the object lacks is NULL, as in node:sqlite, or an error, as in better-sqlite3.
# Observed: it has the value of the statement's previous call, so order 2 gets the coupon of order 1. An explicit null works.
# Output: [ 'SPRING', 'SPRING', null ]
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund @tursodatabase/database@0.8.4

cat >run.mjs <<'JS'
import assert from 'node:assert/strict'
import { Database } from '@tursodatabase/database/compat'

const database = new Database(':memory:')
database.exec('CREATE TABLE orders (id INTEGER, coupon TEXT)')
const insert = database.prepare('INSERT INTO orders VALUES (:id, :coupon)')
for (const order of [{ id: 1, coupon: 'SPRING' }, { id: 2 }, { id: 3, coupon: null }]) insert.run(order)
const coupons = database.prepare('SELECT coupon FROM orders ORDER BY id').all().map(row => row.coupon)
console.log(coupons)
assert.deepEqual(coupons, ['SPRING', 'SPRING', null])
JS
node run.mjs
