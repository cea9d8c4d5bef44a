import { parseArgs } from 'node:util'
import { Worker } from 'node:worker_threads'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import { Explorer } from './explorer.js'
import { FaultLoop, type Injection } from './fault-loop.js'
import { parsePath } from './path.js'
import { describeFailure, describeFaultFailure } from './report.js'
import type { Job, Result } from './worker.js'
import { applyTuning, POLICIES, type PolicyName } from './workload.js'
import { WORKLOADS } from './workloads.js'

/*
 * Searches for violations of the durability guarantees. Without arguments, runs a short round of each kind but claims.
 *
 *   --only kind                     crash, fault, corruption or claims
 *   --states n                      crash states to explore, or copies to check (default 10000)
 *   --minutes n                     run for this long instead
 *   --threads n                     worker threads (default 2)
 *   --seed n                        first seed (default 1)
 *   --stride n                      fail every fsync and every nth other operation, corrupt every nth byte
 *   --workload name, --policy name  run only these. Faults default to the workload 'mixed'
 *
 * Each failure prints the --at or --fault command that reproduces it.
 */
const { values } = parseArgs({
  options: {
    only: { type: 'string' },
    states: { type: 'string', default: '10000' },
    minutes: { type: 'string' },
    seed: { type: 'string', default: '1' },
    threads: { type: 'string', default: '2' },
    stride: { type: 'string' },
    workload: { type: 'string' },
    policy: { type: 'string' },
    at: { type: 'string' },
    fault: { type: 'string' },
  },
})
const firstSeed = Number(values.seed)
const started = Date.now()
const deadline = values.minutes === undefined ? undefined : started + Number(values.minutes) * 60_000
const isQuick = deadline === undefined
/** A thorough job takes minutes, so short runs sample fewer crash and fault points per job. */
const isSampled = isQuick || Number(values.minutes) < 5

type Kind = Job['kind']
const LABELS: Record<Kind, string> = {
  crash: 'crash states explored',
  fault: 'fault points tried',
  corruption: 'corruptions tried',
  claims: 'copies checked against claims',
}
const kinds = (Object.keys(LABELS) as Kind[]).filter(kind =>
  values.only === undefined ? kind !== 'claims' : values.only === kind,
)

const isReplay = values.at !== undefined || values.fault !== undefined
// A replay that fails leaves its log open, and a tail would keep the process alive.
process.exit((await (isReplay ? replay() : search())) ? 0 : 1)

async function replay(): Promise<boolean> {
  const workload = WORKLOADS.find(({ name }) => name === values.workload)
  if (workload === undefined) throw new TypeError('--at and --fault need --workload, --policy and --seed')
  const scenario = { workload, policy: values.policy as PolicyName, seed: firstSeed }
  applyTuning(scenario.policy, workload)
  const failures = values.fault === undefined ? await replayCrash(scenario) : await replayFault(scenario, values.fault)
  for (const failure of failures) console.log(failure)
  console.log(`${failures.length} failures`)
  return failures.length === 0
}

async function replayCrash(scenario: ConstructorParameters<typeof Explorer>[0]): Promise<string[]> {
  const explorer = new Explorer(scenario, { crashes: 0, nestedEvery: 1 }, parsePath(values.at ?? ''), console.log)
  return (await explorer.explore()).failures.map(describeFailure)
}

async function replayFault(scenario: ConstructorParameters<typeof FaultLoop>[0], point: string): Promise<string[]> {
  const [injection, fault = '', nth, step] = point.split(':')
  const only = { injection: injection as Injection, fault, nth: Number(nth), step: Number(step) }
  return (await new FaultLoop(scenario, { stride: 1, images: 1 }, only, console.log).run()).failures.map(
    describeFaultFailure,
  )
}

async function search(): Promise<boolean> {
  const counts: Record<Kind, number> = { crash: 0, fault: 0, corruption: 0, claims: 0 }
  const failures: string[] = []
  const wanted = isQuick ? Number(values.states) : Number.POSITIVE_INFINITY
  const isOver = () => failures.length > 0 || (deadline !== undefined && Date.now() > deadline)
  const jobs = values.only === 'claims' ? planClaims(() => counts.claims < wanted) : plan(() => counts.crash < wanted)
  const work = async () => {
    const worker = new Worker(new URL('./worker.js', import.meta.url))
    for (let next = jobs.next(); !next.done && !isOver(); next = jobs.next()) {
      const result = await runInWorker(worker, next.value)
      counts[next.value.kind] += result.count
      failures.push(...result.failures)
      if (!isQuick) console.log(`${seconds()} s: ${kinds.map(kind => `${counts[kind]} ${LABELS[kind]}`).join(', ')}`)
    }
    await worker.terminate()
  }
  await Promise.all(Array.from({ length: Number(values.threads) }, work))
  for (const failure of failures) console.log(failure)
  for (const kind of kinds) console.log(`${LABELS[kind]}: ${counts[kind]}`)
  console.log(`violations: ${failures.length}, first seed ${firstSeed}, ${seconds()} s`)
  return failures.length === 0
}

/** The seed chooses the options of the log, so the policy only selects the internal tuning. */
function* planClaims(needsMore: () => boolean): Generator<Job, void> {
  for (let seed = firstSeed; needsMore(); seed++) yield { kind: 'claims', workload: '', policy: 'always', seed }
}

/** Yields workload and policy pairs with increasing seeds, until the time or the state count is reached. */
function* plan(needsMore: () => boolean): Generator<Job, void> {
  for (let seed = firstSeed; ; seed++) {
    for (const job of interleave([...round(seed)], seed)) {
      if (isQuick && job.kind === 'crash' && !needsMore()) continue
      if (isQuick && seed > firstSeed && job.kind !== 'crash') continue
      yield job
    }
    if (isQuick && (!needsMore() || !kinds.includes('crash'))) return
  }
}

/**
 * Interleaves the jobs, so that a short run still samples many workloads and policies. A run with a time limit may not
 * finish a round, so its seed chooses where the round starts.
 */
function interleave(jobs: readonly Job[], seed: number): Job[] {
  const start = isQuick ? 0 : new Random(seed).below(jobs.length)
  // Stepping by a prime larger than any factor of the length visits each job once.
  return jobs.map((_, i) => jobs[(start + i * 7919) % jobs.length]!)
}

function* round(seed: number): Generator<Job, void> {
  for (const policy of Object.keys(POLICIES) as PolicyName[]) {
    if (values.policy !== undefined && values.policy !== policy) continue
    if (kinds.includes('corruption'))
      yield { kind: 'corruption', workload: '', policy, seed, stride: Number(values.stride ?? (isSampled ? 24 : 4)) }
    const fault = { stride: Number(values.stride ?? (isSampled ? 8 : 1)), images: isSampled ? 1 : 6 }
    if (kinds.includes('fault'))
      yield { kind: 'fault', workload: values.workload ?? 'mixed', policy, seed, effort: fault }
    const effort = isSampled ? { crashes: 1, nestedEvery: 32 } : { crashes: 6, nestedEvery: 8 }
    for (const { name } of WORKLOADS) {
      const isWanted = values.workload === undefined || values.workload === name
      if (kinds.includes('crash') && isWanted) yield { kind: 'crash', workload: name, policy, seed, effort }
    }
  }
}

function runInWorker(worker: Worker, job: Job): Promise<Result> {
  return new Promise((resolve, reject) => {
    worker.once('error', reject)
    worker.once('message', (result: Result) => {
      worker.off('error', reject)
      resolve(result)
    })
    worker.postMessage(job)
  })
}

function seconds(): string {
  return ((Date.now() - started) / 1000).toFixed(1)
}
