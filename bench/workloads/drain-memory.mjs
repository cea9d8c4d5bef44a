// The peak memory of lib/drain.mjs. It rises if the entries or lanes of a concurrent run survive minor GCs.
import { execFileSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { times } from '../lib/data.mjs'
import { loadDatedFlights } from '../lib/records.mjs'

const PROGRAM = fileURLToPath(new URL('../lib/drain.mjs', import.meta.url))
const BATCHES = 1000
const BATCH = 500

const draining = options =>
  async function setUp({ walrus, root, directory, scaled }) {
    const flights = loadDatedFlights()
    const wal = await walrus.openWal(directory, { encoding: walrus.json(), sync: 'never' })
    let expected = 0
    for (let batch = 0; batch < scaled(BATCHES); batch++) {
      const values = times(BATCH, i => flights[(batch * BATCH + i) % flights.length])
      for (const { distance } of values) expected += distance
      await wal.appendBatch(values)
    }
    await wal.close()
    const config = JSON.stringify({ root, directory, options, expected })
    return () => Number(execFileSync(process.execPath, [PROGRAM, config]))
  }

export const drainMemory = {
  name: 'drain-memory',
  title: 'Peak memory of a process that consumes 500,000 entries with `concurrency: 16`',
  unit: 'MiB',
  target: 2,
  warmUpMs: 0,
  maxRounds: 3,
  skip: () => process.platform !== 'linux' && 'needs Linux',
  contenders: { 'walrus-wal': draining({ concurrency: 16 }), 'Without concurrency': draining({}) },
}
