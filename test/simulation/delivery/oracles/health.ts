// health() fails when nothing moves, and passes when all is well.
import { allows } from '../../exceptions.js'
import { withoutValues } from '../../run.js'
import { after, clock, SECOND, since } from '../../time.js'
import { type Consumer, isExpiry } from '../consumer.js'
import { describe, SAMPLE_INTERVAL_MS } from '../sample.js'
import type { Service } from '../service.js'
import { MAX_REJECTIONS_IN_ROW } from './safety.js'

/** The default `stallTimeoutMs`, and time for the samples to notice. */
const STALL_MS = 90 * SECOND

export function watchHealth(service: Service): void {
  service.on('sample', ({ ok }) => {
    if (ok && service.wal.status !== 'open') service.run.alarm(`health:passes-while-${service.wal.status}`)
  })
  service.on('rest', ({ reasons }) => {
    // The segment that records the loss also counts as corrupt.
    const hasLostProducers = reasons.some(text => service.hasLostProducers(text))
    const reason = reasons.find(
      text => !allows('lostProducers', hasLostProducers && /producer sequences|has met corruption/.test(text)),
    )
    if (reason !== undefined)
      service.run.alarm(`health:fails-after-healing:${withoutValues(reason).slice(0, 32)}`, reason)
  })

  for (const consumer of service.consumers) {
    failsWhileStuck(consumer)
    failsWhileSinkRejectsEverything(consumer)
    failsWhileAheadOfLog(consumer)
    passesWhileWell(consumer)
    reportsOnlyCurrentRetries(consumer)
    if (consumer.readsStatus) passesWhileThrottled(consumer)
  }
}

/** "Consumer c0 is retrying: ..." becomes "retrying". */
const kindOf = (complaint: string) => complaint.split(/[ :]/)[3]

const mayBeAtRejectionLimit = ({ rejectionsInRow, refusedInRow }: Consumer) =>
  rejectionsInRow.length > 0 && Math.max(rejectionsInRow.length, refusedInRow.size) >= MAX_REJECTIONS_IN_ROW

const isAheadOfLog = ({ handle, log }: Consumer) => handle !== undefined && handle.checkpointIndex > log.committedIndex

/** A restore has removed entries that the consumer has processed. */
function failsWhileAheadOfLog(consumer: Consumer): void {
  consumer.on('sample', sample => {
    // A run rejects only once its calls have finished.
    if (consumer.inFlight.size > 0) return
    if (isAheadOfLog(consumer) && sample.complaints.length === 0 && since(consumer.runStartedAt) > SAMPLE_INTERVAL_MS)
      consumer.alarm('health:passes-without-history', describe(sample))
  })
}

function failsWhileStuck(consumer: Consumer): void {
  let idleAt = 0
  consumer.on('request', ({ messages }) => {
    if (allows('crash', !messages.every(message => consumer.ledger.owes(message)))) idleAt = clock.now
  })

  // While every call fails, entries that expire or are deleted are no progress, unless they were the last ones.
  let isFailing = false
  const isCaughtUp = () => consumer.handle?.lagEntries === 0 || consumer.ledger.heads().length === 0
  function onRemoval(): void {
    if (!isFailing) idleAt = clock.now
    else after(0, () => isCaughtUp() && (idleAt = clock.now))
  }
  consumer.on('run', () => (isFailing = false))
  consumer.on('reply', (_call, { status }) => (isFailing = status !== 200))
  consumer.on('giveUp', (_message, error) => (isExpiry(error) ? onRemoval() : (idleAt = clock.now)))
  consumer.on('lost', onRemoval)
  // Once the calls from before a seek() have settled, the run passes the entries that its filter excludes.
  consumer.on('reply', ({ startedAt }) => {
    const hasWaited = consumer.isConcurrent && startedAt <= consumer.runStartedAt
    if (allows('seekWaitsForCalls', hasWaited && consumer.plan.filter !== undefined)) idleAt = clock.now
  })

  consumer.on('sample', sample => {
    const { owed, complaints, info } = sample
    if (owed.length === 0 || consumer.handle === undefined) idleAt = clock.now
    const stuckMs = since(consumer.deliveredAt, consumer.runStartedAt, idleAt)
    if (complaints.length > 0 || stuckMs <= STALL_MS + (consumer.plan.options.lingerMs ?? 0)) return

    const retrying = new Set(info?.retries?.map(({ key, index }) => key ?? index))
    const onlyRetryingKeysWait = owed.every(
      ({ key, index, storedAt }) => retrying.has(key ?? index!) || since(storedAt!) < STALL_MS + consumer.maxDelayMs,
    )
    const hasSucceeded = consumer.deliveredAt >= consumer.runStartedAt
    if (!allows('retryingKeys', consumer.isConcurrent && hasSucceeded && onlyRetryingKeysWait))
      consumer.alarm('health:passes-while-stuck', describe(sample))
  })
}

function failsWhileSinkRejectsEverything(consumer: Consumer): void {
  const { wholeBatches, concurrency = 0 } = consumer.plan.options
  consumer.on('sample', sample => {
    if (consumer.handle === undefined || allows('wholeBatches', wholeBatches === true)) return
    if (consumer.rejectionsInRow.length > MAX_REJECTIONS_IN_ROW + concurrency && sample.complaints.length === 0)
      consumer.alarm('health:passes-while-rejected', describe(sample))
  })
}

/** A stale retry can hide behind `throttled`, and leave health() right by chance. */
function reportsOnlyCurrentRetries(consumer: Consumer): void {
  consumer.on('sample', sample => {
    const { info, owed } = sample
    if (info === undefined || !info.active || info.lagEntries > 0 || owed.length > 0) return
    if (allows('rejectionLimit', mayBeAtRejectionLimit(consumer))) return
    if (consumer.busySlots === 0 && (info.state === 'retrying' || info.retryingKeys !== undefined))
      consumer.alarm('health:retry-is-stale', describe(sample))
  })
}

function passesWhileWell(consumer: Consumer): void {
  let missedAt = -Infinity
  consumer.on('giveUp', (_message, error) => isExpiry(error) && (missedAt = clock.now))
  consumer.on('lost', () => (missedAt = clock.now))
  // The success of a call from before a seek() is void.
  let succeededAt = -Infinity
  consumer.on('reply', ({ startedAt }, { status }) => {
    if (status === 200 && startedAt >= consumer.runStartedAt) succeededAt = clock.now
  })

  consumer.on('sample', sample => {
    const [complaint] = sample.complaints
    if (complaint === undefined || consumer.handle === undefined) return
    if (allows('aheadOfFollower', isAheadOfLog(consumer))) return
    if (allows('rejectionLimit', mayBeAtRejectionLimit(consumer))) return
    const hasJustMissed = since(missedAt) < STALL_MS + (consumer.plan.options.lingerMs ?? 0)
    const mayStall = hasJustMissed && missedAt >= consumer.deliveredAt
    if (allows('missedEntries', mayStall && kindOf(complaint) === 'stalled')) return

    const isWorking = sample.owed.length === 0 || since(consumer.progressAt) < SAMPLE_INTERVAL_MS
    const calmMs = since(consumer.troubleAt, consumer.faultAt, consumer.runStartedAt)
    if (isWorking && calmMs > 30 * SECOND + consumer.longestPauseMs)
      consumer.alarm(`health:fails-while-well:${kindOf(complaint)}`, describe(sample))

    const isRecent = (time: number) => since(time) < 20 * SECOND
    const isDelivering = isRecent(succeededAt) && [...consumer.inFlight].every(call => isRecent(call.startedAt))
    if (sample.info?.stalledMs && isDelivering && !sample.isObstructed && since(consumer.troubleAt) > 70 * SECOND)
      consumer.alarm('health:stalled-while-delivering', describe(sample))
  })
}

/** A sink that is only slow or limited, and says so, is no reason to page anyone for minutes. */
function passesWhileThrottled(consumer: Consumer): void {
  const { sink } = consumer
  let failingSamples = 0
  consumer.on('sample', sample => {
    const [complaint] = sample.complaints
    const isSilent = sink.faults.some(fault => fault.kind === 'rate' && !fault.sendsRetryAfter)
    const isThrottled = sink.hasOnly('size', 'slow', 'rate') && !isSilent && !sample.isObstructed
    const isDelivering = since(consumer.deliveredAt) < SAMPLE_INTERVAL_MS
    failingSamples = isThrottled && isDelivering && complaint !== undefined ? failingSamples + 1 : 0
    if (failingSamples > 12) consumer.alarm(`health:fails-while-delivering:${kindOf(complaint!)}`, describe(sample))
  })
}
