import { nextTick } from '../util/timers.js'

/** For each log, resolves once the last of its waiting streams has had its turn. */
const lastTurns = new WeakMap<object, Promise<void>>()

/**
 * Like `log.drained()`, but the streams of a log take turns. If all of them resumed at once, the first could fill the
 * backlog every time. Here a stream keeps its place until it finds room, and has one tick to use it.
 */
export function waitForRoom(log: { drained(): Promise<void> }): Promise<void> {
  const turn = lastTurns.get(log)?.then(() => log.drained()) ?? log.drained()
  lastTurns.set(log, turn.then(afterNextTick, afterNextTick))
  return turn
}

/** A stream resumes in a tick. All queued ticks run before the callbacks of this promise do. */
function afterNextTick(): Promise<void> {
  return new Promise(resolve => nextTick(resolve))
}
