// What exactly-once ingestion costs: pipelines with a `producer`, against the same pipelines without one.
import assert from 'node:assert/strict'
import { createReadStream } from 'node:fs'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { payloads } from '../lib/data.mjs'
import { inputFile } from './lines.mjs'

const ENTRIES = 50_000

/** Readable.from() would add the same cost to both contenders, and so flatter their ratio. */
function objects(_context, count) {
  return () => {
    let sent = 0
    function read() {
      while (sent < count) if (!this.push(payloads.json(sent++))) return
      this.push(null)
    }
    return new Readable({ objectMode: true, read })
  }
}

async function fileOfLines(context, count) {
  const path = await inputFile(context, count)
  return () => createReadStream(path)
}

/** `prepare(context, count)` returns a function that creates the source. */
function workload(prepare, { input, isRerun = false } = {}) {
  const contender = hasProducer => async context => {
    const count = context.scaled(ENTRIES)
    const source = await prepare(context, count)
    const wal = await context.walrus.openWal(context.directory, { encoding: context.walrus.json() })
    context.after(() => wal.close())

    const skips = hasProducer && isRerun
    async function run() {
      const producer = hasProducer ? { id: `import-${skips ? 0 : wal.lastIndex}` } : undefined
      const sink = wal.writable({ input, producer })
      await pipeline(source(), sink)
      return [sink.committedEntries, sink.skippedChunks]
    }

    if (skips) await run()
    return async () => {
      assert.deepEqual(await run(), skips ? [0, count] : [count, 0])
      return count
    }
  }
  const contenders = { 'walrus-wal': contender(true), 'Without a producer': contender(false) }
  return { unit: 'µs CPU', warmUpMs: 1000, contenders }
}

export const producers = [
  { name: 'pipe-producer', title: 'Pipeline of objects with a `producer`', target: 1.7, ...workload(objects) },
  {
    name: 'lines-producer',
    title: 'Import of NDJSON with a `producer`',
    target: 2.8,
    ...workload(fileOfLines, { input: 'lines' }),
  },
  {
    name: 'lines-resume',
    title: 'Its rerun, which skips every line',
    target: 1.2,
    ...workload(fileOfLines, { input: 'lines', isRerun: true }),
  },
]
