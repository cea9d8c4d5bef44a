// The changes that the CLI and the inspector make to a consumer, and the rules of the runbook that limit them.

import { type RunFailure, summarizeError } from '../../checkpoints/status.js'
import type { ConsumerPosition } from '../../common/backend/checkpoint-store.js'
import { WalError } from '../../common/errors.js'
import { HOLD_RULES, type HoldKind, viewOfHold } from '../../common/hold-kind.js'
import { internalsOf } from '../../common/internals.js'
import type { ConsumerInfo } from '../../common/types/consumers.js'
import type { WalBase } from '../../common/types/log.js'
import { STUCK_VIEW, viewAdviceForFiles } from '../../common/view-advice.js'
import { findUnfinished } from '../../consumers/concurrent/unfinished.js'
import { orUndefined, withClosing } from '../../util/promises.js'
import { CONSUMER_RECOVERY, consumerReport, type InspectedConsumer } from './consumer-report.js'

const STOPPED_CONSUMER = 'walrus-wal/docs/operations/runbook.md#a-consumer-has-stopped'
/** After these, the entries are not to blame, and can be delivered once the disk or the log is fixed. */
const STORAGE_ERRORS: readonly unknown[] = ['WAL_IO', 'WAL_NO_SPACE', 'WAL_CORRUPT']
const SKIP_AN_ENTRY = 'walrus-wal/docs/operations/runbook.md#skip-an-entry'

export type SeekTarget = number | 'start' | 'end'

export interface SeekEffect {
  /** The entry at which the consumer resumes. */
  nextIndex: number
  /** Where it would resume without the seek. Entries that the log has deleted do not count. */
  formerIndex: number
  /** What the distance between the two does not show. */
  warnings: string[]
}

/** A view has its own position. Moving its checkpoint would skip nothing, and let retention delete what the view needs. */
export function assertCanSeek(row: Pick<ConsumerInfo, 'name' | 'isProjection' | 'holdKind'>): void {
  const { name, isProjection, holdKind } = row
  if (holdKind !== undefined) throw savedStateError(name, holdKind)
  const view = viewOfHold(name)
  if (view !== undefined) throw new WalError('WAL_UNSUPPORTED', viewAdviceForFiles(view))
  if (isProjection)
    throw refusal(
      `'${name}' belongs to a projection, whose position is in its database, so a seek would skip nothing.`,
      STUCK_VIEW,
    )
}

export function savedStateError(name: string, kind: HoldKind): WalError {
  return new WalError('WAL_UNSUPPORTED', `'${name}' is no consumer. ${HOLD_RULES[kind].step(name)}`)
}

/** Changes nothing, so `reader` can be a follower. Throws if the seek is refused. */
export async function previewSeek(
  reader: WalBase<unknown>,
  consumer: InspectedConsumer,
  to: SeekTarget,
): Promise<SeekEffect> {
  assertCanSeek(consumer)
  const { name } = consumer
  const stored = (await internalsOf(reader)!.consumers.storedPositions()).find(position => position.name === name)
  const { firstIndex, committedIndex } = reader
  // The process that runs the consumer is ahead of the store. Any other can have an outdated `consumer`.
  const own = reader.consumers().find(info => info.name === name && info.active)
  const checkpointIndex = own?.checkpointIndex ?? stored?.index ?? consumer.checkpointIndex
  const nextIndex = resolveTarget(to, reader)
  const formerIndex = Math.max(checkpointIndex + 1, firstIndex)

  if (to === 'end' && (checkpointIndex > committedIndex || stored?.loss?.code === 'WAL_MISMATCH')) {
    const problem = `The checkpoint of '${name}' does not fit this log, so a seek to the end would skip entries that it has never seen. Seek to an index.`
    throw refusal(problem, CONSUMER_RECOVERY)
  }
  // A consumer whose entries are gone has no other way forward, and 'end' gives up every key on purpose.
  const isRecovery = stored?.loss !== undefined || checkpointIndex + 1 < firstIndex
  const hasUnfinishedKeys = stored?.position?.hint !== undefined || own?.retryingKeys !== undefined
  const skipsByIndex = nextIndex > formerIndex && to !== 'end' && !isRecovery
  if (hasUnfinishedKeys && skipsByIndex) {
    const problem = `'${name}' ran with concurrency, so a seek would skip the unfinished entries of other keys, and repeat finished ones. To pass one entry, have onError return 'skip' for it.`
    throw refusal(problem, SKIP_AN_ENTRY)
  }

  const move = { nextIndex, formerIndex }
  // Without a position, the error is that of the checkpoint itself, which only a seek replaces.
  const code = stored?.position && Object(consumer.error).code
  if (skipsByIndex && STORAGE_ERRORS.includes(code) && !(await skipsOnlyGap(reader, move))) {
    const problem = `'${name}' failed with ${code}, so a seek would skip good entries. Fix the disk or the log, and restart the service.`
    throw refusal(problem, STOPPED_CONSUMER)
  }
  return { ...move, warnings: [...checkpointWarnings(stored, move), ...rangeWarnings(consumer, move)] }
}

/** `shown` is the preview that an operator has confirmed. The seek then does exactly that, or is refused. */
export async function seekConsumer(
  wal: WalBase<unknown>,
  consumer: InspectedConsumer,
  to: SeekTarget,
  shown?: Move,
): Promise<SeekEffect> {
  const effect = await previewSeek(wal, consumer, to)
  // Entries that were appended after the preview are not skipped. On a busy log, a refusal would never end.
  const hasGrown = to === 'end' && shown !== undefined && shown.nextIndex < effect.nextIndex
  if (hasGrown) effect.nextIndex = shown.nextIndex
  if (shown !== undefined) assertUnchanged(consumer.name, shown, effect)
  // After a truncation, a seek can refuse the index of the end, but never 'end' itself.
  await withClosing(wal.consumer(consumer.name), handle => handle.seek(hasGrown ? shown.nextIndex : to))
  return effect
}

function assertUnchanged(name: string, shown: Move, now: Move): void {
  if (shown.formerIndex === now.formerIndex && shown.nextIndex === now.nextIndex) return
  const change =
    shown.formerIndex === now.formerIndex
      ? `The target is now entry ${now.nextIndex}, and not ${shown.nextIndex}.`
      : `The next entry of '${name}' is now ${now.formerIndex}, and not ${shown.formerIndex}. If it keeps moving, stop it first.`
  throw new WalError('WAL_MISMATCH', `The summary is out of date, so nothing was changed. ${change}`)
}

/** The entries after a consumer's checkpoint. */
export interface Backlog {
  firstIndex: number
  lastIndex: number
  /** How many of them it has processed all the same. With `concurrency`, other keys go on past a failing entry. */
  finished: number
}

export async function backlogOf(reader: WalBase<unknown>, name: string): Promise<Backlog> {
  const { log, consumers } = internalsOf(reader)!
  const stored = (await consumers.storedPositions()).find(position => position.name === name)
  const savedState = reader.consumers().find(row => row.holdKind && row.name === name)
  const firstIndex = Math.max((stored?.index ?? savedState?.checkpointIndex ?? 0) + 1, reader.firstIndex)
  const range = { firstIndex, lastIndex: reader.committedIndex }

  const hint = stored?.position?.hint
  const keys = hint && (await orUndefined(findUnfinished(hint, { log, filters: {}, mayContinue: () => true })))
  if (hint === undefined || keys === undefined) return { ...range, finished: 0 }
  const read = Math.max(0, Math.min(hint.position.index, range.lastIndex) - firstIndex + 1)
  const unfinished = keys.flatMap(({ indexes }) => indexes).filter(index => index >= firstIndex)
  return { ...range, finished: read - unfinished.length }
}

/** Makes the consumer's next run pass the entries of its failed call one at a time. It skips nothing. */
export async function isolateFailure(wal: WalBase<unknown>, consumer: InspectedConsumer): Promise<void> {
  assertCanIsolate(consumer)
  const { name, state, error, failedIndex: index, lastFailedIndex: lastIndex, since = 0 } = consumer
  // After a crash, only the last report has the error of a retry, and the next start replaces that report.
  const failure: RunFailure = {
    error: summarizeError(error),
    index,
    lastIndex,
    since,
    ...(state !== 'stopped' && { wasRetrying: true }),
  }
  await internalsOf(wal)!.consumers.isolateFailure(name, failure)
}

export function assertCanIsolate(consumer: InspectedConsumer): void {
  const { step } = consumerReport(consumer)
  if (step !== 'isolate' && step !== 'restart')
    throw refusal(
      `The handler of '${consumer.name}' has no failed call with several entries that can be split.`,
      SKIP_AN_ENTRY,
    )
}

function resolveTarget(to: SeekTarget, { firstIndex, committedIndex }: WalBase<unknown>): number {
  if (to === 'start') return firstIndex
  if (to === 'end') return committedIndex + 1
  if (to >= firstIndex && to <= committedIndex + 1) return to
  const bound = to < firstIndex ? `starts at ${firstIndex}` : `ends at ${committedIndex}`
  const message = `The log ${bound}. The next entry must be between ${firstIndex} and ${committedIndex + 1}, got ${to}.`
  throw new WalError('WAL_INDEX_OUT_OF_RANGE', message)
}

type Move = Omit<SeekEffect, 'warnings'>

/** A repair has already given up the entries of a gap. */
function skipsOnlyGap(reader: WalBase<unknown>, { formerIndex, nextIndex }: Move): Promise<boolean> {
  return reader.get(formerIndex).then(
    () => false,
    ({ kind, lastIndex = 0 }: WalError) => kind === 'gap' && nextIndex <= lastIndex + 1,
  )
}

function checkpointWarnings(stored: ConsumerPosition | undefined, { nextIndex }: Move): string[] {
  if (stored === undefined) return []
  if (stored.position === undefined)
    return [`The old checkpoint is unusable. Every entry from ${nextIndex} on is delivered, and none before it.`]

  const { hint } = stored.position
  if (hint === undefined) return []
  const lastRead = hint.position.index
  const warning = `It ran with concurrency, and has finished some of the entries ${stored.index + 1} to ${lastRead}.`
  if (nextIndex > lastRead) return [`${warning} The others are skipped, whatever their key.`]
  return [`${warning} Those from ${Math.max(nextIndex, stored.index + 1)} on are delivered again.`]
}

function rangeWarnings({ failedIndex = 0, lastFailedIndex = 0, isolate }: InspectedConsumer, move: Move): string[] {
  if (move.nextIndex <= Math.max(move.formerIndex, failedIndex) || lastFailedIndex < move.formerIndex) return []
  if (isolate === 'done')
    return [`The entries ${failedIndex} to ${lastFailedIndex} are one batch, and some can be good.`]
  return [
    `Any of the entries ${failedIndex} to ${lastFailedIndex} can have caused the error, so this can skip good entries, and miss the failing one.`,
  ]
}

function refusal(problem: string, page: string): WalError {
  return new WalError('WAL_UNSUPPORTED', `${problem} Nothing was changed. See ${page}`)
}
