// Whole programs that combine features, against their twins on SQLite. Each run is a new process, whose result is checked.
import assert from 'node:assert/strict'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { random, START_TIME, times } from '../lib/data.mjs'
import { BLOCK_READINGS } from '../lib/programs/dashboard.mjs'
import { apply } from '../lib/programs/import-and-view.mjs'
import { cannotRun, runProgram } from './state.mjs'

const ACCOUNTS = 2000

// Each program has its input `records`, and a model that returns the `expected` result.

const accounts = {
  name: 'import-and-view',
  records(scaled) {
    const open = new Set()
    return times(scaled(200_000), i => {
      const account = `a${random(ACCOUNTS)}`
      if (!open.has(account)) {
        open.add(account)
        return { account, type: 'Opened', email: `${i}@example.org` }
      }
      if (random(1000) <= 3) {
        open.delete(account)
        return { account, type: 'Erased' }
      }
      const cents = random(5000)
      return random(10) <= 6 ? { account, type: 'Deposited', cents } : { account, type: 'Withdrawn', cents, fee: 7 }
    })
  },

  expected(events) {
    const view = new Map()
    for (const event of events) apply(view, event)
    return Object.fromEntries(view)
  },
}

const sum = readings => readings.reduce((total, { v }) => total + v, 0)

function bySensor(readings, summarize) {
  const groups = Object.entries(Object.groupBy(readings, ({ sensor }) => sensor))
  return Object.fromEntries(groups.map(([sensor, group]) => [sensor, summarize(group)]))
}

const dashboard = {
  name: 'dashboard',
  hasInvalidLine: true,
  /** Up to 3 s out of order. The count is odd, because a log seals a full block only when the next entry arrives. */
  records: scaled =>
    times(scaled(205_000) | 1, i => ({
      id: i + 1,
      sensor: `s${random(50)}`,
      t: START_TIME + i * 10 - random(3000),
      v: random(1000),
    })),

  expected(readings) {
    const secondOf = ({ t }) => Math.floor(t / 1000)
    const now = readings.reduce((latest, reading) => Math.max(latest, secondOf(reading)), 0)
    const recent = readings.filter(reading => secondOf(reading) > now - 60)
    return {
      totals: bySensor(readings, group => ({ n: group.length, sum: sum(group) })),
      lastMinute: bySensor(recent, group => group.length),
      manifest: times(Math.floor(readings.length / BLOCK_READINGS), block => {
        const [from, last] = [block * BLOCK_READINGS, (block + 1) * BLOCK_READINGS]
        return { first: from + 1, last, sum: sum(readings.slice(from, last)) }
      }),
    }
  },
}

const contender = (program, variant) => async context => {
  const records = program.records(context.scaled)
  const expected = program.expected(records)
  const lines = records.map(record => `${JSON.stringify(record)}\n`)
  if (program.hasInvalidLine) lines.splice(lines.length >> 1, 0, '{"id":oops\n')
  const source = join(context.directory, 'source')
  writeFileSync(source, lines.join(''))

  return async () => {
    const directory = mkdtempSync(join(context.directory, 'run-'))
    const usage = await runProgram({ program: program.name, variant, root: context.root, directory, source })
    assert.deepEqual(JSON.parse(readFileSync(join(directory, 'result.json'), 'utf8')), expected)
    rmSync(directory, { recursive: true })
    return JSON.parse(usage).cpuMs
  }
}

const workloadOf = program => ({
  name: program.name,
  unit: 'ms CPU',
  warmUpMs: 0,
  skip: cannotRun,
  contenders: { 'walrus-wal': contender(program, 'onWalrus'), SQLite: contender(program, 'onSqlite') },
})

export const programJobs = [
  { ...workloadOf(accounts), title: 'A program with keys, deletions and a view', target: 1.8 },
  {
    ...workloadOf(dashboard),
    title: 'A dashboard: a producer, a state store and retention, where SQLite does less work',
  },
]
