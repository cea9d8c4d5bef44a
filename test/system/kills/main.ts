// Repeatedly kills a program with SIGKILL, restarts it and checks what it left.
//
//   npm run soak -- kill9 [log|archive|consumers] --rounds 50 --seed 1
//   log --format ndjson
//   archive --at-requests                            kill before and after each store write in turn
//   archive --store http://host:port/bucket/prefix   use S3, with credentials from DRILL_ACCESS and DRILL_SECRET
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { archive } from './archive/workload.js'
import { consumers } from './consumers/workload.js'
import type { Context, Workload } from './driver.js'
import { log } from './log/workload.js'
import { randomFrom } from './random.js'

const WORKLOADS: Record<string, (context: Context) => Workload> = { log, archive, consumers }

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    rounds: { type: 'string', default: '50' },
    seed: { type: 'string', default: String(Date.now() % 1_000_000) },
    format: { type: 'string', default: 'binary' },
    store: { type: 'string' },
    'at-requests': { type: 'boolean', default: false },
  },
})
const [name = 'log'] = positionals
const [rounds, seed] = [Number(values.rounds), Number(values.seed)]
const { format, store, 'at-requests': atRequests } = values
if (!Object.hasOwn(WORKLOADS, name)) throw new TypeError(`the workloads are ${Object.keys(WORKLOADS).join(', ')}`)
if (!Number.isSafeInteger(rounds) || rounds < 1) throw new TypeError('--rounds must be a positive integer')
if (!Number.isSafeInteger(seed)) throw new TypeError('--seed must be an integer')
if (format !== 'binary' && format !== 'ndjson') throw new TypeError('--format must be binary or ndjson')

const root = mkdtempSync(join(tmpdir(), 'walrus-kills-'))
const workload = WORKLOADS[name]!({ root, seed, random: randomFrom(seed, 0), format, store, atRequests })
try {
  for (let round = 1; round <= rounds; round++) {
    await workload.round(round)
    if (round % 50 === 0 && round < rounds) console.log(`round ${round} of ${rounds}`)
  }
  console.log(`${name} (seed ${seed}): ${rounds} kills; ${await workload.finish(rounds)}`)
} catch (error) {
  console.error(`Seed ${seed} failed. Its files are in ${root}.`)
  throw error
}
rmSync(root, { recursive: true })
