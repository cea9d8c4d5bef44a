import { existsSync, readFileSync } from 'node:fs'
import { parseArgs } from 'node:util'
import { sweepStructure } from './sweep.js'

/*
 * Structure-aware corruption fuzzer. Mutates fields (with valid checksums) and entire files, then opens, follows,
 * inspects, verifies and repairs each directory.
 *
 *   --count n   number of directories (default 2000)
 *   --seed n    first seed (default 1)
 *   --at n      check only this directory of the seed
 */
const { values } = parseArgs({
  options: {
    count: { type: 'string', default: '2000' },
    seed: { type: 'string', default: '1' },
    at: { type: 'string' },
  },
})
/** Directories per seed. They share one set of snapshots. */
const PER_SEED = 100
/** Includes Node.js itself. */
const MAX_RSS_KIB = 256 << 10

const wanted = Number(values.count)
const started = Date.now()
const failures: string[] = []
let directories = 0
for (let seed = Number(values.seed); directories < wanted && failures.length === 0; seed++) {
  const only = values.at === undefined ? undefined : Number(values.at)
  const outcome = await sweepStructure(seed, Math.max(PER_SEED, (only ?? 0) + 1), only)
  directories += outcome.directories
  failures.push(...outcome.failures)
  if (only !== undefined) break
}
const peakKib = ownPeakKib()
if (peakKib > MAX_RSS_KIB) failures.push(`peak RSS of ${peakKib} KiB exceeds the limit`)
for (const failure of failures) console.log(failure)
console.log(`corrupt directories tried: ${directories}`)
console.log(`violations: ${failures.length}, ${peakKib >> 10} MiB, ${((Date.now() - started) / 1000).toFixed(1)} s`)
process.exitCode = failures.length === 0 ? 0 : 1

/** On Linux, getrusage() inherits the peak RSS of the parent process, so prefer /proc. */
function ownPeakKib(): number {
  const status = existsSync('/proc/self/status') ? readFileSync('/proc/self/status', 'utf8') : ''
  return Number(/VmHWM:\s+(\d+)/.exec(status)?.[1] ?? process.resourceUsage().maxRSS)
}
