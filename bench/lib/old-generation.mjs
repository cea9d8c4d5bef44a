// Imports a file of readings, reads it in three ways, and prints the MiB that have entered V8's old generation meanwhile.
// Each pass forces a minor GC during its first chunk, which a real program meets by chance. If the pass creates an object
// literal for each entry, V8 then allocates all later ones in the old generation. See createEntry() in src/common/entry.ts.
import assert from 'node:assert/strict'
import { createReadStream } from 'node:fs'
import { finished, pipeline } from 'node:stream/promises'
import { GCProfiler } from 'node:v8'
import { importBuild } from './stores.mjs'

/** V8 judges a literal only once it has created 100 objects. */
const COLLECT_AT_ENTRY = 200

const { root, file, directory, count } = JSON.parse(process.argv[2])
const { json, openWal } = await importBuild(root)
const wal = await openWal(directory, { encoding: json() })

const collectYoung = () => globalThis.gc({ type: 'minor' })

async function importFile() {
  const source = createReadStream(file)
  const importing = pipeline(source, wal.writable({ input: 'lines', producer: { id: 'readings' } }))
  source.once('data', collectYoung)
  await importing
}

async function replay(onEntry) {
  for await (const entries of wal.replay().chunks()) entries.forEach(onEntry)
}

async function consume(onEntry) {
  void wal.consumer('reader').run(entries => entries.forEach(onEntry))
  await wal.waitForProcessed('reader', count)
}

async function exportFiltered(onEntry) {
  function filter() {
    onEntry()
    return true
  }
  await finished(wal.readable({ as: 'ndjson', live: false, filter }).resume())
}

async function readAll(read) {
  let seen = 0
  await read(() => {
    if (++seen === COLLECT_AT_ENTRY) collectYoung()
  })
  assert.equal(seen, count)
}

const oldBytes = heap => heap.heapSpaceStatistics.find(({ spaceName }) => spaceName === 'old_space').spaceUsedSize

async function bytesAddedBy(pass) {
  globalThis.gc()
  const profiler = new GCProfiler()
  profiler.start()
  collectYoung()
  await pass()
  collectYoung()

  // Only the increases count, so that a major GC hides nothing.
  const sizes = profiler.stop().statistics.flatMap(({ beforeGC, afterGC }) => [beforeGC, afterGC].map(oldBytes))
  return sizes.slice(1).reduce((sum, size, i) => sum + Math.max(0, size - sizes[i]), 0)
}

let bytes = await bytesAddedBy(importFile)
for (const read of [replay, consume, exportFiltered]) bytes += await bytesAddedBy(() => readAll(read))
await wal.close()
console.log(bytes / 2 ** 20)
