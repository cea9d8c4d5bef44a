import type { EventEmitter } from 'node:events'
import type { Trigger, WalEvents, WalOptions } from '../core/types.js'
import { ioError } from '../file-system/io-error.js'
import type { Segment } from '../segments/model/segment.js'
import { PublishDeclined } from '../segments/writing/publish.js'
import type { Clock } from '../util/clock.js'
import type { SegmentAgeTracker } from './segment-age.js'
import type { CommitBuilder } from './writing/commit-builder.js'
import type { Committer } from './writing/committer.js'

export interface RotationHost {
  clock: Clock
  events: EventEmitter<WalEvents>
  active: () => Segment
  /** Absent where nothing goes by age. */
  ages: SegmentAgeTracker | undefined
  rotate: () => Promise<unknown>
}

/**
 * Rotation by what the log cannot see in the entries: the age of the active segment and the user's trigger. (Size and number of
 * entries are the admission's business: they decide where an entry goes.) Returns a function that stops both.
 */
export function startRotation(rotation: NonNullable<WalOptions['rotation']>, host: RotationHost): () => void {
  const stops: (() => void)[] = []
  // A log that failed or was closed has told everybody who waits; a rotation that nobody asked for has nothing to add.
  const rotate = () => void host.rotate().catch(() => undefined)
  if (rotation.maxAgeMs !== undefined) stops.push(rotateByAge(rotation.maxAgeMs, host, rotate))
  if (rotation.trigger !== undefined) stops.push(rotateByTrigger(rotation.trigger, rotate))
  return () => {
    for (const stop of stops) stop()
  }
}

/** While it is not certain how long the log was closed, the age may still grow by that. */
const UNCERTAIN_MS = 60_000

/** Counts from the segment's creation; an empty one is not sealed, and is looked at again an age later. */
function rotateByAge(maxAgeMs: number, { clock, active, ages }: RotationHost, rotate: () => void): () => void {
  let cancel: (() => void) | undefined
  let stopped = false
  const look = async () => {
    await ages?.look()
    if (stopped) return
    const age = ages?.sinceBegun(active()) ?? 0
    if (age >= maxAgeMs) rotate()
    const left = age >= maxAgeMs ? maxAgeMs : maxAgeMs - age
    const isCertain = (ages?.stats().uncountedMs ?? 0) === 0
    cancel = clock.setTimer(() => void look(), isCertain ? left : Math.min(left, UNCERTAIN_MS))
  }
  void look()
  return () => {
    stopped = true
    cancel?.()
  }
}

function rotateByTrigger(trigger: Trigger | AsyncIterable<unknown>, rotate: () => void): () => void {
  if ('subscribe' in trigger) {
    const quiet = () => undefined
    const subscription = trigger.subscribe({ next: rotate, error: quiet, complete: quiet })
    return () => subscription.unsubscribe()
  }
  const iterator = trigger[Symbol.asyncIterator]()
  let stopped = false
  const pull = async () => {
    for (let step = await iterator.next(); !step.done && !stopped; step = await iterator.next()) rotate()
  }
  // A trigger that fails triggers no more; the log goes on by its other limits.
  pull().catch(() => undefined)
  return () => {
    stopped = true
    void iterator.return?.()?.catch(() => undefined)
  }
}

/**
 * A rotation that was asked for. Where no new segment can be had, whoever asked is told so; the log goes on in the old one and tries
 * again with the next commit.
 */
export async function rotateWherePossible(
  committer: Pick<Committer, 'rotate' | 'store'>,
  builder: Pick<CommitBuilder, 'rotate'>,
): Promise<Segment | undefined> {
  try {
    return (await committer.rotate())?.sealed
  } catch (error) {
    if (!(error instanceof PublishDeclined)) throw error
    builder.rotate()
    throw ioError('beginning a segment in', committer.store.directory, error.cause)
  }
}
