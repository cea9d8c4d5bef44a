import type { RunOptions } from '../../../../src/index.js'
import type { Random } from '../../../helpers/random.js'
import { MINUTE, SECOND } from '../time.js'

export interface Plan {
  /** The consumer runs on a follower, or on a member of a shared log that is not its owner. */
  remote?: 'follower' | 'shared' | undefined
  sync?: 'never' | undefined
  retention?: 'maxSegments' | 'deleteConsumed' | undefined
  diskLatencyMs?: number | undefined
  sinkLatencyMs?: number | undefined
  steps: Step[]
}

const VALID_KINDS = ['start', 'end', 'index', 'timestamp', 'position'] as const
/** An index past the end, one that was deleted, and the position of an entry that was truncated or is from another log. */
const INVALID_KINDS = ['beyond', 'deleted', 'replaced', 'foreign'] as const

/** A value of `from`, or an argument of `seek()`. `fraction` selects a place between the ends of the log. */
export interface Target {
  kind: (typeof VALID_KINDS)[number] | (typeof INVALID_KINDS)[number]
  fraction: number
}

/** The options of a handle. */
export interface HandlePlan {
  from?: Target | undefined
  filter?: 'prefix' | 'data' | 'metadata' | undefined
  checkpointIntervalMs?: number | undefined
}

/** A run, or a loop over entries or chunks that calls `checkpoint(index)` for each. */
export interface ReaderPlan
  extends Pick<RunOptions<unknown>, 'concurrency' | 'chunkMaxEntries' | 'lingerMs' | 'wholeBatches'> {
  loop?: 'entries' | 'chunks' | undefined
  onError?: 'retry' | 'split' | undefined
}

export interface Actions {
  write: { count: number }
  /** The sink fails for one key, or for all. */
  outage: { key?: string | undefined; forMs: number }
  /** Replaces the reader, and also its handle if `handle` is set. */
  read: { reader: ReaderPlan; handle?: HandlePlan | undefined }
  stop: { by: 'stop' | 'abort' | 'close' }
  /**
   * Deletes the consumer, and creates it with this `from`. Then `checkpoint()` stores that, or else a reader. With
   * `endsBy`, the process ends as soon as `consumer()` alone must have stored it.
   */
  recreate: { target: Target; reader?: ReaderPlan | undefined; endsBy?: Actions['restart']['by'] | undefined }
  /** By default, the reader's handle seeks, and the step waits for that. */
  seek: { target: Target; how?: 'unawaited' | 'in-handler' | 'second-handle' | 'failed-write' | undefined }
  /** Seeks past an append that is not committed yet. */
  seekPastAppend: { isDiskFull?: true | undefined }
  /** A call that must be refused because the consumer has a reader. */
  intrude: { by: 'run' | 'loop' | 'consume' | 'stop'; fraction: number }
  /** Everything that is owed must arrive. */
  catchUp: object
  /** The checkpoint cannot be read for `unreadableMs` afterwards. */
  restart: { by: 'close' | 'kill' | 'crash'; unreadableMs?: number | undefined }
  /** Closes the log. It is then trimmed as far as its consumer allows, or replaced by a backup of it. */
  maintain: { by: 'trim' | 'backup' }
  /** Calls `checkpoint()` during a run. */
  checkpoint: object
  waitForCaughtUp: object
  /** A client of a feed reconnects with the id of an entry. */
  resumeFeed: { target: Target }
  truncateBefore: { fraction: number }
  truncateAfter: { count: number }
}

/** Each step starts when the previous one has ended, or `pauseMs` later. */
export type Step = {
  [Name in keyof Actions]: { do: Name; pauseMs?: number | undefined } & Actions[Name]
}[keyof Actions]

export const REQUIRED = ['steps', 'do', 'count', 'forMs', 'reader', 'by', 'target', 'kind', 'fraction']
export const KEYS = ['a1', 'a2', 'b1', undefined] as const

export function generate(random: Random): Plan {
  const remote = random.maybe(0.35, 'follower', 'shared')
  const names: (keyof Actions)[] = [
    ...(['write', 'write', 'write', 'read', 'read', 'seek', 'seek', 'catchUp'] as const),
    ...random.some(0.6, 'outage', 'outage', 'stop', 'seek', 'intrude', 'restart', 'restart', 'recreate'),
    ...random.some(0.3, 'seekPastAppend', 'truncateBefore', 'truncateAfter', 'maintain'),
    ...random.some(0.4, 'checkpoint', 'waitForCaughtUp', 'resumeFeed'),
    // Some faults need a second truncation before the consumer has recovered from the first.
    ...(random.chance(0.4) ? Array<keyof Actions>(4).fill('truncateAfter') : []),
  ]
  const actions = actionsOf(random)
  const step = (name: keyof Actions) =>
    ({ do: name, pauseMs: random.maybe(0.6, 0, 1, 10, 100, 2 * SECOND), ...actions[name]() }) as Step

  return {
    remote,
    // A follower sees only what is synced, and its consumers hold nothing.
    sync: random.maybe(remote ? 0 : 0.3, 'never'),
    retention: random.maybe(remote ? 0 : 0.5, 'maxSegments', 'deleteConsumed'),
    diskLatencyMs: random.maybe(0.6, 2, 20),
    sinkLatencyMs: random.maybe(0.8, 1, 20, 200),
    steps: Array.from({ length: 30 }, () => step(random.pick(...names))),
  }
}

function actionsOf(random: Random): { [Name in keyof Actions]: () => Actions[Name] } {
  const fraction = () => random.pick(0, 1, random.below(100) / 100, random.below(100) / 100)
  const validTarget = (): Target => ({ kind: random.pick(...VALID_KINDS), fraction: fraction() })
  const anyTarget = (): Target =>
    random.chance(0.8) ? validTarget() : { kind: random.pick(...INVALID_KINDS), fraction: fraction() }

  const handle = (): HandlePlan => ({
    from: random.maybe(0.8, anyTarget()),
    filter: random.maybe(0.3, 'prefix', 'data', 'metadata'),
    checkpointIntervalMs: random.maybe(0.5, 1, MINUTE),
  })
  function reader(): ReaderPlan {
    const chunkMaxEntries = random.maybe(0.5, 1, 4)
    const onError = random.maybe(0.8, 'retry', 'retry', 'split')
    return random.pick<ReaderPlan[]>(
      { chunkMaxEntries, loop: random.pick('entries', 'chunks') },
      { chunkMaxEntries, onError, concurrency: random.pick(1, 2, 8) },
      { chunkMaxEntries, onError, lingerMs: random.maybe(0.3, 300), wholeBatches: random.maybe(0.3, true) },
    )
  }

  return {
    write: () => ({ count: random.pick(1, 3, 8, 20) }),
    outage: () => ({ key: random.pick(...KEYS), forMs: random.pick(SECOND, 20 * SECOND) }),
    read: () => ({ reader: reader(), handle: random.maybe(0.6, handle()) }),
    stop: () => ({ by: random.pick('stop', 'abort', 'close') }),
    recreate: () => ({
      target: validTarget(),
      reader: random.maybe(0.5, reader()),
      endsBy: random.maybe(0.5, 'close', 'kill', 'crash'),
    }),
    seek: () => ({
      target: anyTarget(),
      how: random.maybe(0.6, 'unawaited', 'unawaited', 'in-handler', 'in-handler', 'second-handle', 'failed-write'),
    }),
    seekPastAppend: () => ({ isDiskFull: random.maybe(0.5, true) }),
    intrude: () => ({ by: random.pick('run', 'loop', 'consume', 'stop'), fraction: fraction() }),
    catchUp: () => ({}),
    restart: () => ({ by: random.pick('close', 'kill', 'crash'), unreadableMs: random.maybe(0.3, 5 * SECOND) }),
    maintain: () => ({ by: random.pick('trim', 'backup') }),
    checkpoint: () => ({}),
    waitForCaughtUp: () => ({}),
    resumeFeed: () => ({
      target: { kind: random.pick('position', 'position', 'replaced', 'foreign'), fraction: fraction() },
    }),
    truncateBefore: () => ({ fraction: fraction() }),
    truncateAfter: () => ({ count: random.pick(1, 5, 20) }),
  }
}
