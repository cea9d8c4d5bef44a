// Describes consumers for the CLI and the inspector.

import { withOldestRetry } from '../../checkpoints/status.js'
import type { WriterReport } from '../../codec/metadata/health-block.js'
import { describeError, WalError } from '../../common/errors.js'
import { reportedKind } from '../../common/hold-kind.js'
import { internalsOf } from '../../common/internals.js'
import type { ConsumerInfo, RetryingKey } from '../../common/types/consumers.js'
import type { WalBase } from '../../common/types/log.js'
import type { WriterInfo } from '../../common/types/reports.js'
import { VIEW_RECOVERY } from '../../common/view-advice.js'
import { isGone } from '../../segments/follower/writer-info.js'
import { systemClock } from '../../util/clock.js'
import { orUndefined } from '../../util/promises.js'
import { firstStored } from './stored-entries.js'

export const CONSUMER_RECOVERY = 'walrus-wal/docs/operations/runbook.md#recover-a-consumer'

/** A consumer of another process has the state `'unknown'` unless it has recorded a failure, or its writer has reported it. */
export type InspectedConsumer = Omit<ConsumerInfo, 'state' | 'active'> & {
  state: ConsumerInfo['state'] | 'unknown'
  active: boolean | undefined
  /** The age of the oldest unprocessed entry, by its timestamp. Absent if there is none, or if it cannot be read. */
  lagMs?: number
  /** Set if it ran with `concurrency`, and its checkpoint records which later entries are finished. */
  hasUnfinishedKeys?: true
}

/** Adds the states in the writer's current report, and the consumers that have no checkpoint yet. */
export function withReportedStates(stored: InspectedConsumer[], report: WriterReport | undefined): InspectedConsumer[] {
  const merged = new Map(stored.map(consumer => [consumer.name, consumer]))
  for (const reported of report?.consumers ?? []) {
    const known = merged.get(reported.name)
    // A failure is stored at once, so a checkpoint is more recent than the report.
    if (known?.state === 'stopped') continue
    const { checkpointIndex, lagEntries, heldBytes } = known ?? reported
    merged.set(reported.name, { ...known, ...reported, checkpointIndex, lagEntries, heldBytes })
  }
  return [...merged.values()]
}

/** Derives what can be known about another process's consumer from its checkpoint file. */
export function externalConsumer(
  consumer: ConsumerInfo,
  writer: WriterInfo,
  { firstIndex, lastIndex }: { firstIndex: number; lastIndex: number },
): InspectedConsumer {
  // A running writer's checkpoint and index range are read at different times, so they cannot be compared.
  if (!isGone(writer))
    return consumer.state === 'stopped' ? consumer : { ...consumer, state: 'unknown', active: undefined }
  // A shipper resumes from its archive, so its checkpoint need not be within the log.
  if (reportedKind(consumer) === 'shipper') return consumer
  // The loss would stop the next run, even if the cause of a stored failure is fixed.
  const loss = lossOf(consumer, firstIndex, lastIndex)
  if (loss === undefined || Object(consumer.error).code === 'WAL_TRUNCATED') return consumer
  const advice =
    reportedKind(consumer) === 'view'
      ? `If its view does not start, see ${VIEW_RECOVERY}`
      : `Before you seek the consumer, see ${CONSUMER_RECOVERY}`
  const { failedIndex, lastFailedIndex, isolate, since, ...rest } = consumer
  return { ...rest, state: 'stopped', error: new WalError('WAL_TRUNCATED', `${loss} ${advice}`) }
}

function lossOf(consumer: ConsumerInfo, firstIndex: number, lastIndex: number): string | undefined {
  const { checkpointIndex, error } = consumer
  if (checkpointIndex > lastIndex) return 'The checkpoint is ahead of the log.'
  // An unreadable checkpoint shows as 0, and so does that of a view that has yet to learn its position.
  const isKnown = checkpointIndex > 0 || (error === undefined && reportedKind(consumer) === 'consumer')
  return isKnown && checkpointIndex < firstIndex - 1 ? 'Unprocessed entries were deleted.' : undefined
}

/** Adds `lagMs` and `hasUnfinishedKeys`. */
export async function withDetails(
  reader: WalBase<unknown>,
  consumers: InspectedConsumer[],
): Promise<InspectedConsumer[]> {
  const hasFailures = consumers.some(({ failedIndex }) => failedIndex !== undefined)
  // A report must also work if the checkpoints cannot be read.
  const positions = hasFailures
    ? await internalsOf(reader)!
        .consumers.storedPositions()
        .catch(() => [])
    : []
  const concurrent = new Set(positions.filter(({ position }) => position?.hint !== undefined).map(({ name }) => name))

  const result = []
  for (const inspected of consumers) {
    const consumer = concurrent.has(inspected.name) ? { ...inspected, hasUnfinishedKeys: true as const } : inspected
    const { lagEntries, checkpointIndex } = consumer
    const oldest = { from: Math.max(checkpointIndex + 1, reader.firstIndex), skipGaps: true }
    const entry = lagEntries > 0 ? await orUndefined(firstStored(internalsOf(reader)!.log, oldest)) : undefined
    result.push(entry ? { ...consumer, lagMs: Math.max(0, systemClock.now() - entry.timestamp) } : consumer)
  }
  return result
}

type WithErrorText<T> = Omit<T, 'error'> & { error?: string }

export type ConsumerReport = WithErrorText<Omit<InspectedConsumer, 'retries' | 'hasUnfinishedKeys'>> & {
  retries?: WithErrorText<RetryingKey>[]
  step?: FailureStep
}

/** Replaces the errors with their messages, because JSON.stringify() turns an Error into `{}`. */
export function consumerReport(inspected: InspectedConsumer): ConsumerReport {
  const { retries, hasUnfinishedKeys, ...consumer } = withOldestRetry(inspected)
  const step = failureStep(inspected)
  return { ...withErrorText(consumer), ...(retries && { retries: retries.map(withErrorText) }), ...(step && { step }) }
}

function withErrorText<T extends { error?: unknown }>({ error, ...rest }: T): WithErrorText<T> {
  return error === undefined ? rest : { ...rest, error: describeError(error) }
}

/** Adds what each consumer was retrying when its writer died, which only the writer's last report has. */
export function withLastRetries(
  consumers: InspectedConsumer[],
  writer: WriterInfo,
  lastReport: WriterReport | undefined,
): InspectedConsumer[] {
  if (!isGone(writer)) return consumers
  const reports = new Map(lastReport?.consumers.map(reported => [reported.name, reported]))
  return consumers.map(consumer => {
    const { state, error, failedIndex = 0, lastFailedIndex, since } = reports.get(consumer.name) ?? {}
    // The report can be a second older than the checkpoint.
    const isUnfinished = state !== 'stopped' && (lastFailedIndex ?? failedIndex) > consumer.checkpointIndex
    if (consumer.error !== undefined || error === undefined || !isUnfinished) return consumer
    return { ...consumer, error, failedIndex, ...(lastFailedIndex && { lastFailedIndex }), ...(since && { since }) }
  })
}

/**
 * What an operator can do about the entries of a consumer's error.
 *
 * - `'isolate'`: the call had several entries, so the cause must be found first.
 * - `'restart'`: that was requested, and the next run finds it.
 * - `'skip'`: the entry is known, or its batch with `wholeBatches`. Not after a run with `concurrency`, whose seek is refused.
 * - `'passed'`: a seek has moved past them, and the error lasts only until the next run.
 */
export type FailureStep = 'isolate' | 'restart' | 'skip' | 'passed'

/** These are about the log, and skipping an entry is no remedy. */
const LOG_ERRORS: readonly unknown[] = [
  'WAL_IO',
  'WAL_NO_SPACE',
  'WAL_CORRUPT',
  'WAL_TRUNCATED',
  'WAL_MISMATCH',
  'WAL_FAILED',
]

function failureStep(consumer: InspectedConsumer): FailureStep | undefined {
  const { state, error, checkpointIndex, failedIndex, lastFailedIndex, isolate, retryingKeys } = consumer
  if (failedIndex === undefined || retryingKeys !== undefined || reportedKind(consumer) !== 'consumer') return undefined
  if (LOG_ERRORS.includes(Object.getOwnPropertyDescriptor(Object(error), 'code')?.value)) return undefined
  if ((lastFailedIndex ?? failedIndex) <= checkpointIndex) return state === 'retrying' ? undefined : 'passed'
  if (lastFailedIndex === undefined || isolate === 'done') return consumer.hasUnfinishedKeys ? undefined : 'skip'
  return isolate ? 'restart' : 'isolate'
}
