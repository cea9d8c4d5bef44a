import { reasonOf, type WalError } from '../../../common/errors.js'
import type { WalInternals } from '../../../common/internals.js'
import { viewLabel } from '../../../segments/snapshots/snapshot-folder.js'
import type { Clock } from '../../../util/clock.js'
import type { Archive } from '../archive/archive.js'
import type { ShipEvents, ShipStats } from '../types.js'
import type { Phase } from './phases.js'

/** A request that has failed this many times in a row is reported by health(). */
export const UNHEALTHY_ATTEMPTS = 4

/** Where a shipper stands at the time of a report. */
export interface ShipperState extends Pick<ShipStats, 'status' | 'shippedIndex'> {
  /** The last index that the shipper lets the log's retention delete. */
  releasedIndex: number
  phase: Phase
  /** The request or local read that is being retried. */
  retry: ShipEvents['retry'][0] | undefined
  refreshError: WalError | undefined
  failure: WalError | undefined
}

/** Counts a shipper's uploads and measures its lag, for `stats()` and `health()`. */
export class Statistics {
  readonly #log: WalInternals['log']
  readonly #archive: Archive
  readonly #clock: Clock
  readonly #maxLagMs: number
  readonly #totals = { objects: 0, bytes: 0, segmentBytes: 0 }
  #upToDateAt: number
  #heldBytes = 0

  constructor(log: WalInternals['log'], archive: Archive, clock: Clock, maxLagMs: number) {
    this.#log = log
    this.#archive = archive
    this.#clock = clock
    this.#maxLagMs = maxLagMs
    this.#upToDateAt = clock.monotonic()
  }

  /** A part of a snapshot has no `segmentBytes`. */
  countObject(bytes: number, segmentBytes = 0): void {
    this.#totals.objects++
    this.#totals.bytes += bytes
    this.#totals.segmentBytes += segmentBytes
  }

  /** The archive has everything that was durable at the monotonic time `at`. */
  noteUpToDate(at: number): void {
    this.#upToDateAt = at
  }

  /** Retention would delete so many bytes if they were shipped. */
  noteHeld(bytes: number): void {
    this.#heldBytes = bytes
  }

  stats({ status, shippedIndex, releasedIndex, phase, retry, refreshError }: ShipperState): ShipStats {
    const log = this.#log
    const { oldestCopyAt } = phase.maintenance
    const lastError = status === 'waiting' ? retry!.error : refreshError
    const lagEntries = Math.max(0, log.durableIndex - Math.max(shippedIndex, log.firstIndex - 1))
    return {
      status,
      shippedIndex,
      lagEntries,
      lagMs: lagEntries === 0 ? 0 : this.#clock.monotonic() - this.#upToDateAt,
      heldBytes: releasedIndex >= log.durableIndex ? 0 : this.#heldBytes,
      ...(oldestCopyAt !== undefined && { oldestCopyAgeMs: Math.max(0, this.#clock.now() - oldestCopyAt) }),
      ...this.#totals,
      requests: { ...this.#archive.client.requests },
      ...(lastError !== undefined && { lastError }),
    }
  }

  /** The reasons that health() reports. */
  problems(state: ShipperState): string[] {
    const { phase, retry, refreshError, failure } = state
    const subject = `Shipping to ${this.#archive.name}`
    if (failure !== undefined) return [`${subject} has stopped: ${failure.message}`]

    const problems = [...phase.maintenance.problems]
    if (retry !== undefined && retry.attempt >= UNHEALTHY_ATTEMPTS)
      problems.push(`${subject} has failed ${retry.attempt} times in a row: ${reasonOf(retry.error)}`)
    if (refreshError !== undefined)
      problems.push(`${subject} continues, but a refresh has failed, which delays pruning: ${refreshError.message}`)
    for (const { view, reason } of phase.snapshots.problems)
      problems.push(`${subject} continues, but ${viewLabel(view)} cannot be archived, which delays pruning: ${reason}`)
    const { lagMs, lagEntries } = this.stats(state)
    if (lagMs > this.#maxLagMs) problems.push(`${subject} lags by ${Math.round(lagMs)} ms (${lagEntries} entries).`)
    return problems
  }
}
