import type { Random } from '../../../helpers/random.js'
import { SECOND } from '../time.js'

/**
 * What limits the function of the service. Each call needs `workMs` of it.
 * - `busy-key`: a command on one key waits for something.
 * - `computing`: a command blocks the event loop. `update` does that in update().
 * - `pool` and `computing-after-io`: queues that the owner cannot see.
 */
export type Work = 'busy-key' | 'computing' | 'update' | 'pool' | 'computing-after-io'

/**
 * - `overload`: calls arrive at `factor` times the capacity. `burst`: `count` of them arrive at once.
 * - `restart`, `kill` and `freeze` hit the owner, or with `other` another process. One that ends is replaced.
 * - `stall`: the whole machine stops. `hang`: functions that start now return only when the step ends.
 * - `failSync`: the next fsync of a segment fails. The owner is replaced when the step ends.
 */
export interface Step {
  at: number
  do: 'overload' | 'burst' | 'restart' | 'kill' | 'freeze' | 'stall' | 'hang' | 'fillDisk' | 'failSync'
  forMs: number
  factor?: number | undefined
  count?: number | undefined
  other?: true | undefined
}

export interface Plan {
  processes: number
  timeoutMs: number
  maxRunningCalls?: number | undefined
  diskLatencyMs?: number | undefined
  work: Work
  workMs: number
  /** Callers repeat a failed call twice, without a pause. */
  retries?: true | undefined
  /** `onOwner` runs a consumer with the default policy, whose handler runs commands on the service's key. */
  consumer?: true | undefined
  /** At the end, other processes exchange all kinds of values and errors. Those that are too large take long. */
  messages?: 'small' | 'large' | undefined
  steps: Step[]
}

export function generate(random: Random): Plan {
  const timeoutMs = random.pick(1, 2, 2, 3) * SECOND
  const work = random.pick('busy-key', 'busy-key', 'computing', 'computing', 'update', 'pool', 'computing-after-io')
  const anyTime = () => Math.round((0.5 + 3 * random.next()) * timeoutMs)

  const load: Step = random.chance(0.7)
    ? { at: anyTime(), do: 'overload', forMs: 3 * timeoutMs, factor: random.pick(2, 2, 5, 10) }
    : { at: anyTime(), do: 'burst', forMs: 0, count: random.pick(10, 100, 300) }
  const steps = [load]

  const faults = ['restart', 'restart', 'restart', 'kill', 'freeze', 'stall', 'hang', 'fillDisk', 'failSync'] as const
  for (const fault of random.some(random.pick(0, 0.15, 0.4), ...faults)) {
    // Most faults meet the load, or another fault.
    const near = random.pick(...steps)
    const at = random.chance(0.7) ? near.at + random.pick(1, 50, timeoutMs / 2, near.forMs / 2) : anyTime()
    const forMs = fault === 'restart' || fault === 'kill' ? 0 : random.pick(0.2, 0.5, 1.5, 3) * timeoutMs
    steps.push({ at, do: fault, forMs, other: random.maybe(0.2, true) })
  }

  return {
    processes: random.pick(1, 2, 3),
    timeoutMs,
    maxRunningCalls: random.maybe(work === 'pool' || work === 'computing-after-io' ? 0.8 : 0.4, 4, 8, 8, 64),
    diskLatencyMs: random.maybe(0.5, 1),
    work,
    workMs: timeoutMs / random.pick(25, 40),
    retries: random.maybe(0.2, true),
    consumer: random.maybe(0.4, true),
    messages: random.maybe(0.2, 'small'),
    steps: steps.sort((a, b) => a.at - b.at),
  }
}
