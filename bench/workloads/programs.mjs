// A whole program that combines features, against its twin on SQLite. Each run is a new process, whose result is checked.
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { random, times } from '../lib/data.mjs'
import { apply } from '../lib/programs/import-and-view.mjs'

const MAIN = fileURLToPath(new URL('../lib/programs/main.mjs', import.meta.url))
const PROGRAM = 'import-and-view'
const ACCOUNTS = 2000

function accountEvents(count) {
  const open = new Set()
  return times(count, i => {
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
}

function expectedView(events) {
  const view = new Map()
  for (const event of events) apply(view, event)
  return Object.fromEntries(view)
}

const contender = variant => async context => {
  const events = accountEvents(context.scaled(200_000))
  const expected = expectedView(events)
  const source = join(context.directory, 'source')
  writeFileSync(source, events.map(event => `${JSON.stringify(event)}\n`).join(''))

  return async () => {
    const directory = mkdtempSync(join(context.directory, 'run-'))
    const config = { program: PROGRAM, variant, root: context.root, directory, source }
    const { stdout } = await promisify(execFile)(process.execPath, [MAIN, JSON.stringify(config)])
    assert.deepEqual(JSON.parse(readFileSync(join(directory, 'result.json'), 'utf8')), expected)
    rmSync(directory, { recursive: true })
    return JSON.parse(stdout).cpuMs
  }
}

export const programJobs = [
  {
    name: PROGRAM,
    title: 'A program with keys, deletions and a view',
    unit: 'ms CPU',
    target: 1.8,
    warmUpMs: 0,
    contenders: { 'walrus-wal': contender('onWalrus'), SQLite: contender('onSqlite') },
  },
]
