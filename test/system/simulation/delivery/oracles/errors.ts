// A call or a run rejects only with an error that the world explains.
import { HttpError } from '../../../../../src/extensions/http/index.js'
import type { WalError } from '../../../../../src/index.js'
import { allows } from '../../exceptions.js'
import { withoutValues } from '../../run.js'
import { isSyncFailure } from '../../world/disk.js'
import { type Consumer, ReportError, SinkError } from '../consumer.js'
import type { Operation, Service } from '../service.js'

const DEFAULT_RESERVE_BYTES = 256 * 1024
/** A segment header and both manifest slots. */
const RECOVERY_OVERHEAD_BYTES = 3 * 4096
/** All of a stored entry but its filler, in either format and with a commit of its own. */
const MAX_ENTRY_OVERHEAD_BYTES = 300

export function watchErrors(service: Service): void {
  const followsFailedSync = (error: WalError) => service.hasFailedSync && isSyncFailure(error)
  service.on('rejection', (operation, error) => {
    if (!followsFailedSync(error) && !explainsRejection(service, operation, error))
      service.run.alarm(`error:${operation.name}:${error.code}:${withoutValues(error.message)}`, error.message)
  })

  for (const consumer of service.consumers) {
    consumer.on('failure', error => {
      if (!followsFailedSync(error) && !explainsFailure(service, consumer, error))
        consumer.alarm(`error:run:${error.code}:${withoutValues(error.message)}`, error.message)
    })
  }
}

function explainsRejection(
  service: Service,
  { name, startedAt, expected }: Operation,
  { code, message }: WalError,
): boolean {
  if (expected.includes(code) || allows('lostProducers', service.hasLostProducers(message))) return true
  const { retention, reserveBytes } = service.plan.wal
  const wasCut = service.cutAt >= startedAt

  switch (code) {
    case 'WAL_CLOSED':
      return !service.isUp
    case 'WAL_NO_SPACE': {
      // The default reserve exists for these calls. A restored or copied log has had no chance to create one.
      const usesReserve = ['open', 'truncateBefore'].includes(name) && !reserveBytes && service.directory === '/log'
      const isFull = service.wasDiskFull(startedAt) || retention?.maxBytes !== undefined
      if (!isFull || !usesReserve) return isFull
      if (name !== 'open') return false
      return (
        allows('unsyncedReserve', service.mayLackReserve) ||
        allows(
          'largeRecovery',
          service.wasDiskFull(startedAt) && mayOutgrow(service) && exceedsReserve(service, message),
        )
      )
    }
    case 'WAL_IO':
    case 'WAL_CORRUPT': {
      if (service.damagedUntil <= startedAt) return false
      if (name === 'append') return allows('missingKeyTable', lacksKeyTable(service, startedAt))
      if (name === 'open')
        return allows(
          'damagedHeader',
          service.damages.some(({ isInHeader, until }) => isInHeader && until > startedAt),
        )
      return allows('damagedEntry', name !== 'close')
    }
    case 'WAL_INVALID_ENTRY':
      return allows(
        'undecodableEntry',
        ['command', 'copy', 'read'].includes(name) && service.badDecoder.until > startedAt,
      )
    case 'WAL_TRUNCATED':
      // A command cannot load a key whose first entries retention has deleted.
      return wasCut || name === 'command' || (name === 'backup' && service.truncatedBefore > 0)
    case 'WAL_BACKPRESSURE':
    case 'WAL_INDEX_OUT_OF_RANGE':
      return wasCut
    default:
      return false
  }
}

/** The default reserve grows by one write, by little in a bounded log, and not while the disk lacks the space. */
function mayOutgrow({ plan, disk, unsynced }: Service): boolean {
  const { sync = 'always', retention } = plan.wal
  const followsFullDisk = unsynced.some(({ createdAt }) => createdAt >= disk.firstFullAt)
  return sync !== 'always' || retention?.maxBytes !== undefined || followsFullDisk
}

/** Whether recovery asks for more than the reserve, and for no more than a copy of the unsynced entries takes. */
function exceedsReserve({ unsynced }: Service, message: string): boolean {
  const statedBytes = Number(/recovery needs (\d+) bytes/.exec(message)?.[1])
  const copiedBytes = unsynced.reduce((sum, { data }) => sum + data.filler.length + MAX_ENTRY_OVERHEAD_BYTES, 0)
  return statedBytes > DEFAULT_RESERVE_BYTES && statedBytes <= copiedBytes + RECOVERY_OVERHEAD_BYTES
}

/** Whether a segment that was damaged at this time has no key table. A power loss can tear one, and a cut outdate it. */
function lacksKeyTable({ damages, disk, plan }: Service, at: number): boolean {
  const causes = plan.steps.filter(
    step => ['powerLoss', 'truncateAfter'].includes(step.do) || (step.do === 'failSync' && step.endsBy === 'crash'),
  )
  if (causes.some(step => step.at < at)) return true
  return damages.some(({ path, until }) => until > at && !disk.exists(path.replace(/\.wal$/, '.keys')))
}

function explainsFailure(service: Service, consumer: Consumer, error: WalError): boolean {
  const { plan, policy, runStartedAt } = consumer
  // An entry that becomes undecodable while it is retried runs out of attempts with the error of its last call.
  const hasBadDecoder = () => allows('undecodableEntry', service.badDecoder.until > runStartedAt)
  if (error instanceof SinkError || error instanceof HttpError || error.code === 'WAL_TIMEOUT') return policy.mayStop
  if (plan.failures !== undefined && Object(error).code === 'EPIPE') return policy.mayStop
  if (error instanceof ReportError) return !policy.retriesLossReportsForEver
  // This includes a dead letter, which first looks up its key to see whether the entry is deleted.
  if (error.code === 'WAL_IO' || error.code === 'WAL_CORRUPT')
    return allows('damagedEntry', service.damagedUntil > runStartedAt)
  // The run waits for a dead-letter function that is out of space.
  if (error instanceof AggregateError) return error.errors[0] instanceof ReportError && error.code === undefined

  switch (error.code) {
    case 'WAL_TRUNCATED':
      if (error.lost !== 'before') return service.cutAt >= 0
      return !plan.hasOnLost && service.mayLose(consumer, consumer.log.firstIndex - 1)
    case 'WAL_INVALID_ENTRY':
      return hasBadDecoder()
    case 'WAL_NO_SPACE': {
      const hasNoReserve = plan.isOnFollower || service.plan.wal.reserveBytes !== undefined || service.mayLackReserve
      if (plan.appends && policy.mayStop) return true
      return allows('failedCheckpoint', Boolean(hasNoReserve) && service.wasDiskFull(runStartedAt))
    }
    case 'WAL_BACKPRESSURE':
      return policy.mayStop && service.cutAt >= runStartedAt
    case 'WAL_CONSUMER_ACTIVE':
      return allows('unsettledRun', consumer.runs.size > 0)
    default:
      return false
  }
}
