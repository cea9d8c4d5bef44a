// Runs the example that imports CSV exports, with a minimal parser in place of csv-parse.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { range } from '../helpers/log-fixture.js'
import { startProgram } from '../helpers/program.js'
import { readProjectFile } from '../helpers/project-files.js'
import { replaceOnce } from '../helpers/replace.js'
import { writeProgram } from '../helpers/samples/programs.js'

const [DAYS, ROWS_PER_DAY] = [16, 300]

const PARSER = `
  const parse = file => {
    const [, ...lines] = String(file).split('\\n')
    return lines.map(line => line.split(',')).map(([id, time, cents]) => ({ id, time, cents }))
  }`
const KILL = `
  wal.on('commit', ({ lastIndex }) => lastIndex >= Number(process.argv[3]) && process.kill(process.pid, 'SIGKILL'))
  const total =`

/** Repeats the previous day, and has its newest row first. */
function exportOf(day: number): string {
  const numbers = range(Math.max(0, day - 2) * ROWS_PER_DAY + 1, day * ROWS_PER_DAY).toReversed()
  return ['id,time,cents', ...numbers.map(n => `sale-${n},${new Date(n * 60_000).toISOString()},${n}`)].join('\n')
}

it('keeps an exact total of overlapping exports in a bounded log, through kills and a rerun', async () => {
  const code = readProjectFile(join('examples', 'exactly-once-ingestion/import-exports.ts'))
  const bounded = replaceOnce(replaceOnce(code, '64 * 2 ** 20', '2 ** 19'), 'const total =', KILL)
  const cwd = writeProgram(replaceOnce(bounded, "import { parse } from 'csv-parse/sync'", PARSER))
  mkdirSync(join(cwd, 'exports'))
  // The newest file comes first.
  for (const day of range(1, DAYS)) writeFileSync(join(cwd, `exports/${200 - day}.csv`), exportOf(day))

  for (const killAt of ['700', '3500']) {
    const killed = startProgram(cwd, 'main.mjs', 'exports', killAt)
    await killed.ended
    expect(killed.stdout, killed.stderr).toBe('')
  }

  const count = DAYS * ROWS_PER_DAY
  for (const run of ['the first complete run', 'a rerun']) {
    const program = startProgram(cwd, 'main.mjs', 'exports')
    expect(await program.ended, program.stderr).toBe(0)
    expect(program.stdout, run).toContain(`${count} sales, ${(count * (count + 1)) / 2} cents`)
  }

  writeFileSync(join(cwd, 'exports/late.csv'), 'id,time,cents\nlate,1970-01-01T00:00:00Z,5')
  const withLateRow = startProgram(cwd, 'main.mjs', 'exports')
  expect(await withLateRow.ended).toBe(1)
  expect(withLateRow.stderr).toContain('The total lacks 1 rows')
})
