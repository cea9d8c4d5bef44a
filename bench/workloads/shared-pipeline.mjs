// An import into a shared log, and into a plain one. Its own process is the owner, so the CPU time includes both ends.
import assert from 'node:assert/strict'
import { createReadStream } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { loadFlights } from '../lib/records.mjs'
import { importBuild } from '../lib/stores.mjs'
import { inputFile } from './lines.mjs'

const LINES = 40_000

const importing = open =>
  async function setUp(context) {
    const { walrus, root, directory, scaled, after } = context
    const [count, valueAt] = [scaled(LINES), loadFlights()]
    const file = await inputFile(context, count, { name: 'flights', valueAt })
    const wal = await (await open(root))(directory, { encoding: walrus.json() })
    let imported = 0
    after(async () => {
      const [last] = await wal.replay({ reverse: true, limit: 1 }).toArray()
      assert.deepEqual([last.index, last.data], [imported, valueAt(count - 1)])
      await wal.close()
    })

    return async () => {
      await pipeline(createReadStream(file), wal.writable({ input: 'lines' }))
      imported += count
      return count
    }
  }

export const sharedPipeline = {
  name: 'shared-pipeline',
  title: 'Import NDJSON into a shared log',
  unit: 'µs CPU',
  target: 4,
  contenders: {
    'walrus-wal': importing(async root => (await importBuild(root, 'shared')).shareWal),
    'Without sharing': importing(async root => (await importBuild(root)).openWal),
  },
}
