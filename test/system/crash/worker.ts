import { parentPort } from 'node:worker_threads'
import { checkClaims } from './claims/process.js'
import { sweepCorruption } from './corruption.js'
import { type Effort, Explorer } from './explorer.js'
import { type FaultEffort, FaultLoop } from './fault-loop.js'
import { describeClaimFailure, describeFailure, describeFaultFailure } from './report.js'
import { applyTuning, type PolicyName } from './workload.js'
import { WORKLOADS } from './workloads.js'

export type Job = { workload: string; policy: PolicyName; seed: number } & (
  | { kind: 'crash'; effort: Effort }
  | { kind: 'fault'; effort: FaultEffort }
  | { kind: 'corruption'; stride: number }
  | { kind: 'claims' }
)

export interface Result {
  /** Number of crash states, fault points, corruptions or copies of the disk. */
  count: number
  failures: string[]
}

const workloadOf = (job: Job) => WORKLOADS.find(({ name }) => name === job.workload)

parentPort?.on('message', (job: Job) => void run(job).then(result => parentPort?.postMessage(result)))

async function run(job: Job): Promise<Result> {
  const restore = applyTuning(job.policy, workloadOf(job))
  try {
    return await runJob(job)
  } finally {
    restore()
  }
}

async function runJob(job: Job): Promise<Result> {
  const { policy, seed } = job
  if (job.kind === 'claims') {
    return checkClaims(seed).then(
      count => ({ count, failures: [] }),
      error => ({ count: 0, failures: [describeClaimFailure(seed, error)] }),
    )
  }
  if (job.kind === 'corruption') {
    const { corruptions, failures } = await sweepCorruption(policy, seed, job.stride)
    return { count: corruptions, failures: failures.map(failure => `${policy}, seed ${seed}: ${failure}`) }
  }
  const workload = workloadOf(job)!
  if (job.kind === 'fault') {
    const { points, failures } = await new FaultLoop({ workload, policy, seed }, job.effort).run()
    return { count: points, failures: failures.map(describeFaultFailure) }
  }
  const { states, failures } = await new Explorer({ workload, policy, seed }, job.effort).explore()
  return { count: states, failures: failures.map(describeFailure) }
}
