import type { Random } from '../../../helpers/random.js'
import type { WayName } from '../../../helpers/readers/ways.js'
import { SECOND } from '../time.js'

export interface Plan {
  /** The follower reads new commits on the main thread. */
  isLocal?: true | undefined
  format?: 'ndjson' | undefined
  segmentMaxBytes?: number | undefined
  readCacheBytes?: number | undefined
  diskLatencyMs?: number | undefined
  tails: TailPlan[]
  steps: Step[]
}

export interface TailPlan {
  way?: WayName | undefined
  /** It starts this many entries before the end. */
  backlog?: number | undefined
  /** It sleeps this long after each delivery. */
  pauseMs?: number | undefined
  keyPrefix?: string | undefined
  chunkMaxEntries?: number | undefined
}

export interface Actions {
  write: { commits: number; batch?: number | undefined; bytes?: number | undefined; everyMs?: number | undefined }
  truncateAfter: { count: number }
  truncateBefore: { keep: number }
  /** Deletes the key, and compacts the log. */
  erase: { key: string }
  /** The fsync of an append fails, and the writer opens the log again. */
  failSync: object
  backup: object
  /** Puts the latest backup in place of the log, while the follower is open. */
  restore: object
  /** Stops a tail. The next 'catchUp' starts it again. */
  leave: { tail: number }
  /** The follower catches up, and must then agree with the history. Tails that have ended start again. */
  catchUp: object
  /** Every tail must reach the end. */
  drain: object
}

/** Each step starts when the previous one has ended, or `pauseMs` later. */
export type Step = {
  [Name in keyof Actions]: { do: Name; pauseMs?: number | undefined } & Actions[Name]
}[keyof Actions]

export const REQUIRED = ['tails', 'steps', 'do', 'commits', 'count', 'keep', 'key', 'tail']
export const KEYS = ['a1', 'a2', 'b1'] as const

export function generate(random: Random): Plan {
  const tails = Array.from({ length: random.pick(2, 3, 8) }, () => ({
    way: random.maybe(0.6, 'chunks', 'chunks', 'ndjson', 'sse', 'observe'),
    backlog: random.maybe(0.4, 1, 5, 50),
    pauseMs: random.maybe(0.4, 10, 100, SECOND),
    keyPrefix: random.maybe(0.2, 'a'),
    chunkMaxEntries: random.maybe(0.3, 1, 4),
  }))
  const actions: { [Name in keyof Actions]?: () => Actions[Name] } = {
    write: () => ({
      commits: random.pick(1, 2, 6),
      batch: random.maybe(0.5, 3, 8),
      bytes: random.maybe(0.3, 1000, 10_000),
      everyMs: random.maybe(0.7, 20, 200),
    }),
    truncateAfter: () => ({ count: random.pick(1, 2, 10) }),
    truncateBefore: () => ({ keep: random.pick(0, 5, 30) }),
    erase: () => ({ key: random.pick(...KEYS) }),
    leave: () => ({ tail: random.below(tails.length) }),
  }
  const names: (keyof Actions)[] = [
    ...(['write', 'write', 'write', 'write', 'catchUp', 'catchUp', 'backup'] as const),
    ...random.some(0.6, 'truncateAfter', 'erase', 'failSync', 'restore'),
    ...random.some(0.4, 'truncateBefore', 'leave', 'drain'),
  ]
  const step = (name: keyof Actions) =>
    ({ do: name, pauseMs: random.maybe(0.5, 1, 30, 300), ...actions[name]?.() }) as Step

  return {
    isLocal: random.maybe(0.5, true),
    format: random.maybe(0.2, 'ndjson'),
    segmentMaxBytes: random.maybe(0.4, 32_768),
    readCacheBytes: random.maybe(0.3, 0, 65_536),
    diskLatencyMs: random.maybe(0.7, 2, 20),
    tails,
    steps: Array.from({ length: 25 }, () => step(random.pick(...names))),
  }
}
