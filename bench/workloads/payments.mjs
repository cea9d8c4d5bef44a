// The README's program against its twin in lib/payments. Each run is a new process, whose output is checked.
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import * as source from '../lib/payments/source.mjs'

const pathOf = name => fileURLToPath(new URL(`../lib/${name}`, import.meta.url))

const contender = (program, input) => context => {
  const count = context.scaled(input.count)
  const expected = source.payments(count).reduce((sum, cents) => sum + cents, 0)
  const args = ['--no-warnings', '--require', pathOf('recorder/report-usage.cjs'), pathOf(`payments/${program}`)]
  const options = { encoding: 'utf8', stdio: ['ignore', 'pipe', 'inherit', 'pipe'] }

  return () => {
    const directory = mkdtempSync(join(context.directory, 'run-'))
    const config = JSON.stringify({ ...input, count, directory, root: context.root })
    const { status, stdout, output } = spawnSync(process.execPath, [...args, config], options)
    assert.equal(status, 0)
    assert.equal(Number(stdout), expected)
    rmSync(directory, { recursive: true })
    return JSON.parse(output[3]).cpuMs
  }
}

const BULK = { count: 1_000_000 }
const UNIQUE = { ...BULK, hasIds: true }
const LIVE = { count: 4000, everyMs: 1 }

const common = {
  unit: 'ms CPU',
  warmUpMs: 0,
  maxRounds: 1,
  processes: 3,
  skip: () => Number.parseInt(process.versions.node, 10) < 24 && 'needs Node.js 24',
}

export const payments = [
  {
    name: 'payments-unique',
    title: "The README's pipeline with `uniqueBy` and a view, for a million payments",
    ...common,
    contenders: { 'walrus-wal': contender('walrus.mjs', UNIQUE), SQLite: contender('sqlite.mjs', UNIQUE) },
  },
  {
    name: 'payments-bulk',
    title: 'The same without ids, where a payment is a number',
    ...common,
    contenders: { 'walrus-wal': contender('walrus.mjs', BULK), SQLite: contender('sqlite.mjs', BULK) },
  },
  {
    name: 'payments-live',
    title: 'The same for 4,000 payments, from a source that gives one each millisecond',
    ...common,
    contenders: { 'walrus-wal': contender('walrus.mjs', LIVE), SQLite: contender('sqlite.mjs', LIVE) },
  },
]
