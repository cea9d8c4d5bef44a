import type { WalOptions } from '../../../../src/index.js'
import type { Random } from '../../../helpers/random.js'
import { MINUTE, SECOND } from '../time.js'

export const KEYS = ['a', 'b', 'c', 'd'] as const
const STYLES = ['plain', 'retry', 'retry later', 'query', 'repeated query'] as const
/** Longer than any wait of the oracles. */
export const RARE_SAVES_MS = 60 * MINUTE

export type Key = (typeof KEYS)[number]
export type Style = (typeof STYLES)[number]
export type Exit = 'close' | 'crash' | 'kill'
/** What gets lost between the shipper and its store. */
export type Outage = 'requests' | 'answers' | 'snapshots'
export type RestoreTarget = 'newest' | 'time' | 'index'
export type SaveCause = 'append' | 'rotate' | 'deleteKey'

export interface ViewPlan {
  name: string
  saveIntervalMs?: number | undefined
  /** Makes the state larger. */
  ballastBytes?: number | undefined
  isOnFollower?: boolean | undefined
  changesInPlace?: boolean | undefined
  /** How long `evolve` computes for each entry. */
  evolveMs?: number | undefined
  /** How each new process subscribes. Default: it does not. */
  atStart?: Style | undefined
  /** Subscribes at each commit, before the view can have read it. */
  queriesAtCommit?: boolean | undefined
}

export interface ArchivePlan {
  intervalMs: number
  maxAgeMs?: number | undefined
  refreshMs?: number | undefined
  isEncrypted?: boolean | undefined
  /** The upload of each part of a snapshot takes up to this long. */
  snapshotDelayMs?: number | undefined
}

export interface Appends {
  batches: number
  entries: number
  /** The padding of each entry. */
  bytes: number
}

export type Action =
  | ({ do: 'append' } & Appends)
  | { do: 'flood'; view: string; entries: number; clockStepMs?: number | undefined }
  | { do: 'deleteKey'; key: Key }
  | { do: 'subscribe'; view: string; style: Style }
  | { do: 'unsubscribe' | 'failEvolve' | 'failSave'; view: string; count: number }
  | { do: 'changeRevision' | 'damageSnapshot' | 'loseSnapshots'; view: string }
  | { do: 'migrate' | 'rollBack' | 'retire' | 'addAgain'; view: string; exit: Exit }
  | { do: 'timeSave'; view: string; after: SaveCause }
  | { do: 'truncateBefore'; batches: number; keepHeld?: boolean | undefined }
  | { do: 'backup'; by: 'writer' | 'command' }
  | { do: 'outage'; of: Outage; forMs: number }
  | { do: 'prune'; keepMs: number }
  | { do: 'restore'; to: RestoreTarget }
  | { do: 'truncateAfter'; batches: number }
  | { do: 'fillDisk'; bytes: number; forMs: number }
  | { do: 'restart'; exit: Exit }
  | { do: 'rotate' | 'compact' | 'failLog' | 'heal' | 'loseMachine' }

export interface Plan {
  sync?: WalOptions['sync']
  retention?: WalOptions['retention']
  diskLatencyMs?: number | undefined
  /** Without it, a lost machine is replaced from the latest backup. */
  archive?: ArchivePlan | undefined
  views: ViewPlan[]
  steps: (Action & { pauseMs?: number | undefined })[]
}

export const REQUIRED = [
  ...['views', 'name', 'saveIntervalMs', 'intervalMs', 'maxBytes', 'maxSegments', 'deleteConsumed'],
  ...['steps', 'do', 'view', 'style', 'batches', 'entries', 'bytes', 'key', 'count', 'forMs', 'exit'],
  ...['after', 'by', 'of', 'keepMs', 'to'],
]

export function generate(random: Random): Plan {
  if (random.chance(0.04)) return generateFlood(random)
  const views = [generateView(random, 'first'), generateView(random, 'second')]
  // A follower does not see that the log is full, so its view must save often.
  if (random.chance(0.4)) views.push({ ...generateView(random, 'remote'), isOnFollower: true, saveIntervalMs: 20 })
  else if (random.chance(0.3))
    views[1] = { name: 'large', ballastBytes: random.pick(50_000, 250_000), atStart: 'plain' }
  const archive = random.maybe(0.5, generateArchive(random))
  const retention: Plan['retention'] = random.maybe(
    0.7,
    { maxBytes: 256 * 1024 },
    { maxSegments: 2 },
    { deleteConsumed: true },
  )
  // A batch may take half of maxBytes.
  const maxLargeEntries = retention?.maxBytes ? 5 : 60
  return {
    sync: random.maybe(0.5, 'never', { intervalMs: 30 }),
    retention,
    diskLatencyMs: random.maybe(0.8, 0.05, 0.3, 2),
    archive,
    views,
    steps: Array.from({ length: 60 }, () => ({
      pauseMs: random.maybe(0.7, 0, 0.1, 1, 3, 10, 40, 200),
      ...(archive && random.chance(0.2)
        ? generateArchiveAction(random)
        : generateAction(random, random.pick(...views), maxLargeEntries)),
    })),
  }
}

/** So many entries make every other step slow, so this plan has few of those. */
function generateFlood(random: Random): Plan {
  const view: ViewPlan = {
    ...generateView(random, 'first'),
    saveIntervalMs: undefined,
    evolveMs: random.maybe(0.5, 0.02),
  }
  const otherSteps = () => Array.from({ length: 4 }, () => generateAction(random, view, 60))
  const flood: Action = {
    do: 'flood',
    view: view.name,
    entries: 52_000 + random.below(10_000),
    clockStepMs: random.maybe(0.5, -60 * MINUTE, 60 * MINUTE),
  }
  return { diskLatencyMs: random.maybe(0.8, 0.05), views: [view], steps: [...otherSteps(), flood, ...otherSteps()] }
}

function generateView(random: Random, name: string): ViewPlan {
  return {
    name,
    saveIntervalMs: random.pick(1, 50, RARE_SAVES_MS),
    changesInPlace: random.maybe(0.6, true),
    evolveMs: random.maybe(0.5, 0.02, 0.3),
    atStart: random.maybe(0.7, ...STYLES),
    queriesAtCommit: random.maybe(0.2, true),
  }
}

function generateArchive(random: Random): ArchivePlan {
  return {
    intervalMs: random.pick(30, 200, SECOND),
    maxAgeMs: random.maybe(0.4, 2 * SECOND, 10 * SECOND),
    refreshMs: random.maybe(0.3, 5 * SECOND),
    isEncrypted: random.maybe(0.3, true),
    snapshotDelayMs: random.maybe(0.6, 100, SECOND),
  }
}

function generateArchiveAction(random: Random): Action {
  return random.pick<Action[]>(
    { do: 'outage', of: random.pick('requests', 'answers'), forMs: random.pick(100, 3 * SECOND) },
    { do: 'outage', of: 'snapshots', forMs: random.pick(SECOND, 10 * MINUTE) },
    { do: 'prune', keepMs: random.pick(1, SECOND, 5 * SECOND) },
    { do: 'restore', to: 'newest' },
    { do: 'restore', to: 'time' },
    { do: 'restore', to: 'index' },
    { do: random.pick('loseMachine', 'heal') },
  )
}

function generateAction(random: Random, { name: view, saveIntervalMs }: ViewPlan, maxLargeEntries: number): Action {
  const batches = random.pick(1, 1, 2, 5)
  const exit = random.pick<Exit[]>('close', 'crash', 'crash', 'kill')
  const weighted: [weight: number, action: Action][] = [
    [8, { do: 'append', batches, entries: 1, bytes: random.pick(0, 3000, 20_000) }],
    [8, { do: 'append', batches, entries: 2 + random.below(20), bytes: random.pick(0, 4000) }],
    // The view must yield inside the first of these, and reads the second in several chunks.
    [4, { do: 'append', batches: random.pick(1, 2), entries: 300 + random.below(500), bytes: 0 }],
    [1, { do: 'append', batches: 1, entries: maxLargeEntries, bytes: 20_000 }],
    [4, { do: 'deleteKey', key: random.pick(...KEYS) }],
    [2, { do: 'rotate' }],
    [2, { do: 'compact' }],
    [2, { do: 'truncateAfter', batches: random.below(4) }],
    [14, { do: 'subscribe', view, style: random.pick('query', ...STYLES) }],
    [4, { do: 'unsubscribe', view, count: random.pick(1, 99) }],
    [2, { do: 'failEvolve', view, count: 1 + random.below(random.pick(20, 500)) }],
    [2, { do: 'failSave', view, count: 1 + random.below(25) }],
    [2, { do: 'fillDisk', bytes: random.below(3) * 4096, forMs: random.pick(20, 500) }],
    [1, { do: 'failLog' }],
    [1, { do: 'changeRevision', view }],
    [4, { do: 'migrate', view, exit }],
    [5, { do: 'rollBack', view, exit }],
    [1, { do: 'retire', view, exit }],
    [6, { do: 'addAgain', view, exit }],
    [1, { do: 'damageSnapshot', view }],
    [1, { do: 'loseSnapshots', view }],
    [2, { do: 'truncateBefore', batches: random.below(4), keepHeld: random.maybe(0.3, true) }],
    [
      saveIntervalMs === undefined ? 3 : 0,
      { do: 'timeSave', view, after: random.pick('append', 'rotate', 'deleteKey') },
    ],
    [4, { do: 'backup', by: random.pick('writer', 'command') }],
    [1, { do: 'loseMachine' }],
    [4, { do: 'restart', exit }],
    [3, { do: 'heal' }],
  ]
  return random.pick(...weighted.flatMap(([weight, action]) => Array<Action>(weight).fill(action)))
}
