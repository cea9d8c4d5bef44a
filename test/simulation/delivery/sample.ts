import type { ConsumerInfo, HealthReport } from '../../../src/index.js'
import { allows } from '../exceptions.js'
import { clock, SECOND } from '../time.js'
import type { Consumer } from './consumer.js'
import type { Message } from './model.js'
import type { Service } from './service.js'

export const SAMPLE_INTERVAL_MS = 10 * SECOND
const LARGEST_BATCH = 5

/** What the product reports about a consumer at one moment, and what the model knows. */
export interface Sample {
  info: ConsumerInfo | undefined
  /** The reasons of `health()` that concern this consumer. */
  complaints: string[]
  /** The next message of each lane. */
  owed: Message[]
  /** Those of them that the sink would accept. */
  deliverable: Message[]
  /** The log, its disk or its decoder keeps the consumer from working. */
  isObstructed: boolean
  /** Nothing excuses the consumer from making progress. */
  mustProgress: boolean
}

export function takeSample(service: Service, consumer: Consumer, health: HealthReport): Sample {
  const { name, sink } = consumer
  const info = consumer.log.consumers().find(known => known.name === name)
  const complaints = health.reasons.filter(reason => reason.startsWith(`Consumer ${name} `))
  const owed = consumer.ledger.heads()
  const deliverable = owed.filter(message => !sink.blocks(message))

  const isObstructed = hasObstacle(service, consumer, info)
  if (isObstructed || sink.faults.length > 0) consumer.faultAt = clock.now
  const mustProgress =
    consumer.handle !== undefined && deliverable.length > 0 && !isObstructed && !mayWaitForSink(consumer, info)
  return { info, complaints, owed, deliverable, isObstructed, mustProgress }
}

function hasObstacle(service: Service, { plan }: Consumer, info: ConsumerInfo | undefined): boolean {
  const needsSpace = plan.deadLetter || plan.appends || plan.isOnFollower || service.plan.wal.reserveBytes
  // A run that has failed is started again within this time.
  const recently = clock.now - 30 * SECOND
  const isBeforeDamage = service.damages.some(
    ({ until, lastIndex }) => until > recently && (info?.checkpointIndex ?? 0) < lastIndex,
  )
  const stopsAtUndecodable = ['retry', 'stop', 'by-status', 'three-attempts'].includes(plan.policy)
  return (
    allows('fullDisk', Boolean(needsSpace) && service.wasDiskFull()) ||
    allows('damagedEntry', isBeforeDamage) ||
    allows('undecodableEntry', stopsAtUndecodable && service.badDecoder.until > recently)
  )
}

/** Whether the consumer's own options keep it from delivering an entry that the sink would accept. */
function mayWaitForSink({ plan, sink, timeoutMs, isConcurrent }: Consumer, info: ConsumerInfo | undefined): boolean {
  const smallestCall = plan.options.wholeBatches ? LARGEST_BATCH : 1
  const slowestMs = sink.faults.reduce(
    (sum, fault) => sum + (fault.kind === 'slow' ? fault.msPerEntry * smallestCall : 0),
    plan.sinkLatencyMs,
  )
  const refusesBatch =
    sink.has('down', 'hang', 'refuse', 'poison', 'age') ||
    sink.faults.some(fault => fault.kind === 'size' && fault.maxEntries < smallestCall)
  return (
    allows('stopPolicy', plan.policy === 'stop' && sink.faults.length > 0) ||
    allows('noTimeout', timeoutMs === undefined && sink.has('hang', 'slow')) ||
    allows('timeoutTooShort', timeoutMs !== undefined && slowestMs >= timeoutMs) ||
    allows('wholeBatches', plan.options.wholeBatches === true && refusesBatch) ||
    allows('keyLimit', isConcurrent && info?.pausedBy !== undefined)
  )
}

export function describe({ info, owed, deliverable }: Sample): string {
  const error = (info?.error as Error | undefined)?.message
  return `owes ${(deliverable[0] ?? owed[0])?.index}, reports ${JSON.stringify({ ...info, error, retries: undefined })}`
}
