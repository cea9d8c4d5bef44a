import type { LowestHold, RetentionHold } from '../core/backend/holds.js'
import { WalError } from '../core/errors.js'
import { holdKind, viewOfHold } from '../core/hold-kind.js'
import { holdsFor, isListed, type ResolvedRetention } from '../core/options.js'
import type { Logger } from '../core/types/opening.js'
import { retiringAdvice } from '../core/view-advice.js'
import type { Clock } from '../util/clock.js'
import type { EventPublisher } from './event-publisher.js'

/** What keeps retention from freeing space, for the error of a paused log. */
export interface BlockingHolds {
  /** See `WalError.heldBy`. */
  heldBy: string[]
  /** Sentences that name the holds and say what to do. Each starts with a space, so it can be added to a message. */
  advice: string
}

const STOPPED_SHIPPER_ADVICE =
  'Those entries are not archived. Start that shipper. If its archive is retired, or has another owner since a failover, see walrus-wal/docs/reference/archive.md#the-retention-hold'
const FULL_LOG_RUNBOOK = 'walrus-wal/docs/operations/runbook.md#the-log-has-reached-maxbytes'

type NamedHold = Pick<RetentionHold, 'name' | 'kind' | 'lacksCheckpoint'>

export function holdLabel({ name, kind }: NamedHold): string {
  switch (kind) {
    case 'consumer':
      return `consumer '${name}'`
    case 'view':
      return `view '${viewOfHold(name)}'`
    case 'running-shipper':
      return 'a shipper'
    case 'shipper':
      return `stopped shipper '${name}'`
    case 'write-stream':
      return name
  }
}

/** A hold that belongs to neither a consumer nor a shipper, such as a backup. */
export interface OtherHold {
  name: string
  /** Sentences that say what to do about it. */
  step: string
}

/** The advice suggests no call that deletes. A long message is shortened in the middle, which could drop the condition. */
export function describeHolds(holds: readonly NamedHold[], others: readonly OtherHold[] = []): BlockingHolds {
  const heldBy = [...new Set([...holds.map(holdLabel), ...others.map(({ name }) => name)])]
  if (heldBy.length === 0) return { heldBy, advice: '' }
  const unstarted = holds.flatMap(({ name, lacksCheckpoint }) =>
    lacksCheckpoint ? ` '${name}' has no checkpoint. Remove a retired reader from retention.holdForConsumers.` : [],
  )
  const steps = others.map(({ step }) => step)
  if (holds.length > 0) steps.push('Writes resume when retention can delete them, so get the reader running.')
  const advice = ` The oldest entries are held by ${heldBy.join(' and ')}.${unstarted.join('')} ${steps.join(' ')} See ${FULL_LOG_RUNBOOK}`
  return { heldBy, advice }
}

/** The first index whose deletion is a loss for this hold. */
export function neededFrom(hold: RetentionHold): number {
  return hold.neededFrom?.() ?? hold.heldFrom() ?? Infinity
}

/** How long a call waits for holds to advance or to be stored. The wait needs a limit, because either can hang. */
export const HOLD_PATIENCE_MS = 1000

/** See `RetentionHold.hurry`. Returns a promise for each hold that is behind. */
export function hurryHolds(holds: readonly RetentionHold[], index: number): Promise<void>[] {
  return holds.flatMap(hold => hold.hurry?.(index) ?? [])
}

/** The refusal of a truncateBefore() that would pass the holds of these views. */
export function unsavedEntriesError(log: string, index: number, views: readonly NamedHold[]): WalError {
  const { heldBy } = describeHolds(views)
  const view = viewOfHold(views[0]!.name)!
  const message = `truncateBefore(${index}) removed nothing from ${log}, because some of those entries are in no snapshot of ${heldBy.join(' and ')}. Pass { keepHeld: true } to delete only what has been saved. Or subscribe to the view of scanLog(), and await waitForProcessed('${view}', ${index - 1}) first. ${retiringAdvice(view)}`
  return new WalError('WAL_UNSUPPORTED', message, { index, heldBy })
}

const SEPARATE_SHIPPER_ADVICE =
  ' A shipper in another process releases them when it has uploaded them. If it has stopped, start it, or the archive will lack them. Only if its archive is retired, wait for its hold to end, which takes at most an hour.'
const RETIRED_READER_ADVICE =
  ' Only if a reader that is named here will never run again, remove it from retention.holdForConsumers, and then pass its name to deleteConsumer().'

/**
 * The refusal of a truncateBefore() that would pass the holds of these consumers and shippers.
 *
 * deleteConsumer() leaves the mark of a follower's shipper. The checkpoint of the same archive has the same name, and a user
 * who switches to `walrus-wal ship` deletes that checkpoint while the mark is all that keeps the unshipped entries.
 */
export function unprocessedEntriesError(log: string, index: number, holds: readonly NamedHold[]): WalError {
  const { heldBy } = describeHolds(holds)
  const waiting = holds.some(({ kind }) => kind === 'running-shipper') ? SEPARATE_SHIPPER_ADVICE : ''
  const retiring = holds.some(({ kind }) => kind !== 'running-shipper') ? RETIRED_READER_ADVICE : ''
  const message = `truncateBefore(${index}) removed nothing from ${log}, because some of those entries are still needed by ${heldBy.join(' and ')}. Pass { keepHeld: true } to delete only what nobody needs, or await waitForProcessed() or the shipper's flush() first.${waiting}${retiring} Only to drop that backlog for good, pass { keepHeld: false }.`
  return new WalError('WAL_UNSUPPORTED', message, { index, heldBy })
}

/** Ignores consumers if `retention.holdForConsumers` is false. */
export function lowestHold(
  holds: Iterable<RetentionHold>,
  retention: ResolvedRetention | undefined,
): LowestHold | undefined {
  let lowest: LowestHold | undefined
  for (const hold of holds) {
    if (retention !== undefined && !holdsFor(retention, hold.kind)) continue
    const from = hold.heldFrom() ?? Infinity
    if (from < (lowest?.from ?? Infinity)) lowest = { name: hold.name, kind: hold.kind, from }
  }
  return lowest
}

/** A hold counts as advancing for this long after it has moved. A paused log looks at it at least every 5 s. */
const ADVANCING_MS = 10_000

const DELAYED = 'retention is delayed by a lagging consumer'

type ReportedHold = Pick<RetentionHold, 'name'> & Partial<Pick<RetentionHold, 'kind' | 'isRunning' | 'onHeld'>>

/** The warnings and events of retention, for every backend. */
export class RetentionReports {
  droppedEntries = 0
  readonly #publisher: Pick<EventPublisher, 'publishEvent'>
  readonly #logger: Logger
  readonly #logFields: object
  readonly #clock: Clock
  readonly #options: ResolvedRetention | undefined
  /** The names of the holds whose last report was no warning. */
  readonly #unwarned = new Set<string>()
  #neededFrom = Infinity
  #advancedAt = -Infinity
  #behindSince: number | undefined

  constructor(
    publisher: Pick<EventPublisher, 'publishEvent'>,
    logger: Logger,
    logFields: object,
    clock: Clock,
    options: ResolvedRetention | undefined,
  ) {
    this.#options = options
    this.#publisher = publisher
    this.#logger = logger
    this.#logFields = logFields
    this.#clock = clock
  }

  /**
   * Records the first index that the slowest hold needs, or Infinity if there is none. `isBehind` says that retention
   * could have to wait for it.
   */
  observeHolds(neededFrom: number, isBehind: boolean): void {
    if (neededFrom > this.#neededFrom) this.#advancedAt = this.#clock.monotonic()
    this.#neededFrom = neededFrom
    if (isBehind) this.#behindSince ??= this.#clock.monotonic()
    else this.#behindSince = undefined
  }

  /** After a start or an idle period, even a healthy hold has not had the time to advance. */
  get isLagRecent(): boolean {
    return this.#behindSince !== undefined && this.#clock.monotonic() - this.#behindSince < ADVANCING_MS
  }

  /** While this is true, waiting at `retention.maxBytes` is ordinary backpressure, which needs nobody's attention. */
  get isHoldAdvancing(): boolean {
    return this.#clock.monotonic() - this.#advancedAt < ADVANCING_MS
  }

  /**
   * Reports a hold that has grown. `maxBytes` is the space that the log can use. `onlyPauses` says that using it up
   * neither drops entries nor fills the disk.
   */
  held(hold: ReportedHold, heldBytes: number, maxBytes: number, onlyPauses: boolean): void {
    this.#logHeld(hold, heldBytes, maxBytes, onlyPauses)
    this.#publisher.publishEvent('held', { consumer: hold.name, heldBytes, maxBytes })
    hold.onHeld?.({ heldBytes, maxBytes })
  }

  /** For a hold that has not grown. Warns once if its last report was routine, and it has stalled since. */
  stillHeld(hold: ReportedHold, heldBytes: number, maxBytes: number, onlyPauses: boolean): void {
    if (this.#unwarned.has(hold.name) && !this.#isRoutine(hold)) this.#logHeld(hold, heldBytes, maxBytes, onlyPauses)
  }

  /** For a consumer that keeps expired entries of a closing log. `isReported` says that held() has been called for it. */
  heldAtClose(consumer: string, heldBytes: number, isReported: boolean): void {
    if (!isReported || this.#unwarned.has(consumer))
      this.#logger.warn({ ...this.#logFields, consumer, heldBytes }, DELAYED)
  }

  /** A consumer that is neither running nor listed is probably retired, so it gets no time for its first advance. */
  isExpected(hold: ReportedHold): boolean {
    return (
      hold.kind === 'running-shipper' ||
      hold.isRunning?.() === true ||
      isListed(this.#options, viewOfHold(hold.name) ?? hold.name)
    )
  }

  #isRoutine(hold: ReportedHold): boolean {
    return this.isHoldAdvancing || (this.isLagRecent && this.isExpected(hold))
  }

  #logHeld(hold: ReportedHold, heldBytes: number, maxBytes: number, onlyPauses: boolean): void {
    const [logger, fields] = [this.#logger, { ...this.#logFields, consumer: hold.name, heldBytes, maxBytes }]
    if (holdKind(hold.name) === 'shipper') {
      // Without a logger, `error` is what a process warning shows.
      const error = `Entries are held by stopped shipper '${hold.name}'. ${STOPPED_SHIPPER_ADVICE}`
      logger.warn({ ...fields, error }, 'retention is delayed by a stopped shipper')
      return
    }

    const isLarge = heldBytes >= maxBytes / 2
    const isQuiet = this.#isRoutine(hold) && (onlyPauses || !isLarge)
    if (isQuiet) this.#unwarned.add(hold.name)
    else this.#unwarned.delete(hold.name)
    if (isLarge)
      logger[isQuiet ? 'debug' : 'warn'](fields, 'a lagging consumer holds half of the available space or more')
    else logger[isQuiet ? 'info' : 'warn'](fields, DELAYED)
  }

  /** Reports deleted entries that `holds` still needed. Does nothing for an empty range. */
  dropped(firstIndex: number, lastIndex: number, holds: readonly { name: string }[]): void {
    if (lastIndex < firstIndex) return
    this.droppedEntries += lastIndex - firstIndex + 1
    const consumers = [...new Set(holds.map(({ name }) => name))]
    this.#publisher.publishEvent('drop', { firstIndex, lastIndex, consumers })
  }
}
