// Usage: npm run soak -- allocations
// Prints the bytes allocated per entry by common calls, and exits with 1 if a call exceeds its limit. The script's V8
// flags make the young generation large enough to avoid any collection, so that heap growth equals allocation.
// It then does the same for the bytes that a finished stream leaves in the old generation.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { PerformanceObserver } from 'node:perf_hooks'
import { fileURLToPath } from 'node:url'
import { openWal } from '../dist/index.js'

/** Bytes per entry, with headroom above the highest value measured on Node.js 20 to 26. */
const LIMITS = {
  submit: { heap: 90, buffers: 20 },
  append: { heap: 660, buffers: 20 },
  appendAlone: { heap: 14_500, buffers: 400 },
  appendBatch: { heap: 250, buffers: 55 },
  chunks: { heap: 320, buffers: 530 },
  replay: { heap: 760, buffers: 530 },
  getSync: { heap: 650, buffers: 390 },
}

const CALLS = 20_000
const entry = Buffer.alloc(256, 'x')
let collections = 0
new PerformanceObserver(list => (collections += list.getEntries().length)).observe({ entryTypes: ['gc'] })

const directory = mkdtempSync(join(tmpdir(), 'walrus-allocations-'))
const wal = await openWal(directory, { sync: 'never', highWaterMark: 64 << 20 })

const RUNS = 5

/**
 * Takes the minimum of several runs, because unoptimized code and a slow disk both increase allocation. A run with a
 * garbage collection does not count.
 */
async function measure(name, calls, run) {
  const minimum = { heap: Infinity, buffers: Infinity }
  for (let i = 0; i < RUNS; i++) {
    const { heap, buffers, collections } = await measureOnce(calls, run)
    if (collections > 0) continue
    minimum.heap = Math.min(minimum.heap, heap)
    minimum.buffers = Math.min(minimum.buffers, buffers)
  }
  const limit = LIMITS[name]
  const problems = ['heap', 'buffers'].filter(kind => minimum[kind] > limit[kind]).map(kind => `${kind} OVER LIMIT`)
  if (minimum.heap === Infinity) problems.push('INVALID: a garbage collection hid allocations in every run')
  if (problems.length > 0) process.exitCode = 1
  const column = kind => `${kind} ${minimum[kind].toFixed(0)} (limit ${limit[kind]})`.padEnd(26)
  console.log(name.padEnd(12), column('heap'), column('buffers'), problems.join(', '))
}

async function measureOnce(calls, run) {
  globalThis.gc()
  await new Promise(resolve => setTimeout(resolve, 20))
  collections = 0
  const before = process.memoryUsage()
  await run()
  const after = process.memoryUsage()
  await new Promise(resolve => setTimeout(resolve, 20))
  return {
    heap: (after.heapUsed - before.heapUsed) / calls,
    buffers: (after.arrayBuffers - before.arrayBuffers) / calls,
    collections,
  }
}

await measure('submit', CALLS, async () => {
  for (let i = 0; i < CALLS; i++) wal.submit(entry)
  await wal.waitForCommit(wal.lastIndex)
})
await measure('append', CALLS, async () => {
  const pending = new Array(CALLS)
  for (let i = 0; i < CALLS; i++) pending[i] = wal.append(entry)
  await Promise.all(pending)
})
await measure('appendAlone', 1000, async () => {
  for (let i = 0; i < 1000; i++) await wal.append(entry)
})
const batch = Array.from({ length: 1000 }, () => entry)
await measure('appendBatch', CALLS, async () => {
  for (let i = 0; i < CALLS / 1000; i++) await wal.appendBatch(batch)
})
await wal.rotate()
const first = wal.lastIndex - CALLS + 1
await measure('chunks', CALLS, async () => {
  for await (const chunk of wal.replay({ from: first }).chunks()) void chunk.length
})
await measure('replay', CALLS, async () => {
  for await (const { index } of wal.replay({ from: first })) void index
})
await measure('getSync', CALLS, async () => {
  for (let i = 0; i < CALLS; i++) wal.getSync(first + i)
})

await wal.close()
rmSync(directory, { recursive: true })

// Compiled code would count as growth of the old generation, so the streams need a process without the optimizers.
const disabled = ['opt', 'maglev', 'concurrent-sweeping', 'incremental-marking', 'allocation-site-pretenuring']
const flags = [...process.execArgv, ...disabled.map(name => `--no-${name}`)]
const program = fileURLToPath(new URL('lib/finished-streams.mjs', import.meta.url))
if (Number.parseInt(process.versions.node, 10) < 24) console.log('Finished streams: skipped, needs Node.js 24')
else if (spawnSync(process.execPath, [...flags, program], { stdio: 'inherit' }).status !== 0) process.exitCode = 1
