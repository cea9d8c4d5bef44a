// Describes and seeks consumers for the CLI and the inspector.

import type { WriterReport } from '../../codec/metadata/health-block.js'
import { describeError, WalError } from '../../core/errors.js'
import { reportedKind, viewOfHold } from '../../core/hold-kind.js'
import type { ConsumerInfo, RetryingKey } from '../../core/types/consumers.js'
import type { WalBase } from '../../core/types/log.js'
import type { WriterInfo } from '../../core/types/reports.js'
import { STUCK_VIEW, VIEW_RECOVERY, viewAdviceForFiles } from '../../core/view-advice.js'
import { systemClock } from '../../util/clock.js'
import { withClosing } from '../../util/promises.js'
import { timestampAfter } from './stored-entries.js'

const CONSUMER_RECOVERY = 'walrus-wal/docs/operations/runbook.md#recover-a-consumer'

export type SeekTarget = number | 'start' | 'end'

/** A consumer of another process has the state `'unknown'` unless it has recorded a failure, or its writer has reported it. */
export type InspectedConsumer = Omit<ConsumerInfo, 'state' | 'active'> & {
  state: ConsumerInfo['state'] | 'unknown'
  active: boolean | undefined
  /** The age of the oldest unprocessed entry, by its timestamp. Absent if there is none, or if it cannot be read. */
  lagMs?: number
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
  if (writer.state !== 'closed' && writer.state !== 'crashed')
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
  const { failedIndex, lastFailedIndex, since, ...rest } = consumer
  return { ...rest, state: 'stopped', error: new WalError('WAL_TRUNCATED', `${loss} ${advice}`) }
}

function lossOf(consumer: ConsumerInfo, firstIndex: number, lastIndex: number): string | undefined {
  const { checkpointIndex, error } = consumer
  if (checkpointIndex > lastIndex) return 'The checkpoint is ahead of the log.'
  // An unreadable checkpoint shows as 0, and so does that of a view that has yet to learn its position.
  const isKnown = checkpointIndex > 0 || (error === undefined && reportedKind(consumer) === 'consumer')
  return isKnown && checkpointIndex < firstIndex - 1 ? 'Unprocessed entries were deleted.' : undefined
}

/** Adds `lagMs`. */
export async function withLagTimes(
  reader: WalBase<unknown>,
  consumers: InspectedConsumer[],
): Promise<InspectedConsumer[]> {
  const result = []
  for (const consumer of consumers) {
    const { lagEntries, checkpointIndex } = consumer
    const timestamp = lagEntries > 0 ? await timestampAfter(reader, checkpointIndex).catch(() => undefined) : undefined
    if (timestamp === undefined) result.push(consumer)
    else result.push({ ...consumer, lagMs: Math.max(0, systemClock.now() - timestamp) })
  }
  return result
}

type WithErrorText<T> = Omit<T, 'error'> & { error?: string }

/** Replaces the errors with their messages, because JSON.stringify() turns an Error into `{}`. */
export function consumerReport({
  retries,
  ...consumer
}: InspectedConsumer): WithErrorText<Omit<InspectedConsumer, 'retries'>> & { retries?: WithErrorText<RetryingKey>[] } {
  return { ...withErrorText(consumer), ...(retries && { retries: retries.map(withErrorText) }) }
}

function withErrorText<T extends { error?: unknown }>({ error, ...rest }: T): WithErrorText<T> {
  return error === undefined ? rest : { ...rest, error: describeError(error) }
}

/** A view has its own position. Moving its checkpoint would skip nothing, and let retention delete what the view needs. */
export function assertCanSeek({ name, isProjection }: Pick<ConsumerInfo, 'name' | 'isProjection'>): void {
  const view = viewOfHold(name)
  if (view !== undefined) throw new WalError('WAL_UNSUPPORTED', viewAdviceForFiles(view))
  if (!isProjection) return
  const message = `'${name}' belongs to a projection, whose position is in its database, so a seek would skip nothing. Nothing was changed. See ${STUCK_VIEW}`
  throw new WalError('WAL_UNSUPPORTED', message)
}

export async function seekConsumer(reader: WalBase<unknown>, name: string, to: SeekTarget): Promise<void> {
  assertCanSeek(reader.consumers().find(consumer => consumer.name === name) ?? { name })
  await withClosing(reader.consumer(name), consumer => consumer.seek(to))
}
