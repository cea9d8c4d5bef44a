import type { Random } from '../../../helpers/random.js'
import { SECOND } from '../time.js'

export interface Plan {
  format?: 'ndjson' | undefined
  sync?: 'never' | undefined
  highWaterMark?: number | undefined
  /** The log has the smallest `retention.maxBytes`, and the audit holds its entries. */
  isBounded?: true | undefined
  /** The streams have `rotateAfter` instead of `rotateBy`, and the last record of each day is a marker. */
  hasMarkers?: true | undefined
  diskLatencyMs?: number | undefined
  sources: SourcePlan[]
  steps: Step[]
}

export interface SourcePlan {
  /** Lines by default. */
  input?: 'data' | 'entry' | undefined
  /** writable() by default. */
  call?: 'transform' | 'appendTo' | undefined
  /** The producer has a `sequence` function, instead of counting. */
  hasSequence?: true | undefined
  /** Some records fail the schema, and go to `onInvalid`. */
  hasInvalid?: true | undefined
  /** Some records belong to an earlier day. */
  hasLate?: true | undefined
  /** Has `uniqueBy` instead of a producer, and two streams import it at once. Only for a plan's single source. */
  hasIds?: true | undefined
  /** The stream's own mark, which appendTo() does not take. */
  highWaterMark?: number | undefined
  recordsPerDay: number
  /** The size of the chunks that the lines arrive in. */
  chunkBytes?: number | undefined
}

export interface Actions {
  /** The source grows. Unless it is being imported, an import reads it from its start. */
  import: { source: number; records: number }
  abort: { source: number }
  /** Waits until no import runs. */
  drain: object
  /** Ends the process, and starts another. */
  restart: { how: 'close' | 'kill' | 'crash' }
  /** An fsync fails during the next second, and the process restarts. */
  failSync: object
  fillDisk: { freeBytes: number; forMs: number }
}

/** Each step starts when the previous one has ended, or `pauseMs` later. Imports run beside the steps. */
export type Step = {
  [Name in keyof Actions]: { do: Name; pauseMs?: number | undefined } & Actions[Name]
}[keyof Actions]

export const REQUIRED = ['sources', 'steps', 'do', 'recordsPerDay', 'source', 'records', 'how', 'freeBytes', 'forMs']

export function generate(random: Random): Plan {
  const sources = Array.from({ length: random.pick(1, 1, 2, 3) }, () => ({
    input: random.maybe(0.4, 'data', 'entry'),
    call: random.maybe(0.3, 'transform', 'appendTo'),
    hasSequence: random.maybe(0.2, true),
    hasInvalid: random.maybe(0.4, true),
    hasLate: random.maybe(0.3, true),
    highWaterMark: random.maybe(0.3, 1, 4, 200),
    recordsPerDay: random.pick(3, 8, 24),
    chunkBytes: random.maybe(0.5, 50, 1000),
  }))
  const actions: { [Name in keyof Actions]?: () => Actions[Name] } = {
    import: () => ({ source: random.below(sources.length), records: random.pick(0, 1, 10, 30, 80) }),
    abort: () => ({ source: random.below(sources.length) }),
    restart: () => ({ how: random.pick('close', 'kill', 'crash') }),
    fillDisk: () => ({ freeBytes: random.pick(0, 4096, 30_000), forMs: random.pick(100, 5 * SECOND) }),
  }
  const names: (keyof Actions)[] = [
    ...(['import', 'import', 'import', 'import', 'drain'] as const),
    ...random.some(0.7, 'restart', 'abort'),
    ...random.some(0.3, 'failSync', 'fillDisk'),
  ]
  const step = (name: keyof Actions) =>
    ({ do: name, pauseMs: random.maybe(0.7, 1, 10, 50, 300), ...actions[name]?.() }) as Step

  const plan = {
    format: random.maybe(0.2, 'ndjson'),
    sync: random.maybe(0.2, 'never'),
    highWaterMark: random.maybe(0.6, 500, 16_384),
    isBounded: random.maybe(0.4, true),
    hasMarkers: random.maybe(0.4, true),
    diskLatencyMs: random.maybe(0.9, 1, 5),
    sources,
    steps: Array.from({ length: 20 }, () => step(random.pick(...names))),
  } satisfies Plan
  // The times of a second source would make the log refuse records that it has never stored.
  const hasIds = sources.length === 1 && random.chance(0.6)
  return hasIds ? { ...plan, sources: [{ ...sources[0]!, hasIds }] } : plan
}
