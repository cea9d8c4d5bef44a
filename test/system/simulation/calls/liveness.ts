// The promises about overload and handovers: useful work goes on, outcomes are known, and the service recovers.
import { allows } from '../exceptions.js'
import type { Run } from '../run.js'
import { type Call, FAULTS, type History } from './history.js'

const MIN_GOODPUT = 0.8
const MAX_UNKNOWN_SHARE = 0.02

export function checkLiveness(history: History, run: Run): void {
  const { calls, plan } = history
  const { timeoutMs } = plan
  const hadFault = (from: number, to: number) => history.had(FAULTS, from - 2 * timeoutMs, to)
  const failed = calls.filter(({ outcome = 'ok' }) => outcome !== 'ok')

  const refusals = failed.filter(({ outcome }) => outcome === 'WAL_OVERLOADED').length
  const counted = history.refusalCounts.reduce((sum, count) => sum + count(), 0)
  if (counted < refusals) run.alarm('health:refusals-not-counted', `${counted} of ${refusals}`)

  const notOk = calls.filter(({ outcome }) => outcome !== 'ok').length
  if (counted > notOk) run.alarm('health:refusals-overcounted', `${counted} of ${notOk}`)

  checkDeadlines(history, run)
  const alarm = (name: string, detail: string) =>
    allows('hiddenQueue', history.hasHiddenQueue) || run.alarm(name, detail)

  // Without a fault, a call succeeds or is refused. That includes clean handovers.
  const unexplained = failed.filter(
    call => call.outcome !== 'WAL_OVERLOADED' && !allows('lostOwner', hadFault(call.calledAt, call.endedAt!)),
  )
  const other = unexplained.find(({ outcome }) => outcome !== 'WAL_OUTCOME_UNKNOWN')
  if (other !== undefined) alarm(`liveness:call-failed:${other.outcome}`, `call ${other.id}`)
  else if (unexplained.length > MAX_UNKNOWN_SHARE * calls.length)
    alarm('liveness:unknown-outcomes', `${unexplained.length} of ${calls.length}, first ${unexplained[0]!.id}`)

  const late = failed.find(call => !isDisturbed(history, call))
  if (late !== undefined) alarm('liveness:no-recovery', `call ${late.id}: ${late.outcome}`)

  for (const step of plan.steps.filter(step => step.do === 'overload')) {
    // Any design answers some calls within the first timeout.
    const [from, to] = [step.at + timeoutMs, step.at + step.forMs]
    if (hadFault(from, to) || history.had(['restart'], from - 2 * timeoutMs, to)) continue
    const goodput = successesPerMs(history, from, to) / history.capacity
    if (goodput < MIN_GOODPUT) alarm('liveness:goodput', `${Math.round(100 * goodput)}%`)
  }
}

/** A call fails neither before its limit nor long after it. */
function checkDeadlines(history: History, run: Run): void {
  const { timeoutMs, maxRunningCalls, work } = history.plan
  // Otherwise the owner's timers are late.
  const isResponsive = work === 'busy-key' || work === 'pool'

  for (const { id, calledAt, endedAt, outcome, isNotRun, hasLostLog } of history.calls) {
    // An owner whose log has failed refuses its waiting calls at once.
    if (hasLostLog && history.hasFailedSync) continue
    if (endedAt === undefined || history.had(['kill', 'freeze', 'stall'], calledAt - 2 * timeoutMs, endedAt)) continue
    const isRefused = outcome === 'WAL_OVERLOADED' && isNotRun
    if (!isRefused && outcome !== 'WAL_OUTCOME_UNKNOWN' && outcome !== 'ok') continue

    const [limitMs, tookMs] = [isRefused ? timeoutMs / 3 : timeoutMs, endedAt - calledAt]
    const detail = `call ${id}: ${outcome} after ${tookMs} ms`
    if (outcome !== 'ok' && tookMs < limitMs - 1) run.alarm('liveness:fails-early', detail)
    if (!isResponsive || history.had(['restart', 'fillDisk', 'failSync'], calledAt - 3 * timeoutMs, endedAt)) continue

    if (tookMs > limitMs + timeoutMs / 10) run.alarm('liveness:answers-late', detail)
    if (isRefused && history.mostRunning !== maxRunningCalls) run.alarm('liveness:refused-with-room', detail)
  }
}

/** A success counts when its work was done. The answers come in a few large groups, so their rate in a period is luck. */
function successesPerMs({ calls }: History, from: number, to: number): number {
  const successes = calls.filter(({ outcome, workedAt }) => outcome === 'ok' && workedAt! > from && workedAt! <= to)
  return successes.length / (to - from)
}

/** The service must be back to normal one timeout after the last excess call. Retries prolong the excess. */
function isDisturbed(history: History, { calledAt, endedAt }: Call): boolean {
  const { timeoutMs, retries } = history.plan
  const from = calledAt - (retries ? 3 : 1) * timeoutMs
  // The calls that a fault has held up arrive together when it ends.
  return history.had(['overload', 'burst'], from, endedAt!) || history.had(FAULTS, from - timeoutMs, endedAt!)
}
