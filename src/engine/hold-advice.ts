/* Names the holds that stop a deletion, and says how to release them. */
import type { Hold } from '../common/backend/holds.js'
import { WalError } from '../common/errors.js'
import { HOLD_RULES, type HoldKind, stops, viewHoldName, viewOfHold, viewsOfHolds } from '../common/hold-kind.js'
import { retiringAdvice } from '../common/view-advice.js'

const FULL_LOG_RUNBOOK = 'walrus-wal/docs/operations/runbook.md#the-log-has-reached-maxbytes'
const HELD_BY = ' The oldest entries are held by '

type NamedHold = Pick<Hold, 'name' | 'kind' | 'lacksCheckpoint' | 'isRunning' | 'reader'>

/** A hold, or something else that keeps entries, such as a backup. */
export interface Obstacle {
  /** See `WalError.heldBy`. */
  label: string
  /** Sentences that say what to do about it. */
  step: string
}

/** A hold, for the command and the inspector. */
export interface HoldReport extends Obstacle {
  /** As in consumers(), or `snapshots/<name>`. */
  name: string
  kind: HoldKind
  /** The first index that it keeps. */
  from: number
  /** Whether a limit of retention waits for it. */
  pausesLog: boolean
}

/** What keeps retention from freeing space, for the error of a paused log. */
export interface BlockingHolds {
  /** See `WalError.heldBy`. */
  heldBy: string[]
  /** Sentences that name the holds and say what to do. Each starts with a space, so it can be added to a message. */
  advice: string
}

/** A listed name stands in for a consumer or a view. If that view has a hold of its own, the name is that view's. */
function withViewNames<H extends NamedHold>(holds: readonly H[]): H[] {
  const views = new Set(viewsOfHolds(holds))
  const asView = (hold: H) => ({ ...hold, name: viewHoldName(hold.name), kind: 'view', lacksCheckpoint: false })
  return holds.map(hold => (hold.lacksCheckpoint && views.has(hold.name) ? asView(hold) : hold))
}

function obstacleOf(hold: NamedHold): Obstacle {
  const { name, kind, isRunning, reader } = hold
  const { label, step } = HOLD_RULES[kind]
  const usualStep = isOnlyListed(hold) ? listedStep(name) : step(name, isRunning)
  return { label: label(name), step: reader?.step?.() ?? usualStep }
}

/** Nothing tells whether the name is that of a consumer, a view or a snapshot store, or whether its reader still exists. */
function isOnlyListed({ lacksCheckpoint, isRunning }: NamedHold): boolean {
  return lacksCheckpoint === true && !isRunning
}

function listedStep(name: string): string {
  return `Remove '${name}' from retention.holdForConsumers, and restart, if its reader is retired. Otherwise, start that reader, because '${name}' has no checkpoint. If it is a view of scanLog(), call subscribe() on it.`
}

/** Each label and each step appears once. */
function summarize(holds: readonly NamedHold[], others: readonly Obstacle[] = []) {
  const obstacles = [...withViewNames(holds).map(obstacleOf), ...others]
  const heldBy = [...new Set(obstacles.map(({ label }) => label))]
  return { heldBy, names: heldBy.join(' and '), steps: [...new Set(obstacles.map(({ step }) => step))].join(' ') }
}

/** One report for each reader that needs an entry. The lowest hold comes first. */
export function reportHolds(holds: readonly Hold[]): HoldReport[] {
  const needing = withViewNames(holds).filter(hold => hold.neededFrom < Infinity)
  const readers = new Set(needing.filter(hold => !isOnlyListed(hold)).map(({ name }) => name))
  const byLabel = new Map<string, HoldReport>()
  for (const hold of needing.sort((a, b) => a.neededFrom - b.neededFrom)) {
    const { name, kind, neededFrom: from } = hold
    const { label, step } = obstacleOf(hold)
    const report = { name, kind, from, pausesLog: stops(kind, 'limit'), step }
    if (!byLabel.has(label))
      byLabel.set(label, { ...report, label: readers.has(name) ? label : `listed name '${name}'` })
  }
  return [...byLabel.values()]
}

export function delayAdvice(hold: Hold): string {
  const { label, step } = obstacleOf(hold)
  return `Retention is waiting for the ${label}, which holds the entries from ${hold.neededFrom}. ${step}`
}

export function describeHolds(holds: readonly NamedHold[], others: readonly Obstacle[] = []): BlockingHolds {
  const { heldBy, names, steps } = summarize(holds, others)
  if (heldBy.length === 0) return { heldBy, advice: '' }
  return { heldBy, advice: `${HELD_BY}${names}. ${steps} See ${FULL_LOG_RUNBOOK}` }
}

/** Separates the advice of describeHolds() from the message that it ends, which can come from another process. */
export function splitAdvice(text: string): { message: string; advice: string } {
  const [message = ''] = text.split(HELD_BY)
  return { message, advice: text.slice(message.length) }
}

/** The refusal of a truncateBefore() that would pass the holds of these views. */
export function unsavedEntriesError(log: string, index: number, views: readonly NamedHold[]): WalError {
  const { heldBy, names } = summarize(views)
  const view = viewOfHold(views[0]!.name)!
  const message = `truncateBefore(${index}) removed nothing from ${log}, because some of those entries are in no snapshot of ${names}. Pass { keepHeld: true } to delete only what has been saved. Or subscribe to the view of scanLog(), and await waitForProcessed('${view}', ${index - 1}) first. ${retiringAdvice(view)}`
  return new WalError('WAL_UNSUPPORTED', message, { index, heldBy })
}

/** The refusal of a truncateBefore() that would pass any other holds. */
export function unprocessedEntriesError(log: string, index: number, holds: readonly NamedHold[]): WalError {
  const { heldBy, names, steps } = summarize(holds)
  const advice = [steps, ...new Set(holds.flatMap(({ kind }) => HOLD_RULES[kind].retire ?? []))].join(' ')
  const message = `truncateBefore(${index}) removed nothing from ${log}, because some of those entries are still needed by ${names}. Pass { keepHeld: true } to delete only what nobody needs, or await waitForProcessed() or the shipper's flush() first. ${advice} Only to drop that backlog for good, pass { keepHeld: false }.`
  return new WalError('WAL_UNSUPPORTED', message, { index, heldBy })
}
