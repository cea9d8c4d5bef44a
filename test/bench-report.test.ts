import { expect, it } from 'vitest'

const { storeTable } = await import(new URL('../bench/lib/report.mjs', import.meta.url).href)

it.each([
  ['entries/s', [5100, 4200], [3000, 4000], '**4.2K–5.1K** | 3K–4K'],
  ['ms', [51, 42], [30, 40], '42–51 | **30–40**'],
  ['entries/s', [9000, 9000, 3900], [3000, 4000, 3000], '3.9K–9K | 3K–4K'],
  ['ms', [10.1], [10.4], '10 | 10'],
])('marks a benchmark winner only if the printed ranges do not overlap: %s, %j, %j', (unit, ours, theirs, cells) => {
  const table = storeTable([{ title: 'Row', unit, samples: { 'walrus-wal': ours, SQLite: theirs } }])
  expect(table.split('\n')[2]).toBe(`| Row (${unit}) | ${cells} |  |  |`)
})
