// Runs one contender of one workload on commands from measure.mjs.
import { existsSync, mkdirSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { workloads } from '../workloads/index.mjs'
import { importBuild } from './stores.mjs'

const ROUND_MS = 250
const WARM_UP_MS = 750

const { name, contender, root, unit, scale, directory, fixtures } = JSON.parse(process.argv[2])
const workload = workloads.find(candidate => candidate.name === name)
const cleanups = []
let step

mkdirSync(directory)
mkdirSync(fixtures, { recursive: true })
const context = {
  /** The checkout under test and its main module. */
  root,
  walrus: await importBuild(root),
  /** An empty directory. */
  directory,
  scaled: size => Math.ceil(size * scale),
  /** Registers a check or cleanup. They run in reverse order after the last round. */
  after: cleanup => cleanups.unshift(cleanup),
  /** Returns a directory that `create` fills once per run and contender. Later workloads reuse it. */
  async fixture(id, create) {
    const path = join(fixtures, id)
    if (!existsSync(path)) {
      const staging = join(directory, id)
      mkdirSync(staging)
      await create(staging)
      renameSync(staging, path)
    }
    return path
  },
}

function startTimer() {
  const cpuMs = () => {
    const { user, system } = process.cpuUsage()
    return (user + system) / 1000 + (step.childCpuMs ?? 0)
  }
  const now = unit === 'µs CPU' ? cpuMs : () => performance.now()
  const start = now()
  return () => now() - start
}

const commands = {
  check: () => workload.skip?.(context),
  async setUp() {
    step = await workload.contenders[contender](context)
  },
  warmUp: () => commands.round(workload.warmUpMs ?? WARM_UP_MS),
  async round(durationMs = ROUND_MS) {
    if (!unit.endsWith('/s') && !unit.startsWith('µs')) return step()
    const elapsedMs = startTimer()
    const maxOperations = ((step.maxOperations ?? Infinity) * durationMs) / ROUND_MS
    let operations = 0
    // A round lasts `durationMs` on the measured clock, so a busy machine does not shorten a CPU round.
    while (operations === 0 || (operations < maxOperations && elapsedMs() < durationMs)) {
      const nextCheck = performance.now() + 10
      do operations += await step()
      while (operations < maxOperations && performance.now() < nextCheck)
    }
    return unit.endsWith('/s') ? (1000 * operations) / elapsedMs() : (1000 * elapsedMs()) / operations
  },
  async tearDown() {
    for (const cleanup of cleanups) await cleanup()
  },
}

process.on('message', async command => process.send({ value: await commands[command]() }))
process.on('disconnect', () => process.exit())
