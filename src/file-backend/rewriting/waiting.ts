import type { Hold } from '../../common/backend/holds.js'
import { HOLD_PATIENCE_MS, type Holds } from '../../engine/holds.js'
import { abortable } from '../../util/abort.js'
import { minimum } from '../../util/arrays.js'
import { type Clock, pauseOrAbort, settlesWithin, systemClock } from '../../util/clock.js'

/** The longest wait. By default, a follower's view saves every 10 s. */
const PATIENCE_MS = 12_000
/** A follower's consumer gets that time for its handler, and a second each to store its checkpoint and to move its mark. */
const FOLLOWER_PATIENCE_MS = HOLD_PATIENCE_MS + 2000
const SAVE_POLL_MS = 100
const CONSUMER_POLL_MS = 10

export interface Wait {
  holds: Holds
  clock: Clock
  signal: AbortSignal
  /** The entry that the readers have to pass. */
  index: number
  /** When compact() was called, on the system's monotonic clock. Calls run in turn, and their waits must not add up. */
  calledAt: number
}

/** Gives the readers that delay an erasure the time to pass it. Returns undefined if none of them can be expected to. */
export function waitForReaders(holding: readonly Hold[], wait: Wait): Promise<unknown> | undefined {
  const saved = holding.filter(hold => hold.stateName !== undefined)
  const views = holding.filter(hold => hold.isRunning && hold.kind === 'view')
  const consumers = holding.filter(hold => hold.isRunning && hold.kind !== 'view')
  if (saved.length + views.length + consumers.length === 0) return undefined
  const remoteConsumers = followersConsumers(saved, wait.holds)
  const states = saved.filter(hold => !remoteConsumers.includes(hold))
  const waits = [
    waitForSaves(states, wait, PATIENCE_MS),
    waitForSaves(remoteConsumers, wait, FOLLOWER_PATIENCE_MS),
    saveViews(views, wait),
    waitForConsumers(consumers, wait),
  ]
  return abortable(Promise.all(waits), wait.signal)
}

/**
 * Those whose handler may be waiting for the caller. A view has the same kind of hold while another process saves in its
 * directory, but it advances only at the interval of a save.
 */
function followersConsumers(saved: readonly Hold[], holds: Holds): Hold[] {
  const views = holds.list('compact').filter(({ kind }) => kind === 'follower-view')
  const viewNames = new Set(views.map(({ stateName }) => stateName))
  return saved.filter(({ kind, stateName }) => kind === 'follower-reader' && !viewNames.has(stateName))
}

/**
 * Nothing can make a saved state save. Without the wait, a job that deletes and compacts might never end on a busy log.
 * Gives up once the slowest one has not advanced for `idleMs`.
 */
async function waitForSaves(awaited: readonly Hold[], wait: Wait, idleMs: number): Promise<void> {
  const { holds, clock, signal, index } = wait
  const isAwaited = isAmong(awaited)
  const startedAt = clock.monotonic()
  let slowest = { from: 0, since: startedAt }
  while (true) {
    const from = minimum(holds.list('compact').flatMap(hold => (isAwaited(hold) ? hold.neededFrom : [])))
    const now = clock.monotonic()
    if (from > slowest.from) slowest = { from, since: now }
    if (from > index || now - slowest.since >= idleMs || now - startedAt >= PATIENCE_MS) return
    signal.throwIfAborted()
    await pauseOrAbort(clock, SAVE_POLL_MS, signal)
    await holds.refresh()
  }
}

async function saveViews(awaited: readonly Hold[], { holds, clock, index }: Wait): Promise<void> {
  const views = holds.readers('compact').filter(isAmong(awaited))
  if (views.length > 0) await settlesWithin(clock, Promise.all(views.map(view => view.save?.(index))), PATIENCE_MS)
}

/**
 * Waits only while the slowest one advances, because its handler may be the caller, or may be waiting for the caller.
 * Handlers take real time, whichever clock the log has.
 */
async function waitForConsumers(awaited: readonly Hold[], { holds, signal, index, calledAt }: Wait): Promise<void> {
  const isAwaited = isAmong(awaited)
  let slowest = { from: 0, since: calledAt }
  while (!signal.aborted) {
    const running = holds.list('compact').filter(hold => hold.isRunning && isAwaited(hold))
    const from = minimum(running.map(hold => hold.pendingFrom))
    const now = systemClock.monotonic()
    if (from > slowest.from) slowest = { from, since: now }
    if (from > index || now - slowest.since >= HOLD_PATIENCE_MS || now - calledAt >= PATIENCE_MS) return
    await pauseOrAbort(systemClock, CONSUMER_POLL_MS, signal)
  }
}

function isAmong(holds: readonly Hold[]): (hold: Pick<Hold, 'name'>) => boolean {
  const names = new Set(holds.map(({ name }) => name))
  return ({ name }) => names.has(name)
}
