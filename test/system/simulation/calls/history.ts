// What has happened in a run, for the oracles.
import { allows } from '../exceptions.js'
import { SECOND } from '../time.js'
import type { Plan, Step } from './generate.js'

export interface Call {
  readonly id: number
  readonly calledAt: number
  /** The number of the process that made it. */
  readonly caller: number
  /** When that process was last greeted by an owner. */
  greetedAt(): number
  startedAt?: number
  /** When its function had done the work that `workMs` stands for. */
  workedAt?: number
  endedAt?: number
  /** `'ok'` or an error code. Missing if the caller was killed first. */
  outcome?: string
  /** Set if the error says that the function was not run. */
  isNotRun?: boolean
  /** Set if the error says that the owner lost the log while the call waited. */
  hasLostLog?: boolean
}

export interface Event {
  /** The id of a call, or 0 for an event of the consumer. */
  id: number
  /** How many events of the key its command has seen. */
  seen: number
}

export const FAULTS = ['kill', 'freeze', 'stall', 'hang', 'fillDisk', 'failSync'] as const

export class History {
  readonly plan: Plan
  readonly calls: Call[] = []
  /** For each period of ownership, a function that returns its `stats().refusedCalls`. */
  readonly refusalCounts: (() => number)[] = []
  /** All processes share one clock, so functions that compute can make a step late. */
  readonly performedAt = new Map<Step, number>()
  /** The last entry that the consumer of `onOwner` has handled. */
  handledIndex = 0
  /** Whether the fsync of a `failSync` step has happened. */
  hasFailedSync = false
  /** The most functions that have run at once in one process. */
  mostRunning = 0

  constructor(plan: Plan) {
    this.plan = plan
  }

  /** Whether one of these steps was in progress at some moment between two times. */
  had(names: readonly Step['do'][], from: number, to: number): boolean {
    const endOf = (step: Step) =>
      Math.max(step.at + step.forMs, this.performedAt.get(step) ?? 0) +
      (allows('spaceBackoff', step.do === 'fillDisk') ? step.forMs + SECOND : 0)
    return this.plan.steps.some(step => names.includes(step.do) && step.at <= to && endOf(step) >= from)
  }

  /** Calls per millisecond that the service can run. */
  get capacity(): number {
    return (this.plan.work === 'pool' ? 2 : 1) / this.plan.workMs
  }

  /** Whether the functions queue where the owner cannot see it, and `maxRunningCalls` does not make up for that. */
  get hasHiddenQueue(): boolean {
    const { work, maxRunningCalls = Infinity } = this.plan
    // The functions that a hang has collected also compute after I/O.
    const isHidden =
      work === 'pool' || work === 'computing-after-io' || (work !== 'busy-key' && this.had(['hang'], 0, Infinity))
    return isHidden && maxRunningCalls > 8
  }
}
