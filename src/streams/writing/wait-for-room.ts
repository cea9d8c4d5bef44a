import { abortable } from '../../util/abort.js'
import { nextTick } from '../../util/timers.js'
import { type Deferred, deferred } from '../../util/waiters.js'

interface Drainable {
  drained(): Promise<void>
}

/** The waiting streams of each log, in order of arrival. */
const queues = new WeakMap<Drainable, Set<Deferred<void>>>()

/**
 * Like the writer's `drained()`, but the streams of a log take turns. If all of them resumed at once, the first could fill the
 * backlog every time. Here a stream keeps its place until it finds room, and has two ticks to use it.
 *
 * An aborted wait keeps nothing, because a pause can outlast any number of requests.
 */
export function waitForRoom(log: Drainable, signal?: AbortSignal): Promise<void> {
  const turn = deferred<void>()
  const queue = queues.get(log) ?? new Set()
  queue.add(turn)
  if (!queues.has(log)) void giveTurns(log, queue)
  return abortable(turn.promise, signal).finally(() => queue.delete(turn))
}

/** Never rejects. */
async function giveTurns(log: Drainable, queue: Set<Deferred<void>>): Promise<void> {
  queues.set(log, queue)
  // Not for...of, because in V8 a suspended iterator keeps the elements that were deleted from its Set.
  for (let turn = takeFirst(queue); turn !== undefined; turn = takeFirst(queue)) {
    await log.drained().then(turn.resolve, turn.reject)
    // A stream resumes in a tick. All queued ticks run before this function continues.
    await new Promise<void>(resolve => nextTick(resolve))
    // pipeline() then resumes a generator in microtasks, which all run before the next tick.
    await new Promise<void>(resolve => nextTick(resolve))
  }
  queues.delete(log)
}

function takeFirst<T>(set: Set<T>): T | undefined {
  const [first] = set
  if (first !== undefined) set.delete(first)
  return first
}
