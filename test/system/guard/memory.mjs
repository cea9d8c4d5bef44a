// Prints the memory cost of tailing a log as JSON. Run with --expose-gc.
import { existsSync, readFileSync } from 'node:fs'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'

const [library, directory] = process.argv.slice(2)
const { openWal } = await import(library)

const MIB = 1 << 20
const ENTRY_BYTES = 256
const TAILS = 100
const PARKED = 1000
const ENTRIES_PER_GC = (2 * MIB) / ENTRY_BYTES
const STATUS = '/proc/self/status'
/** On Linux, maxRSS is inherited from the test runner and would hide smaller peaks. */
const peakKib = () =>
  existsSync(STATUS) ? Number(/VmHWM:\s+(\d+)/.exec(readFileSync(STATUS, 'utf8'))[1]) : process.resourceUsage().maxRSS
const peakMb = () => peakKib() / 1024
const turn = () => new Promise(resolve => setTimeout(resolve, 20))

async function aliveBytes() {
  await turn()
  globalThis.gc()
  await turn()
  globalThis.gc()
  const { heapUsed, arrayBuffers } = process.memoryUsage()
  return heapUsed + arrayBuffers
}

/**
 * Collects garbage after a fixed amount of work. V8's own schedule depends on the load of the machine, and the garbage
 * that waits for it moves the peak by 60 MB between runs of the same code.
 */
function collectEvery(entries) {
  let left = entries
  return count => {
    left -= count
    if (left > 0) return
    left = entries
    globalThis.gc()
  }
}

function payloads(bytes) {
  const pool = Array.from({ length: 1024 }, (_, i) => Buffer.alloc(ENTRY_BYTES, i))
  let left = bytes / ENTRY_BYTES
  return new Readable({
    objectMode: true,
    highWaterMark: 1024,
    read() {
      while (left > 0) if (!this.push(pool[left-- & 1023])) return
      this.push(null)
    },
  })
}

// The warning of a slow sync would become part of the output.
const ignore = () => {}
const wal = await openWal(directory, { logger: { debug: ignore, info: ignore, warn: ignore, error: ignore } })
const results = { startMb: peakMb() }

// Tails that keep up with a bulk write, followed by a replay.
let delivered = 0
const onTailed = collectEvery(TAILS * ENTRIES_PER_GC)
const onReplayed = collectEvery(ENTRIES_PER_GC)
const stopping = new AbortController()
const following = Array.from({ length: TAILS }, async () => {
  for await (const chunk of wal.tail({ from: 'end', signal: stopping.signal }).chunks()) {
    delivered += chunk.length
    onTailed(chunk.length)
  }
}).map(tail => tail.catch(() => undefined))

async function writeAndReplay(bytes) {
  await pipeline(payloads(bytes), wal.writable())
  let replayed = 0
  for await (const chunk of wal.replay().chunks()) {
    replayed += chunk.length
    onReplayed(chunk.length)
  }
  return replayed
}

// Both phases do the same work, so that the fixed cost of a replay does not count as growth.
await writeAndReplay(64 * MIB)
results.afterFirstMb = peakMb()
results.replayed = await writeAndReplay(192 * MIB)
results.peakMb = peakMb()
results.delivered = delivered / TAILS
stopping.abort()
await Promise.all(following)

// Idle tails, which then read one chunk and stall.
const before = await aliveBytes()
const open = Array.from({ length: PARKED }, () => wal.tail({ from: 'end' }).chunks())
const first = open.map(chunks => chunks.next())
results.bytesPerParked = ((await aliveBytes()) - before) / PARKED
await pipeline(payloads(64 * MIB), wal.writable())
await Promise.all(first)
results.bytesPerSlow = ((await aliveBytes()) - before) / PARKED
for (const chunks of open) await chunks.return()
await wal.close()
console.log(JSON.stringify(results))
