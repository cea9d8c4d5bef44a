// Imports into a store that already has data, against the twin in lib/imports. Each run is a new process.
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { cpSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

const DAYS = 365
const ROWS_PER_DAY = 17_000
const CORRECTED_ROWS = 300_000

const pathOf = name => fileURLToPath(new URL(`../lib/${name}`, import.meta.url))

function paymentAt(n, revision) {
  const id = createHash('md5').update(String(n)).digest('hex')
  return { id, revision, currency: 'EUR', cents: 100 + (n % 9900) + revision }
}

/** Writes an export, and creates the directory of the store for it. */
function prepare(context, payments) {
  const config = {
    root: context.root,
    directory: join(context.directory, 'store'),
    file: join(context.directory, 'export'),
  }
  mkdirSync(config.directory, { recursive: true })
  writeFileSync(config.file, payments.map(payment => `${JSON.stringify(payment)}\n`).join(''))
  return config
}

/** Returns the CPU time of the whole process, and checks what it prints. */
function timeImport(config, expected) {
  const args = ['--no-warnings', '--require', pathOf('recorder/report-usage.cjs'), pathOf('imports/main.mjs')]
  const options = { encoding: 'utf8', stdio: ['ignore', 'pipe', 'inherit', 'pipe'] }
  const { status, stdout, output } = spawnSync(process.execPath, [...args, JSON.stringify(config)], options)
  assert.equal(status, 0)
  assert.equal(Number(stdout), expected)
  return JSON.parse(output[3]).cpuMs
}

const daily = program => async context => {
  const { importPayments } = await import(`../lib/imports/${program}.mjs`)
  const rows = context.scaled(ROWS_PER_DAY)
  let stored = 0
  const nextDay = () =>
    prepare(
      context,
      Array.from({ length: rows }, () => paymentAt(stored++, 1)),
    )

  for (let day = 0; day < context.scaled(DAYS); day++) await importPayments(nextDay())
  return () => timeImport({ ...nextDay(), program }, stored)
}

const corrections = program => context => {
  const length = context.scaled(CORRECTED_ROWS)
  const sumOf = payments => payments.reduce((sum, { cents }) => sum + cents, 0)
  const original = Array.from({ length }, (_, n) => paymentAt(n, 1))
  const corrected = Array.from({ length }, (_, n) => paymentAt(n, n % 10 === 0 ? 2 : 1))

  const config = { ...prepare(context, original), program, hasCorrections: true }
  timeImport(config, sumOf(original))
  prepare(context, corrected)
  return () => {
    const directory = join(context.directory, 'copy')
    rmSync(directory, { recursive: true, force: true })
    cpSync(config.directory, directory, { recursive: true })
    return timeImport({ ...config, directory }, sumOf(corrected))
  }
}

const common = {
  unit: 'ms CPU',
  warmUpMs: 0,
  skip: () => Number.parseInt(process.versions.node, 10) < 24 && 'needs Node.js 24',
}

export const imports = [
  {
    name: 'imports-daily',
    title: 'A daily import of 17,000 payments with random ids, after a year',
    ...common,
    processes: 1,
    contenders: { 'walrus-wal': daily('walrus'), SQLite: daily('sqlite') },
  },
  {
    name: 'imports-corrections',
    title: 'An export of 300,000 stored payments, a tenth of them corrected, with `newestBy` and a view',
    ...common,
    contenders: { 'walrus-wal': corrections('walrus'), SQLite: corrections('sqlite') },
  },
]
