import { expect, it } from 'vitest'
import { fromRoot } from './helpers/project.js'

const { examplesTable, readmeSection, resultTable } = await import(
  new URL('../bench/lib/report.mjs', import.meta.url).href
)

it.each([
  [
    'entries/s',
    { SQLite: [1000, 2000], LMDB: [500, 1000], LevelDB: [4000, 8000] },
    '1K–2K | LevelDB: 4K–8K, LMDB: 500–1K | 2× slower',
  ],
  [
    'ms',
    { SQLite: [1000, 2000], LMDB: [5000, 10_000], LevelDB: [4000, 8000] },
    '1K–2K | LevelDB: 4K–8K, LMDB: 5K–10K | 2× slower',
  ],
  ['ms', { SQLite: [8000, 16_000] }, '8K–16K | **4× faster**'],
  ['ms', { SQLite: [2020, 4040] }, '2K–4K | the same'],
  ['MiB', { SQLite: [1000, 2000] }, '1K–2K | 2× the size'],
  ['µs CPU', { SQLite: [1400, 2800] }, '1.4K–2.8K | 1.4× the CPU'],
  ['µs CPU', { SQLite: [8000, 16_000] }, '8K–16K | **0.25× the CPU**'],
  ['syncs', { SQLite: [1000, 2000] }, '1K–2K | 2× as many'],
])('prints the paired ratio to the best peer: %s, %j', (unit, peers, cells) => {
  const table = resultTable([{ title: 'Row', unit, samples: { 'walrus-wal': [2000, 4000], ...peers } }])
  expect(table.split('\n')[2]).toBe(`| Row (${unit}) | 2K–4K | ${cells} |`)
})

it("shows the best peer in the README, with the caveats of the table's own runs", () => {
  const samples = { 'walrus-wal': [10, 20, 30], slow: [1, 2, 3], fast: [20, 40, 60] }
  const [table, notes] = readmeSection([
    { node: '24.1.0', scale: 1, wasBusy: true, results: [{ name: 'logs-lone', unit: 'entries/s', samples }] },
    { node: '26.1.0', scale: 0.5, results: [{ name: 'other', unit: 'ms', samples }] },
  ])
  expect(table).toMatch(/one caller, which raft-wal blocks \(entries\/s\) \| 20 \| fast: 40 \| 2× slower \|$/)
  expect(notes).toMatch(/^Medians on Node.js 24,.*\n.*unreliable.*$/)
})

it('prints the CPU time of an example beside its line counts, whether it wins or loses', () => {
  const result = (name: string, ours: number) => ({
    name,
    unit: 'CPU µs',
    samples: { 'walrus-wal': [ours], SQLite: [20] },
  })
  const rows = examplesTable(fromRoot('.'), [result('nginx-steady', 60), result('nginx-pressure', 10)]).split('\n')
  expect(rows[2]).toContain('nginx-sqlite.ts) | 3× the CPU | **0.5× the CPU** |')
  expect(rows[4]).toContain('ledger-sqlite.ts)** | not measured | not measured |')
})
