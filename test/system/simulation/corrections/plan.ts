import { CACHE_DAMAGES, type CacheDamage } from '../../../helpers/disks/cache-damage.js'
import type { Random } from '../../../helpers/random.js'
import { SECOND } from '../time.js'

export interface Plan {
  format?: 'ndjson' | undefined
  sync?: 'never' | undefined
  compression?: 'gzip' | undefined
  highWaterMark?: number | undefined
  /** Small segments give the log several tiers of merged filters. */
  segmentEntries?: number | undefined
  /** Each new id is above all earlier ones, so its lookup needs no filter. */
  hasRisingIds?: true | undefined
  saveIntervalMs?: number | undefined
  diskLatencyMs?: number | undefined
  files: FilePlan[]
  steps: Step[]
}

/** An export. It repeats and revises rows of the files before it in the list, which may be imported later. */
export interface FilePlan {
  rows: number
  /** Lines by default. */
  input?: 'data' | 'entry' | undefined
  /** writable() by default. */
  call?: 'transform' | 'appendTo' | undefined
  /** The time between two rows. By default, the stream gets them as fast as it takes them. */
  rowIntervalMs?: number | undefined
}

export interface Actions {
  /** Reads the file from its start, even if another stream is reading it. */
  import: { file: number }
  /** Aborts all running imports. */
  abort: object
  /** Waits until no import runs, and checks the log. */
  drain: object
  /** Ends the process, and starts another. `damage` hits the merged filters in between. */
  restart: { how: 'close' | 'kill' | 'crash'; damage?: CacheDamage | undefined }
  /** An fsync fails during the next second, and the process restarts. */
  failSync: object
  fillDisk: { freeBytes: number; forMs: number }
}

/** Each step starts when the previous one has ended, or `pauseMs` later. Imports run beside the steps. */
export type Step = {
  [Name in keyof Actions]: { do: Name; pauseMs?: number | undefined } & Actions[Name]
}[keyof Actions]

export const REQUIRED = ['files', 'steps', 'do', 'rows', 'file', 'how', 'freeBytes', 'forMs']

export function generate(random: Random): Plan {
  const files = Array.from({ length: random.pick(2, 4, 6) }, () => ({
    rows: random.pick(5, 20, 50),
    input: random.maybe(0.5, 'data', 'entry'),
    call: random.maybe(0.3, 'transform', 'appendTo'),
    rowIntervalMs: random.maybe(0.5, 1, 20),
  }))
  const actions: { [Name in keyof Actions]?: () => Actions[Name] } = {
    import: () => ({ file: random.below(files.length) }),
    restart: () => ({ how: random.pick('close', 'kill', 'crash'), damage: random.maybe(0.4, ...CACHE_DAMAGES) }),
    fillDisk: () => ({ freeBytes: random.pick(0, 4096, 30_000), forMs: random.pick(100, 5 * SECOND) }),
  }
  const names: (keyof Actions)[] = [
    ...(['import', 'import', 'import', 'drain', 'restart'] as const),
    ...random.some(0.5, 'restart', 'abort'),
    ...random.some(0.3, 'failSync', 'fillDisk'),
  ]
  const step = (name: keyof Actions) =>
    ({ do: name, pauseMs: random.maybe(0.7, 1, 10, 50, 300), ...actions[name]?.() }) as Step

  return {
    format: random.maybe(0.2, 'ndjson'),
    sync: random.maybe(0.2, 'never'),
    compression: random.maybe(0.2, 'gzip'),
    highWaterMark: random.maybe(0.6, 500, 16_384),
    segmentEntries: random.maybe(0.85, 3, 8),
    hasRisingIds: random.maybe(0.3, true),
    saveIntervalMs: random.maybe(0.7, 10, 200),
    diskLatencyMs: random.maybe(0.9, 1, 5),
    files,
    steps: Array.from({ length: 20 }, () => step(random.pick(...names))),
  }
}
