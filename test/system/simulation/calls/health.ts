import { health } from '../../../../src/index.js'
import { allows } from '../exceptions.js'
import type { Run } from '../run.js'
import { after, clock, SECOND } from '../time.js'
import { FAULTS, type History } from './history.js'
import type { Member } from './member.js'

/** Overload and clean handovers must not fail health(). An owner in which no call can start must fail it. */
export function checkHealth(history: History, member: Member, run: Run): void {
  const { timeoutMs, maxRunningCalls = Infinity } = history.plan
  const { ok, reasons } = health(member.wal!)
  // Other processes learn of a change within a second.
  const hadFault = history.had(FAULTS, clock.now - 2 * timeoutMs - SECOND, clock.now)
  if (!ok && !hadFault && !allows('hiddenQueue', history.hasHiddenQueue))
    run.alarm('health:fails-without-cause', reasons.join(' '))

  const isStuck = () =>
    [...member.running.values()].filter(startedAt => clock.now - startedAt > 1.1 * timeoutMs).length >= maxRunningCalls
  // The owner cannot notice anything while its event loop is blocked.
  const hasTimers = !history.had(['stall'], clock.now - timeoutMs, clock.now) && !history.hasHiddenQueue
  if (!ok || !hasTimers || !isStuck()) return
  // Functions that compute block it too, so the timers that are already due get their turn first.
  after(1, () => isStuck() && health(member.wal!).ok && run.alarm('health:passes-while-stuck'))
}
