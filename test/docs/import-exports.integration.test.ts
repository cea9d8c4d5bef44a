// Runs the example that imports exports, through kills, and on files as spreadsheets save them.
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { startProgram } from '../helpers/program.js'
import { readProjectFile } from '../helpers/project-files.js'
import { replaceOnce } from '../helpers/replace.js'
import { writeProgram } from '../helpers/samples/programs.js'
import { KILL, newestPayments, writeExports } from './overlapping-exports.js'

const CODE = readProjectFile(join('examples', 'exactly-once-ingestion/import-exports.ts'))
const HEADER = 'id,time,cents,updated'
const TIME = '2026-01-02T06:00:00Z'

const rowOf = (id: string, cents: string | number, time = TIME) => `${id},${time},${cents},${TIME}`

async function run(cwd: string) {
  const program = startProgram(cwd, 'main.mjs', 'exports')
  const ended = await program.ended
  return { ended, stdout: program.stdout, errors: program.stderr.split('\n').filter(Boolean) }
}

function importFiles(files: Record<string, string | Buffer>) {
  const cwd = writeProgram(CODE)
  mkdirSync(join(cwd, 'exports'))
  for (const [name, content] of Object.entries(files)) writeFileSync(join(cwd, 'exports', name), content)
  return run(cwd)
}

it('counts the newest version of each row in overlapping exports, through kills and a rerun', async () => {
  const cwd = writeProgram(replaceOnce(CODE, 'const total =', `${KILL}\nconst total =`))
  writeExports(cwd)

  for (const killAt of ['1', '250']) {
    writeFileSync(join(cwd, 'kill-at'), killAt)
    expect((await run(cwd)).ended).toBe('SIGKILL')
  }
  rmSync(join(cwd, 'kill-at'))

  const cents = newestPayments.reduce((sum, payment) => sum + payment.cents, 0)
  const expected = { ended: 0, stdout: `${newestPayments.length} sales, ${cents} cents\n`, errors: [] }
  expect(await run(cwd)).toEqual(expected)
  expect(await run(cwd)).toEqual(expected)
})

it('reads the same rows from each form that a spreadsheet saves', async () => {
  // Each file has a row of its own, and a copy of a row that any other reading would change or count again.
  const csvOf = (id: string) => `${HEADER}\n${rowOf('shared', 1000)}\n${rowOf(id, 1)}\n`
  const files = {
    '0.ndjson': JSON.stringify({ id: 'shared', time: TIME, cents: 1000, updated: TIME }),
    'bom.csv': `\uFEFF${csvOf('bom')}`,
    'capitals.CSV': csvOf('capitals').replace(HEADER, 'ID,Time,Cents,Updated'),
    'empty-rows.csv': `\n${csvOf('empty-rows')},,,\n \n`,
    'exponent.csv': csvOf('exponent').replace('1000', '1e+03'),
    'line-ends.csv': csvOf('line-ends').replace('\n', '\r\n').replace('Z\n', 'Z\r'),
    'offset.csv': csvOf('offset').replaceAll(TIME, '2026-01-02T08:00:00+02:00'),
    'offset-hours.csv': csvOf('offset-hours').replaceAll(TIME, '2026-01-02 04:00:00-02'),
    'offset-no-colon.csv': csvOf('offset-no-colon').replaceAll(TIME, '2026-01-02T11:30:00+0530'),
    'point.csv': csvOf('point').replace('1000', '1000.0'),
    'padded.csv': csvOf('padded').replaceAll(',', ' , ').replace('shared', '" shared "'),
    'semicolons.csv': csvOf('semicolons').replaceAll(',', ';').replaceAll('\n', ';Smith, Ann\n'),
    'space.csv': csvOf('space').replaceAll(TIME, '2026-01-02 06:00:00'),
    'tabs.tsv': csvOf('tabs').replaceAll(',', '\t'),
    'utf-16.csv': Buffer.from(`\uFEFF${csvOf('utf-16')}`, 'utf16le'),
  }

  expect(await importFiles(files)).toEqual({ ended: 0, stdout: '15 sales, 1014 cents\n', errors: [] })
})

it('reports each bad row with its file and line, imports the rest, and exits with 1', async () => {
  const badRows = [
    rowOf('space', ' '),
    rowOf('quoted-space', '" "'),
    rowOf('thousand', '1.000'),
    rowOf('fraction', '1.25e+01'),
    rowOf('rounded', '1.23457E+11'),
    rowOf('1.23E+15', 1),
    rowOf('ambiguous-date', 1, '01/02/2026'),
    rowOf('first', 2),
    'short,row',
    `${rowOf('long', 1)},extra`,
  ]
  const { errors, ...result } = await importFiles({
    'a.csv': [HEADER, rowOf('first', 1), '', ...badRows, rowOf('last', 10)].join('\r\n'),
    'b.ndjson': `${JSON.stringify({ id: 'json', time: TIME, cents: 100, updated: TIME })}\n{"id":\n`,
  })

  expect(result).toEqual({ ended: 1, stdout: '3 sales, 111 cents\n' })
  const places = [...badRows.map((_, position) => `exports/a.csv:${position + 4}`), 'exports/b.ndjson:2']
  expect(errors.map(line => line.split(': ')[0]).sort()).toEqual(places.sort())
})

it('reports each file that it cannot read on one line, imports the rest, and exits with 1', async () => {
  const result = await importFiles({
    '.DS_Store': '',
    'a.csv': `${HEADER},cents\n${rowOf('twice', 1)},2`,
    'b.csv': `Sales of January\n${HEADER}\n${rowOf('title', 1)}`,
    'c.csv': Buffer.from(`${HEADER},name\n${rowOf('latin-1', 1)},Zoë`, 'latin1'),
    'd.xlsx': 'PK',
    'e.csv': `${HEADER}\n${rowOf('"quote"d', 1)}`,
    'f.csv': `${HEADER}\n${rowOf('good', 5)}`,
  })

  expect(result).toEqual({
    ended: 1,
    stdout: '1 sales, 5 cents\n',
    errors: [
      expect.stringContaining('a.csv: The first row must name the column "cents" once'),
      expect.stringContaining('b.csv: The first row must name the column "id" once'),
      expect.stringContaining('c.csv: Line 2 is not UTF-8'),
      expect.stringContaining('d.xlsx: Only .csv'),
      expect.stringMatching(/^Cannot import .*e.csv: Invalid Closing Quote.* at line 2/),
    ],
  })
})
