import { execFileSync } from 'node:child_process'
import { mkdtempSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { loadReadings, toNdjson } from '../lib/records.mjs'

const PROGRAM = fileURLToPath(new URL('../lib/old-generation.mjs', import.meta.url))
/** V8 pretenures only once its young generation has grown, as it has in a busy application. */
const FLAGS = ['--expose-gc', '--min-semi-space-size=16', '--max-semi-space-size=16']

function setUp({ root, directory, scaled }) {
  const readings = loadReadings({ days: scaled(120), perHour: 60 })
  const file = join(directory, 'readings')
  writeFileSync(file, toNdjson(readings))
  return () => {
    const config = { root, file, directory: mkdtempSync(join(directory, 'run-')), count: readings.length }
    return Number(execFileSync(process.execPath, [...FLAGS, PROGRAM, JSON.stringify(config)]))
  }
}

export const oldGeneration = {
  name: 'old-generation',
  title: "Growth of V8's old generation in an import and three reads of 172,800 entries",
  unit: 'MiB',
  target: 10,
  warmUpMs: 0,
  maxRounds: 3,
  contenders: { 'walrus-wal': setUp },
}
