/*
 * Runs seeded random programs against each backend and checks them against one model: `npm run soak -- fuzz [options]`.
 *
 *   --minutes n    duration (default 10)
 *   --logs n       stop after this many seeds
 *   --seed n       first seed (default: from the clock)
 *   --backends a,b memory, file, archive, jetstream (needs nats-server) and kill (needs prlimit); default: all
 *   --shrink n     seconds to spend on minimizing a failing program (default 30)
 *   --keep-going   continue after a failure
 *   --mounts       also use ext4, xfs, btrfs and tmpfs mounts (needs root)
 *   --full         run some seeds of the kill backend on a disk that fills up (needs root)
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { NatsServer } from '../../helpers/jetstream/server.js'
import { Violation } from '../../helpers/model/violation.js'
import { archiveBackend, fileBackend, jetStreamBackend, memoryBackend } from './backends.js'
import { runWithKills } from './kill.js'
import { mountAll } from './mounts.js'
import { generatePrograms, type Program, shrink } from './program.js'
import { runPrograms } from './runner.js'

const BACKENDS: Record<string, (directory: string, programs: Program[], seed: number) => Promise<void>> = {
  memory: (_, programs) => runPrograms(memoryBackend(), programs),
  file: (directory, programs) => runPrograms(fileBackend(directory), programs),
  archive: (directory, programs) => runPrograms(archiveBackend(directory), programs),
  async jetstream(directory, programs) {
    // A server per log, so that streams do not accumulate during a long run.
    const server = await NatsServer.start()
    try {
      const connection = await server.connect()
      await runPrograms(jetStreamBackend(directory, connection), programs).finally(() => connection.close())
    } finally {
      await server.remove()
    }
  },
  kill: (directory, programs, seed) =>
    runWithKills(directory, programs, values.full && seed % 3 === 0 ? 350_000 + ((seed * 7919) % 500_000) : undefined),
}

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '10' },
    logs: { type: 'string', default: 'Infinity' },
    seed: { type: 'string', default: String(Date.now() % 1_000_000) },
    backends: { type: 'string', default: Object.keys(BACKENDS).join() },
    shrink: { type: 'string', default: '30' },
    'keep-going': { type: 'boolean' },
    mounts: { type: 'boolean' },
    full: { type: 'boolean' },
  },
})
const backends = values.backends.split(',')
for (const name of backends) if (!(name in BACKENDS)) throw new TypeError(`Unknown backend '${name}'.`)
for (const name of ['minutes', 'logs', 'seed', 'shrink'] as const) {
  if (!(Number(values[name]) >= 0)) throw new TypeError(`--${name} must be a non-negative number.`)
}

const deadline = Date.now() + Number(values.minutes) * 60_000
const root = mkdtempSync(join(tmpdir(), 'walrus-fuzz-'))
const mounts = values.mounts ? mountAll(root) : []
let logs = 0
let violations = 0
try {
  for (; logs < Number(values.logs) && Date.now() < deadline && (violations === 0 || values['keep-going']); logs++) {
    for (const backend of backends) await fuzz(backend, Number(values.seed) + logs)
  }
} finally {
  for (const { unmount } of mounts) unmount()
  rmSync(root, { recursive: true, force: true })
}
console.log(
  `fuzzed logs: ${logs} on each of ${backends.join(', ')}; first seed ${values.seed}; violations: ${violations}`,
)
// A hung call may keep the process alive.
if (violations > 0) process.exit(1)

async function fuzz(backend: string, seed: number): Promise<void> {
  const programs = generatePrograms(seed)
  // The mounts are too small for large entries.
  const mount = programs.some(({ largeEvery }) => largeEvery > 0) ? undefined : mounts[seed % (mounts.length + 1)]
  let failure: unknown
  const fails = async (candidate: Program[]) => {
    const directory = mkdtempSync(join(mount?.path ?? root, 'log-'))
    try {
      await BACKENDS[backend]!(directory, candidate, seed)
      return false
    } catch (error) {
      failure = error
      return true
    } finally {
      rmSync(directory, { recursive: true, force: true, maxRetries: 3 })
    }
  }
  if (!(await fails(programs))) return
  violations++
  await shrink(programs, fails, Number(values.shrink) * 1000)
  console.log(`FAILED ${backend}, seed ${seed}:`, failure instanceof Violation ? failure.message : failure)
  const flags = `${values.mounts ? ' --mounts' : ''}${values.full ? ' --full' : ''}`
  console.log(`To reproduce: npm run soak -- fuzz --backends ${backend} --seed ${seed} --logs 1${flags}\n`)
}
