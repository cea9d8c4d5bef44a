import type { Random } from '../../../helpers/random.js'
import { SECOND } from '../time.js'

export interface Plan {
  /** The log has the smallest `retention.maxBytes`. */
  isBounded?: true | undefined
  diskLatencyMs?: number | undefined
  saveIntervalMs?: number | undefined
  /** Each new process subscribes to the view. Otherwise update() must start it. */
  subscribes?: true | undefined
  steps: Step[]
}

/** What a caller does. `poison` makes `evolve` throw after it has changed the state. */
const REQUESTS = ['store', 'batch', 'nothing', 'refuse', 'poison', 'oversized', 'append', 'query'] as const
export type Request = (typeof REQUESTS)[number]

export interface Actions {
  /** Starts callers, which each make `count` requests, one after another. */
  call: { callers: number; count: number; requests: Request[] }
  subscribe: object
  unsubscribe: object
  /** Waits until every request has its answer. */
  drain: object
  restart: { how: 'close' | 'kill' | 'crash' }
  /** An fsync fails during the next second, and the process restarts. */
  failSync: object
  fillDisk: { freeBytes: number; forMs: number }
}

/** Each step starts when the previous one has ended, or `pauseMs` later. Callers run beside the steps. */
export type Step = {
  [Name in keyof Actions]: { do: Name; pauseMs?: number | undefined } & Actions[Name]
}[keyof Actions]

export const REQUIRED = ['steps', 'do', 'callers', 'count', 'requests', 'how', 'freeBytes', 'forMs']

export function generate(random: Random): Plan {
  const actions: { [Name in keyof Actions]?: () => Actions[Name] } = {
    call: () => ({
      callers: random.pick(1, 5, 50),
      count: random.pick(1, 3, 10),
      requests: ['store', ...random.some(0.5, ...REQUESTS)],
    }),
    restart: () => ({ how: random.pick('close', 'kill', 'crash') }),
    fillDisk: () => ({ freeBytes: random.pick(0, 4096, 30_000), forMs: random.pick(100, 5 * SECOND) }),
  }
  const names: (keyof Actions)[] = [
    ...(['call', 'call', 'call', 'call', 'drain', 'restart'] as const),
    ...random.some(0.5, 'subscribe', 'unsubscribe', 'failSync', 'fillDisk'),
  ]
  const step = (name: keyof Actions) =>
    ({ do: name, pauseMs: random.maybe(0.7, 1, 10, 50, 300), ...actions[name]?.() }) as Step

  return {
    isBounded: random.maybe(0.6, true),
    diskLatencyMs: random.maybe(0.9, 1, 5),
    saveIntervalMs: random.maybe(0.5, 20),
    subscribes: random.maybe(0.6, true),
    steps: Array.from({ length: 25 }, () => step(random.pick(...names))),
  }
}
