// examples/6-recorder.ts against its twins in lib/recorder. Each run is a new process, whose output is checked.
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import nodeModule from 'node:module'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { loadReadings, toNdjson } from '../lib/records.mjs'

const EXAMPLE = 'examples/6-recorder.ts'
const TWIN = fileURLToPath(new URL('../lib/recorder/twin.mjs', import.meta.url))
const REPORT_USAGE = fileURLToPath(new URL('../lib/recorder/report-usage.cjs', import.meta.url))

/** These bounds are the example's own. */
const YEAR = { days: 365, perHour: 1, bounds: { maxBytes: 256 << 10, highWaterMark: 16 << 10, saveIntervalMs: 100 } }
const MONTHS = { days: 120, perHour: 60, bounds: { maxBytes: 1 << 30, highWaterMark: 8 << 20, saveIntervalMs: 1000 } }

/** Returns the arguments of `node` for the example. Its types are stripped beforehand, because the twins have none. */
function example({ maxBytes, highWaterMark, saveIntervalMs }, root) {
  const settings = [
    [/(?<=maxBytes: )\d[\d *]*/, maxBytes],
    [/(?<=highWaterMark: )\d[\d *]*/, highWaterMark],
    [/(?<=SAVE_INTERVAL_MS = )[\d_]+/, saveIntervalMs],
  ]
  let code = nodeModule.stripTypeScriptTypes(readFileSync(join(root, EXAMPLE), 'utf8'))
  for (const [pattern, value] of settings) {
    assert.match(code, pattern)
    code = code.replace(pattern, value)
  }
  // The last argument only takes the place of the script in process.argv.
  return ['--input-type=module', '--eval', code, EXAMPLE]
}

const twin = options => bounds => [TWIN, JSON.stringify({ ...options, ...bounds })]

function expectedOutput(readings) {
  const days = Map.groupBy(readings, ({ time }) => time.slice(0, 'YYYY-MM-DD'.length))
  const means = Array.from(days, ([day, group]) => {
    const sum = group.reduce((total, { celsius }) => total + celsius, 0)
    return `${day}: ${group.length} readings, mean ${(sum / group.length).toFixed(3)} °C\n`
  })
  const newest = readings
    .slice(-3)
    .map(({ time, celsius }, i) => `entry ${readings.length - 2 + i}: ${celsius} °C at ${time}\n`)
  return [...means, ...newest].join('')
}

function setUp(context, program, { days, perHour, bounds }, figure) {
  const readings = loadReadings({ days: context.scaled(days), perHour })
  const expected = expectedOutput(readings)
  const file = join(context.directory, 'readings')
  writeFileSync(file, toNdjson(readings))
  const args = ['--require', REPORT_USAGE, ...program(bounds, context.root), file]
  const options = { cwd: context.root, encoding: 'utf8', stdio: ['ignore', 'pipe', 'inherit', 'pipe'] }

  return () => {
    const directory = mkdtempSync(join(context.directory, 'run-'))
    const { status, stdout, output } = spawnSync(process.execPath, [...args, directory], options)
    assert.equal(status, 0)
    assert.equal(stdout, expected)
    rmSync(directory, { recursive: true })
    return JSON.parse(output[3])[figure]
  }
}

function workload(input, figure) {
  const contender = program => context => setUp(context, program, input, figure)
  return {
    unit: figure === 'cpuMs' ? 'ms CPU' : 'ms',
    warmUpMs: 0,
    env: () => ({ NODE_NO_WARNINGS: '1' }), // stripTypeScriptTypes() is experimental.
    skip({ root }) {
      if (Number.parseInt(process.versions.node, 10) < 24) return 'needs Node.js 24'
      return !existsSync(join(root, EXAMPLE)) && `needs ${EXAMPLE}`
    },
    contenders: {
      'walrus-wal': contender(example),
      SQLite: contender(twin({ module: './sqlite.mjs' })),
      'SQLite with a commit for each day': contender(twin({ module: './sqlite.mjs', commitsEachDay: true })),
      'SQLite with a file for each day': contender(twin({ module: './sqlite-files.mjs' })),
      'bare Node.js': contender(twin({ module: './files.mjs' })),
    },
  }
}

export const recorder = [
  {
    name: 'recorder-year',
    title: 'A year of hourly readings, with a rotation for every 24',
    ...workload(YEAR, 'cpuMs'),
  },
  { name: 'recorder-year-elapsed', title: 'Its elapsed time', ...workload(YEAR, 'elapsedMs') },
  {
    name: 'recorder-months',
    title: 'Four months with a reading each minute, and bounds for production',
    ...workload(MONTHS, 'cpuMs'),
  },
]
