import type { Log } from '../../core/backend.js'
import type { Clock } from '../../util/clock.js'
import type { Positions } from './positions.js'
import type { FollowFilesOptions } from './types.js'

/** A warning means that lines may be missing. */
export type Notify = (level: 'info' | 'warn', fields: object, message: string) => void

/** What the parts of one call share. */
export interface Context {
  readonly log: Log<unknown, unknown>
  readonly options: FollowFilesOptions
  /** The option, or its default. */
  readonly settleMs: number
  readonly positions: Positions
  readonly clock: Clock
  /** Aborts when the call must end, for any reason. */
  readonly signal: AbortSignal
  readonly notify: Notify
}
