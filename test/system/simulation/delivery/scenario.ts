import type { RunDecision, RunOptions, WalOptions } from '../../../../src/index.js'
import type { Disguise } from '../world/network.js'
import type { SinkFault } from '../world/sink.js'

/** A service that appends to a log, and whose consumers deliver the entries to sinks. */
export interface Plan {
  /** Faults and writes end at this time. */
  healsAt: number
  diskLatencyMs?: number | undefined
  wal: Pick<WalOptions, 'retention' | 'sync' | 'segmentMaxBytes' | 'compression' | 'readCacheBytes' | 'reserveBytes'>
  consumers: ConsumerPlan[]
  steps: Step[]
}

export interface ConsumerPlan {
  name: string
  /**
   * The option `onError`, which `'default'` leaves out. `'by-status'` is a function. `'http'` is `forwardToHttp()` with a
   * fixed URL, and `'webhooks'` with a `url` function.
   */
  policy: RunDecision | 'default' | 'by-status' | 'http' | 'webhooks'
  sinkLatencyMs: number
  /** Passed to `run()` as they are. */
  options: Pick<
    RunOptions<unknown>,
    | 'concurrency'
    | 'lingerMs'
    | 'wholeBatches'
    | 'chunkMaxEntries'
    | 'chunkMaxBytes'
    | 'handlerTimeoutMs'
    | 'maxAgeMs'
    | 'maxRejectionsInRow'
  >
  retry?: RunOptions<unknown>['retry']
  /** For `forwardToHttp()`. */
  agent?: 'fixed' | 'function' | undefined
  /** With `'webhooks'`, the `headers` are a function instead of the `url`. */
  variesHeaders?: boolean | undefined
  /** With `'webhooks'` and `concurrency`, requests have the default body. */
  sendsNdjson?: boolean | undefined
  /**
   * How the sink's failures arrive: `'in-body'` of a 200, which `check` reads. With `'broken'` and `'early-200'`, an outage
   * breaks the connection, in the second case after a 200 to a request that the sink has not read.
   */
  failures?: Disguise | undefined
  checkpointIntervalMs?: number | undefined
  filter?: 'prefix' | 'data' | 'metadata' | undefined
  stallTimeoutMs?: number | undefined
  hasOnLost?: boolean | undefined
  /**
   * `'small-log'` takes smaller batches than a chunk, and `'lazy-log'` syncs only on demand. `'foreign-log'` has another
   * encoding.
   */
  deadLetter?: 'function' | 'log' | 'small-log' | 'lazy-log' | 'foreign-log' | undefined
  /** The handler appends a follow-up for some of its entries to the same log. */
  appends?: boolean | undefined
  isOnFollower?: boolean | undefined
  /** Only for stored scenarios with a steady source: the times at which the consumer must have no backlog. */
  keepsUpAt?: number[] | undefined
}

export interface Write {
  via: 'append' | 'batch' | 'producer' | 'command' | 'stream' | 'import'
  count: number
  /** 0 writes in bursts. */
  everyMs: number
  bytes: number
  /** How many different keys it uses. */
  keys: number
  seed: number
  /** Replaces the random keys. */
  key?: string | undefined
  /** The probability that an entry deletes its key, or the earlier entries of its key. */
  deletes?: number | undefined
  /** One entry in five gets a timestamp that is this old. */
  backdatesMs?: number | undefined
  /** How long a command waits between two loads. */
  thinkMs?: number | undefined
}

/** What the application, its operator or the world does. A `fraction` selects a place between two ends. */
export interface Actions {
  write: Write
  /** Starts this many tails and replays, one after another. */
  read: { count: number; seed: number }
  sinkFault: { consumer: string; fault: SinkFault; forMs: number }
  /** Hits `onLost` and the dead-letter function. */
  reportFault: { consumer: string; fault: SinkFault; forMs: number }
  /** Only stored scenarios step the wall clock while the process is down: a step that is never corrected looks like downtime. */
  restart: { drains?: boolean | undefined; clockStepMs?: number | undefined }
  powerLoss: { seed: number }
  kill: { seed: number }
  pauseConsumer: { consumer: string; forMs: number }
  seek: { consumer: string; fraction: number }
  waitForProcessed: { consumer: string }
  rotate: object
  compact: { ignoresHolds?: boolean | undefined }
  /** With `sparesFirst`, it passes `keepHeld: false` only after a refusal. */
  truncateBefore: { fraction: number; sparesFirst?: boolean | undefined }
  truncateAfter: { count: number }
  /** The next index is 1, or this far past the end. */
  reset: { gap?: number | undefined }
  trimDeleted: object
  /** The disk of the target does not answer for `stallsMs`. */
  backup: { stallsMs?: number | undefined }
  restore: object
  copy: object
  clockStep: { byMs: number }
  diskFull: { freeBytes: number; forMs: number }
  /** Only for stored scenarios, and for a few seconds: the liveness oracles do not know of it. */
  stallDeadLetterSyncs: { forMs: number }
  /** The next fsync of the log, or of `file`, fails. A moment later, the process is restarted, or ends as `endsBy` says. */
  failSync: { file?: 'checkpoint' | 'dead-letters' | undefined; endsBy?: 'kill' | 'crash' | undefined; seed: number }
  badSector: { fraction: number; forMs: number }
  flipBit: { fraction: number; forMs: number }
  /** A release whose decoder fails for every nth entry. */
  badDecoder: { every: number; forMs: number }
}

export type Step = { [Name in keyof Actions]: { at: number; do: Name } & Actions[Name] }[keyof Actions]

/** The properties that shrinking must keep. */
export const REQUIRED = [
  ...['healsAt', 'wal', 'consumers', 'steps', 'name', 'policy', 'sinkLatencyMs', 'options', 'at', 'do', 'consumer'],
  ...['via', 'count', 'everyMs', 'bytes', 'keys', 'forMs', 'fraction', 'byMs', 'freeBytes', 'every', 'fault', 'kind'],
  ...['msPerEntry', 'probability', 'olderThanMs', 'maxEntries', 'status', 'intervalMs'],
]

export function isHeld({ wal }: Pick<Plan, 'wal'>, { isOnFollower }: ConsumerPlan): boolean {
  return !isOnFollower && wal.retention?.holdForConsumers !== false
}

export function isValid({ wal, consumers, steps }: Plan): boolean {
  const holds = wal.retention?.holdForConsumers
  const exists = (name: string) => consumers.some(consumer => consumer.name === name)
  // A handler that appends to a log which only its own progress can free waits for ever.
  const canPause = wal.retention?.maxBytes !== undefined && wal.retention.whenFull !== 'drop-oldest'
  const lacksDeadLetter = ({ policy, retry, deadLetter }: ConsumerPlan) =>
    !deadLetter && [policy, retry?.whenExhausted].includes('dead-letter')
  return (
    !consumers.some(lacksDeadLetter) &&
    consumers.every(({ sendsNdjson, options }) => !sendsNdjson || options.concurrency !== undefined) &&
    (!Array.isArray(holds) || holds.every(exists)) &&
    steps.every(step => !('consumer' in step) || exists(step.consumer)) &&
    !(canPause && consumers.some(consumer => consumer.appends))
  )
}
