import type { WalOptions } from '../../../../src/index.js'

/** The parts of the service for which retention must keep entries. */
export const HOLDERS = ['mailer', 'webhooks', 'view', 'snapshots', 'shipper'] as const
export type Holder = (typeof HOLDERS)[number]

/** What follows the first call that fails. */
export const COURSES = ['once', 'same-file-for-a-while', 'every-file-for-a-while', 'once-then-power-loss'] as const

export interface Plan {
  /** The only holder with a backlog at the restart. A second one would hide that this hold was lost. */
  lagging: Holder
  options: WalOptions
  fault?: {
    /** One of `FAULTS`. */
    name: string
    /** Counts the calls that this fault can hit. */
    nth: number
    course: (typeof COURSES)[number]
    /** Counts only the calls on this path after the restart, so that a stored scenario outlasts changes to other I/O. */
    pathAtRestart?: string
  }
}

export const PLANS: readonly Plan[] = [
  { lagging: 'mailer', options: {} },
  { lagging: 'webhooks', options: { format: 'ndjson' } },
  { lagging: 'view', options: { sync: { intervalMs: 50 } } },
  { lagging: 'snapshots', options: { compression: 'gzip' } },
  { lagging: 'shipper', options: { inlineIo: false } },
]
