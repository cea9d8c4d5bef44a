// Exports of payments that overlap and correct each other, for the guide "Record a stream" and its example.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { range } from '../helpers/log-fixture.js'

const PAYMENTS = 300
const HOUR_MS = 3_600_000

/** Makes a program kill itself once its log has committed the index that the file kill-at names. */
export const KILL = `
  import { existsSync, readFileSync } from 'node:fs'
  const killAt = existsSync('kill-at') ? Number(readFileSync('kill-at', 'utf8')) : Infinity
  wal.on('commit', () => wal.committedIndex >= killAt && process.kill(process.pid, 'SIGKILL'))
`

/** A payment has one to three versions. Each correction changes its amount, and moves it to the previous day. */
function versionsOf(n: number) {
  return range(1, 1 + (n % 3)).map(version => ({
    id: `pay-${n}`,
    time: new Date(Date.UTC(2026, 0, 10 + (n % 5) - version)).toISOString(),
    cents: n * version,
    updated: new Date(Date.UTC(2026, 1, 1) + version * HOUR_MS).toISOString(),
  }))
}

export const newestPayments = range(1, PAYMENTS).map(n => versionsOf(n).at(-1)!)

/** Writes each version into a CSV file and into an NDJSON file, in no order of their age. Returns their paths. */
export function writeExports(cwd: string): string[] {
  const rows = range(1, PAYMENTS).flatMap(versionsOf)
  const csvOf = (part: typeof rows) => ['id,time,cents,updated', ...part.map(row => Object.values(row).join())]
  const files: Record<string, string[]> = {}
  for (const number of range(0, 4)) {
    const forCsv = rows.filter((_, position) => position % 5 === number)
    const forNdjson = rows.filter((_, position) => Math.floor(position / 7) % 5 === number).toReversed()
    files[`exports/${number}.csv`] = csvOf(forCsv).map(line => line.replaceAll('.000Z', '+00:00'))
    files[`exports/${number}.ndjson`] = forNdjson.map(row => JSON.stringify(row))
  }

  mkdirSync(join(cwd, 'exports'))
  for (const [path, lines] of Object.entries(files)) writeFileSync(join(cwd, path), lines.join('\n'))
  return Object.keys(files)
}
