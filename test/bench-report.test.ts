import { expect, it } from 'vitest'
import { fromRoot } from './helpers/project.js'
import { readProjectFile } from './helpers/project-files.js'

const { examplesTable, pageSection, readmeSection, resultTable } = await import(
  new URL('../bench/lib/report.mjs', import.meta.url).href
)

const { PUBLISHED, README_ROWS, readmeRunNames } = await import(
  new URL('../bench/lib/published.mjs', import.meta.url).href
)
const storedRun = (name = 'latest') => JSON.parse(readProjectFile(`bench/results/${name}.json`))

it.each([
  [
    'entries/s',
    { SQLite: [1000, 1500], LMDB: [500, 750], LevelDB: [4000, 6000] },
    '1K–1.5K | LevelDB: 4K–6K, LMDB: 500–750 | 2× slower',
  ],
  [
    'ms',
    { SQLite: [1000, 1500], LMDB: [5000, 7500], LevelDB: [4000, 6000] },
    '1K–1.5K | LevelDB: 4K–6K, LMDB: 5K–7.5K | 2× slower',
  ],
  ['ms', { SQLite: [8000, 12_000] }, '8K–12K | **4× faster**'],
  ['MiB', { SQLite: [1000, 1500] }, '1K–1.5K | 2× the size'],
  ['µs CPU', { SQLite: [8000, 12_000] }, '8K–12K | **0.25× the CPU**'],
  ['syncs', { SQLite: [1000, 1500] }, '1K–1.5K | 2× as many'],
  // The ranges overlap, but one side wins every pair.
  ['ms', { SQLite: [1400, 2100] }, '1.4K–2.1K | 1.4× slower'],
  ['ms', { SQLite: [1950, 2900] }, '2K–2.9K | 1.03× slower'],
  ['ms', { SQLite: [2100, 2000] }, '2K–2.1K | 1.5× slower (within the noise)'],
  ['ms', { SQLite: [2000, 3000] }, '2K–3K | the same'],
  ['ms', { SQLite: [200, 4000], LMDB: [1000, 1500] }, '200–4K | LMDB: 1K–1.5K | 10× slower'],
])('prints the median ratio of the pairs with the best peer: %s, %j', (unit, peers, cells) => {
  const table = resultTable([{ title: 'Row', unit, samples: { 'walrus-wal': [2000, 3000], ...peers } }])
  expect(table.split('\n')[2]).toBe(`| Row (${unit}) | 2K–3K | ${cells} |`)
})

it('prints the ratio of the pairs in the README, and not that of its two medians', () => {
  const samples = { 'walrus-wal': [1000, 2000, 4000], peer: [1200, 5000, 4800] }
  const results = [{ name: 'append-1-writer', unit: 'entries/s', samples }]
  expect(readmeSection({ node: '24.1.0', scale: 1, results })[0]).toContain('| 2K | peer: 4.8K | 1.2× slower |')
})

it('shows the best peer in the README, with the caveats of the run', () => {
  const samples = { 'walrus-wal': [19, 20, 21], slow: [1, 2, 3], fast: [38, 40, 42] }
  const results = [{ name: 'append-1-writer', unit: 'entries/s', samples }]
  const [table, notes] = readmeSection({ node: '24.1.0', machine: 'Linux', scale: 1, wasBusy: true, results })
  expect(table).toMatch(/a peer that blocks \(entries\/s\) \| 20 \| fast: 40 \| 2× slower \|$/)
  expect(notes).toMatch(/^Medians on Node.js 24\..*\nMeasured on Linux\.\n.*unreliable.*$/)
})

it('shows a long time in the README as seconds', () => {
  const results = [{ name: 'payments-unique', unit: 'ms CPU', samples: { 'walrus-wal': [8800], SQLite: [4400] } }]
  expect(readmeSection({ node: '24.1.0', scale: 1, results })[0]).toContain(
    '(s CPU) | 8.8 | SQLite: 4.4 | 2× the CPU |',
  )
})

it('shows a short time in the README as milliseconds', () => {
  const results = [{ name: 'follower-quiet', unit: 'ms', samples: { 'walrus-wal': [2.4], 'by hand': [1.2] } }]
  expect(readmeSection({ node: '24.1.0', scale: 1, results })[0]).toContain('(ms) | 2.4 | by hand: 1.2 | 2× slower |')
})

it('stores each workload at most once in the full run, and only published ones', () => {
  const names: string[] = storedRun().results.map(({ name }: { name: string }) => name)
  expect(names.toSorted()).toEqual(PUBLISHED.filter((name: string) => names.includes(name)).toSorted())
})

it("measures a row that the full run lacks with the README's rows, and marks its origin", () => {
  const resultOf = (name: string) => ({ name, title: name, unit: 'ms', samples: { 'walrus-wal': [2], SQLite: [1] } })
  const others = PUBLISHED.filter((name: string) => name !== 'payments-bulk')
  const fullRun = { ...storedRun(), results: others.map(resultOf) }
  const names = readmeRunNames(fullRun)
  expect(names).toEqual([...Object.keys(README_ROWS), 'payments-bulk'])

  const page = pageSection(fromRoot('.'), fullRun, { ...fullRun, results: names.map(resultOf) }).join('\n')
  expect(page.match(/† \S+/g)).toEqual(['† payments-bulk'])
  expect(page).toContain("marked †, and come from the run of the README's rows")
})

it('shows the stored runs in the results and in the README', () => {
  const page = pageSection(fromRoot('.'), storedRun(), storedRun('readme'))
  expect(readProjectFile('bench/results/README.md')).toContain(page.join('\n\n'))
  expect(readProjectFile('README.md')).toContain(readmeSection(storedRun('readme')).join('\n\n'))
})

it('prints the CPU time of an example beside its line counts, whether it wins or loses', () => {
  const result = (name: string, ours: number) => ({
    name,
    unit: 'CPU µs',
    samples: { 'walrus-wal': [ours], SQLite: [20] },
  })
  const rows = examplesTable(fromRoot('.'), [result('intake-steady', 60), result('intake-pressure', 10)]).split('\n')
  expect(rows[2]).toContain('intake-sqlite.ts) | 3× the CPU | **0.5× the CPU** |')
  expect(rows[3]).toContain('ledger-sqlite.ts)** | not measured | not measured |')
})
