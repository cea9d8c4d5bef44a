import type { Failure } from './explorer.js'
import type { FaultFailure } from './fault-loop.js'

const SCRIPT = 'node build/crash/test/system/crash/main.js'

/** Formats a failure with the command that reproduces it. */
export function describeFailure({ workload, policy, seed, path, message, stack }: Failure): string {
  const command = `${SCRIPT} --workload ${workload} --policy ${policy} --seed ${seed} --at '${path}'`
  return `${workload}, ${policy}, seed ${seed}, at ${path}: ${message}\n${stack}\nto reproduce: ${command}\n`
}

export function describeFaultFailure({ workload, policy, seed, point, message, stack }: FaultFailure): string {
  const { injection, fault, nth, step } = point
  const at = [injection, fault, nth, step].join(':')
  const command = `${SCRIPT} --workload ${workload} --policy ${policy} --seed ${seed} --fault '${at}'`
  return `${workload}, ${policy}, seed ${seed}, at ${at}: ${message}\n${stack}\nto reproduce: ${command}\n`
}

export function describeClaimFailure(seed: number, { message, stack }: Error): string {
  return `claims, seed ${seed}: ${message}\n${stack}\nto reproduce: ${SCRIPT} --only claims --seed ${seed} --states 1\n`
}
