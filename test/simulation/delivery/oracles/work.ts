// Requests, reads, dropped entries and open resources stay in proportion to the job.
import { allows } from '../../exceptions.js'
import { clock, MINUTE, productTimers, SECOND, since } from '../../time.js'
import type { Consumer } from '../consumer.js'
import type { Message } from '../model.js'
import type { Service } from '../service.js'
import { faultKinds } from './liveness.js'

export function watchWork(service: Service): void {
  dropsOnlyWhatAWriteNeeds(service)
  readsInProportion(service)
  restsWhenIdle(service)
  releasesEverything(service)

  for (const consumer of service.consumers) {
    if (consumer.readsStatus) obeysRetryAfter(consumer)
    if (consumer.readsStatus || consumer.plan.policy === 'retry') adaptsToLimits(consumer)
  }
}

function obeysRetryAfter(consumer: Consumer): void {
  const pausesRun = !consumer.isConcurrent || consumer.plan.policy === 'http'
  const scopeOf = (messages: readonly Message[]) => (pausesRun ? undefined : messages[0])
  const pauses = new Map<Message | undefined, { from: number; until: number }>()

  consumer.on('run', () => pauses.clear())
  consumer.on('reply', ({ messages, startedAt }, { retryAfterMs }) => {
    if (retryAfterMs === undefined || startedAt < consumer.runStartedAt) return
    pauses.set(scopeOf(messages), { from: clock.now, until: clock.now + retryAfterMs })
  })
  consumer.on('request', ({ messages }) => {
    const pause = pauses.get(scopeOf(messages))
    // A request can start at the instant at which the answer to another one arrives.
    if (pause !== undefined && messages.length > 0 && clock.now > pause.from && clock.now < pause.until - 1)
      consumer.alarm('work:retry-after-ignored', `${Math.round(pause.until - clock.now)} ms early`)
  })
}

/** A lasting limit of rate or size costs a bounded number of sends for each entry. */
function adaptsToLimits(consumer: Consumer): void {
  const { sink, totals } = consumer
  let window = { ...totals, startedAt: 0, faults: sink.faults }

  consumer.on('sample', ({ isObstructed }) => {
    const isSteady = sink.hasOnly('rate', 'size') && sink.faults === window.faults && !isObstructed
    if (isSteady && since(window.startedAt) < 5 * MINUTE) return

    const [sent, settled] = [totals.sent - window.sent, totals.settled - window.settled]
    const isSilent = sink.faults.some(fault => fault.kind === 'rate' && !fault.sendsRetryAfter)
    const keysCompete = allows(
      'independentRetries',
      consumer.isConcurrent && (consumer.plan.policy !== 'http' || isSilent),
    )
    if (
      isSteady &&
      !keysCompete &&
      totals.delivered - window.delivered > 5 &&
      sent > (15 + blindRetries(consumer)) * settled
    )
      consumer.alarm(`work:sends-per-entry:${faultKinds(consumer)}`, `sent ${sent} for ${settled}`)
    window = { ...totals, startedAt: clock.now, faults: sink.faults }
  })
}

/** Without Retry-After, a consumer can only try after each backoff whether the rate limiter lets it through. */
function blindRetries({ sink, plan, readsStatus, maxDelayMs }: Consumer): number {
  const meanDelayMs = plan.retry?.jitter ? maxDelayMs / 2 : maxDelayMs
  const intervals = sink.faults.map(fault =>
    fault.kind === 'rate' && !(readsStatus && fault.sendsRetryAfter) ? fault.intervalMs : 0,
  )
  return Math.max(0, ...intervals) / meanDelayMs
}

function dropsOnlyWhatAWriteNeeds(service: Service): void {
  /** The index file and the key table of a segment each take a block. */
  const SEGMENT_OVERHEAD_BYTES = 8192
  service.on('drop', drop => {
    if (allows('fullDisk', service.wasDiskFull()) || allows('mergedWrite', since(service.burstAt) <= SECOND)) return
    const maxBytes = service.plan.wal.retention!.maxBytes!
    if (allows('smallLog', maxBytes < 256 * 1024)) return
    const leftBytes = service.wal.segments().reduce((sum, { bytes }) => sum + bytes + SEGMENT_OVERHEAD_BYTES, 0)
    if (leftBytes < maxBytes / 2)
      service.run.alarm('work:drops-too-much', `${leftBytes} bytes are left after ${JSON.stringify(drop)}`)
  })
}

function readsInProportion(service: Service): void {
  const { disk, model, consumers } = service
  // A run that starts reads ahead of its checkpoint.
  let readAheadBytes = 0
  for (const consumer of consumers) consumer.on('run', () => (readAheadBytes += Math.min(model.bytes, 256 * 1024)))

  service.on('rest', () => {
    const neededBytes = model.bytes * (service.fullReads + consumers.length) + readAheadBytes + 200_000
    if (disk.segmentBytesRead > 8 * neededBytes)
      service.run.alarm('work:read-amplification', `read ${disk.segmentBytesRead} bytes for ${model.bytes} appended`)
  })
}

function restsWhenIdle(service: Service): void {
  service.on('rest', (health, diskOperations) => {
    if (diskOperations > 600 && !allows('followerLag', service.follower !== undefined))
      service.run.alarm('work:busy-while-idle', `${diskOperations} file operations in two minutes`)

    const { length } = service.wal.segments()
    if (health.ok && service.plan.wal.retention?.deleteConsumed && length > 1)
      service.run.alarm('work:consumed-segments-remain', `${length} segments`)
  })
}

function releasesEverything(service: Service): void {
  service.on('close', () => {
    const { openFiles } = service.disk.fileSystem
    if (openFiles > 0) service.run.alarm('work:files-open-after-close', `${openFiles} files`)
    // The code of a crashed process can still set timers.
    const hasCrashed = service.plan.steps.some(step => step.do === 'powerLoss' || step.do === 'kill')
    if (!hasCrashed && productTimers().length > 0) service.run.alarm('work:timers-after-close')
  })
}
