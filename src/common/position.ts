import { bisect, minimum } from '../util/arrays.js'
import { hexOf, isCount, shapeOf } from '../util/shape.js'
import { WalError } from './errors.js'
import { isTime, type OptionRule } from './validate.js'

/** A span of a log's history. Every tail truncation, reset and crash recovery starts a new epoch. */
export interface LogEpoch {
  readonly counter: number
  /** 16 random hex digits. Distinguishes diverged histories that have the same counter. */
  readonly id: string
  /** First index written in this epoch. */
  readonly startIndex: number
}

/** Identifies a log and its history. */
export interface LogHistory {
  /** 32 random hex digits. */
  readonly logId: string
  /**
   * The known epochs, oldest first. The array is replaced, never mutated. An entry belongs to the last epoch that
   * starts at or before it. An epoch is listed before any of its entries is committed.
   */
  readonly epochs: readonly LogEpoch[]
}

/** The position after entry `index`. Includes the epoch because an index can be reused after a truncation. */
export interface Position {
  readonly index: number
  readonly epochCounter: number
  /** 16 hex digits. */
  readonly epochId: string
  /** Only in the checkpoint of a run with independent keys. Dropping it repeats entries, and never skips one. */
  readonly hint?: Hint | undefined
}

/**
 * What is done beyond a checkpoint: every entry up to `position`, except for each of `heads` and the later entries with
 * its key. It stores no keys, which erasure could not reach here. A run reads them from the heads.
 */
export interface Hint {
  readonly position: Position
  /** The index of the next entry of each unfinished key, in any order. */
  readonly heads: readonly number[]
  /**
   * For each of `heads`, the index of that key's last unfinished entry, or 0 if it is unknown. It tells the key once the
   * head has been deleted or erased.
   */
  readonly tails?: readonly number[] | undefined
  /** Those of `heads` that have failed, so that other processes can show them. */
  readonly retrying: readonly number[]
}

/** By list of epochs, which is never mutated. */
const effectiveEpochs = /* @__PURE__ */ new WeakMap<readonly LogEpoch[], LogEpoch[]>()

/** Omits the epochs that a later one has replaced entirely. The rest have ascending start indexes. */
export function inEffect(epochs: readonly LogEpoch[]): LogEpoch[] {
  const kept: LogEpoch[] = []
  for (const epoch of epochs) {
    while (kept.length > 0 && kept.at(-1)!.startIndex >= epoch.startIndex) kept.pop()
    kept.push(epoch)
  }
  return kept
}

/** A binary search, because each restart adds an epoch and a consumer asks for every entry. */
function findEpoch(index: number, epochs: readonly LogEpoch[]): LogEpoch | undefined {
  if (!effectiveEpochs.has(epochs)) effectiveEpochs.set(epochs, inEffect(epochs))
  const sorted = effectiveEpochs.get(epochs)!
  return sorted[bisect(0, sorted.length, at => sorted[at]!.startIndex > index) - 1]
}

/** Returns the position just after entry `index`. */
export function positionAt(index: number, epochs: readonly LogEpoch[]): Position {
  const newest = epochs.at(-1)!
  const epoch = newest.startIndex <= index ? newest : (findEpoch(index, epochs) ?? epochs[0]!)
  return { index, epochCounter: epoch.counter, epochId: epoch.id }
}

/**
 * The first index that the log ever had. The first epoch tells a log that was created with a `startIndex` from one that
 * has lost its head. After reset(), a later epoch can start below it.
 */
export function originIndex(epochs: readonly LogEpoch[]): number {
  return epochs[0]!.counter === 1 ? minimum(epochs.map(({ startIndex }) => startIndex)) : 1
}

export const isEpoch = /* @__PURE__ */ shapeOf<LogEpoch>({
  counter: isCount,
  id: /* @__PURE__ */ hexOf(16),
  startIndex: isCount,
})
export const isPosition = /* @__PURE__ */ shapeOf<Omit<Position, 'hint'>>({
  index: isCount,
  epochCounter: isCount,
  epochId: /* @__PURE__ */ hexOf(16),
})

/** A range of entries before a consumer's position that are no longer in the log. */
export interface Loss {
  readonly firstIndex: number
  readonly lastIndex: number
}

/** Whether a read has failed because retention or truncateBefore() deleted its next entries. */
export function isLostBefore(error: unknown): error is WalError & Loss {
  return error instanceof WalError && error.lost === 'before'
}

/** The highest index written up to `epoch` that no later epoch has truncated. */
export function survivingIndex(epoch: Pick<LogEpoch, 'counter'>, epochs: readonly LogEpoch[]): number {
  let index = Infinity
  for (let i = epochs.length - 1; i >= 0 && epochs[i]!.counter > epoch.counter; i--)
    index = Math.min(index, epochs[i]!.startIndex - 1)
  return index
}

/**
 * Returns undefined if the log's entry at the position's index has the position's epoch. Otherwise the histories have
 * diverged, and the result is the range from the divergence to the position.
 */
export function lossAt({ index, epochCounter, epochId }: Position, epochs: readonly LogEpoch[]): Loss | undefined {
  const here = positionAt(index, epochs)
  if (here.epochCounter === epochCounter && here.epochId === epochId) return undefined

  const newest = epochs.at(-1)!
  const own = epochs.find(({ counter }) => counter === epochCounter)
  const isForeign = epochCounter > newest.counter || (own !== undefined && own.id !== epochId)

  // No entry precedes the start of the log, so the epoch of that position is only the oldest one known at the time.
  if (!isForeign && minimum(epochs.map(({ startIndex }) => startIndex)) === index + 1) return undefined

  const divergedAfter = isForeign ? (own ?? newest).startIndex - 1 : Infinity
  const end = Math.min(divergedAfter, survivingIndex({ counter: epochCounter }, epochs))
  return { firstIndex: Math.min(end + 1, index), lastIndex: index }
}

/**
 * Like lossAt(), but for a log that starts at `firstIndex`. A position whose entries and epoch have both been removed
 * from the head has not diverged as far as the log can tell, and reading from it fails with `lost: 'before'`.
 */
export function divergenceAt(position: Position, epochs: readonly LogEpoch[], firstIndex: number): Loss | undefined {
  const precedesLog = position.index < firstIndex - 1 && epochs.every(({ startIndex }) => position.index < startIndex)
  return precedesLog ? undefined : lossAt(position, epochs)
}

/** The first index that a consumer has yet to process. After a divergence, that includes the replacement entries. */
export function firstUnprocessed(position: Position, epochs: readonly LogEpoch[]): number {
  return lossAt(position, epochs)?.firstIndex ?? position.index + 1
}

/** Follows any advice to rebuild something from the log. The next steps depend on the backend, and are in errors.md. */
export const UNLESS_TRIMMED =
  "If retention has deleted the log's first entries, a rebuild would lack them. In that case, keep what you have."

/**
 * A copy gives its entries new ids, so it refuses a position of the original although no entry was lost. The advice names
 * the entry, because a copy of an older backup can have other entries up to that index, which the reader would skip.
 */
export function ifCopied(index: number): string {
  return `Only if copyWal() has copied entry ${index} to this log from the one that was read, continue at index ${index + 1} instead, and never at a later one.`
}

export function divergedError(name: string, { firstIndex, lastIndex }: Loss, { mayBeCopy = false } = {}): WalError {
  const message =
    `Consumer '${name}' is positioned after index ${lastIndex}, but the entries from index ${firstIndex} up to that position have been removed or replaced. ` +
    "The cause may be truncateAfter(), loss of unsynced entries, or a restore. After a restore, the range can begin earlier, directly after the backup's last entry. Correct or rebuild anything that was derived from those entries before you resume. " +
    (mayBeCopy ? `${UNLESS_TRIMMED} ${ifCopied(lastIndex)}` : UNLESS_TRIMMED)
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', index: lastIndex, firstIndex, lastIndex })
}

/** Whether a `from` option has the form `{ position }`. */
export function hasPosition(from: unknown): from is { position: string } {
  return typeof (from as { position?: unknown } | undefined)?.position === 'string'
}

export const fromRule: OptionRule = {
  must: "be 'start', 'end', an index (an integer), { timestamp }, or an object with a 'position' from entryId() or a consumer",
  isType: value => ['string', 'number'].includes(typeof value) || isTime(value) || hasPosition(value),
  isValid(value) {
    if (hasPosition(value)) return Object.keys(value).length === 1 && parsePosition(value.position) !== undefined
    return value === 'start' || value === 'end' || Number.isSafeInteger(value) || isTime(value, 'finite')
  },
}

/** The public string form of a position. */
export function formatPosition({ index, epochCounter, epochId }: Position): string {
  return `${index}-${epochCounter}-${epochId}`
}

/** Returns undefined if `text` did not come from `formatPosition()`. It may end with the ticket of a feed's id. */
export function parsePosition(text: string): Position | undefined {
  const match = /^(\d{1,16})-(\d{1,16})-([0-9a-f]{16})(?:\.\d{1,16}\.[0-9a-f]{16})?$/.exec(text)
  if (match === null) return undefined
  const index = Number(match[1])
  const epochCounter = Number(match[2])
  if (!Number.isSafeInteger(index) || !Number.isSafeInteger(epochCounter)) return undefined
  return { index, epochCounter, epochId: match[3]! }
}

/**
 * An epoch never assigns an index twice and has a random 64-bit id, so the pair identifies one entry across all logs
 * and their copies.
 */
export function entryIdAt(index: number, epochs: readonly LogEpoch[]): string {
  return formatPosition(positionAt(index, epochs))
}
