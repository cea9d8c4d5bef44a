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
  commandsDoNotStarve(service)
  restsWhenIdle(service)
  releasesEverything(service)

  for (const consumer of service.consumers) {
    if (consumer.readsStatus) obeysRetryAfter(consumer)
    if (!consumer.readsStatus && consumer.plan.policy !== 'retry') continue
    obeysBackoff(consumer)
    adaptsToLimits(consumer)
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

/** An outage or a rate limit never gets the same entry again without a pause. */
function obeysBackoff(consumer: Consumer): void {
  const { minDelayMs = 100, jitter } = consumer.plan.retry ?? {}
  if (jitter) return
  const failedAt = new Map<Message | undefined, number>()

  consumer.on('run', () => failedAt.clear())
  consumer.on('reply', ({ messages, startedAt }, { status }) => {
    if ((status === 429 || status === 503) && startedAt > consumer.runStartedAt) failedAt.set(messages[0], clock.now)
  })
  consumer.on('request', ({ messages: [first] }) => {
    if (first !== undefined && since(failedAt.get(first) ?? -Infinity) < minDelayMs - 1)
      consumer.alarm('work:backoff-ignored', `entry ${first.index}`)
  })
}

/** A lasting size limit costs a bounded number of sends for each entry, also behind a rate limit. */
function adaptsToLimits(consumer: Consumer): void {
  const { sink } = consumer
  const startWindow = () => ({
    startedAt: clock.now,
    faults: sink.faults,
    settled: consumer.settled,
    sent: 0,
    largest: 0,
  })
  let window = startWindow()

  // What the rate limiter refuses is bounded by the backoff.
  consumer.on('reply', ({ messages }, { status }) => {
    if (status !== 429) window.sent += messages.length
    window.largest = Math.max(window.largest, messages.length)
  })
  consumer.on('sample', ({ isObstructed }) => {
    const isSteady = sink.hasOnly('rate', 'size') && sink.faults === window.faults && !isObstructed
    if (isSteady && since(window.startedAt) < 5 * MINUTE) return

    const settled = consumer.settled - window.settled
    // Finding the limit repeats the first chunk a few times.
    if (isSteady && settled > 5 && window.sent > 15 * settled + 5 * window.largest)
      consumer.alarm(`work:sends-per-entry:${faultKinds(consumer)}`, `sent ${window.sent} for ${settled}`)
    window = startWindow()
  })
}

function dropsOnlyWhatAWriteNeeds(service: Service): void {
  /** The index file and the key table of a segment each take a block. */
  const SEGMENT_OVERHEAD_BYTES = 8192
  service.on('drop', drop => {
    if (allows('fullDisk', service.wasDiskFull()) || allows('mergedWrite', since(service.burstAt) <= SECOND)) return
    const maxBytes = service.plan.wal.retention!.maxBytes!
    if (allows('smallLog', maxBytes < 256 * 1024)) return
    const leftBytes = service.wal.segments().reduce((sum, { bytes }) => sum + bytes + SEGMENT_OVERHEAD_BYTES, 0)
    const copyBytes = allows('compressedCopy', service.plan.wal.compression !== undefined) ? maxBytes / 16 : 0
    if (leftBytes + copyBytes < maxBytes / 2)
      service.run.alarm('work:drops-too-much', `${leftBytes} bytes are left after ${JSON.stringify(drop)}`)
  })
}

function readsInProportion(service: Service): void {
  const { disk, model, consumers } = service
  const HEADER_BYTES = 8192
  const firstReadBytes = () => Math.min(model.bytes, 256 * 1024)

  // A run that starts reads ahead of its checkpoint.
  let readAheadBytes = 0
  for (const consumer of consumers) consumer.on('run', () => (readAheadBytes += firstReadBytes()))

  // These costs are fixed, so they get no factor.
  let fixedBytes = 0
  // It takes the first read of a key to notice that retention has deleted its start.
  service.on('rejection', (_, { code, key }) => code === 'WAL_TRUNCATED' && key && (fixedBytes += firstReadBytes()))
  // A command that cannot load its key meets the damage three times: in a read of many entries, in one that starts at the
  // damage, and in one of a single entry. Each scans the segment, to rule out a wrong offset.
  service.on('rejection', ({ name }, { code, segment }) => {
    if (!allows('damagedEntry', name === 'command' && code === 'WAL_CORRUPT')) return
    const segmentBytes = service.wal.segments().find(({ path }) => path === segment)?.bytes ?? 0
    fixedBytes += 3 * (model.bytes + segmentBytes)
  })
  // However few entries a segment has, compression copies its header, and a follower reads that and the one before it.
  service.on('open', () => service.wal.on('rotate', () => (fixedBytes += 4 * HEADER_BYTES)))

  service.on('rest', () => {
    const neededBytes = model.bytes * (service.fullReads + consumers.length) + readAheadBytes + 200_000
    if (disk.segmentBytesRead > 8 * neededBytes + fixedBytes)
      service.run.alarm('work:read-amplification', `read ${disk.segmentBytesRead} bytes for ${model.bytes} appended`)
  })
}

/** Commands take turns, so only a plain append can make one run again and again. */
function commandsDoNotStarve(service: Service): void {
  const { steps, consumers } = service.plan
  if (consumers.some(({ appends }) => appends) || steps.some(step => step.do === 'write' && step.via !== 'command'))
    return
  service.on('command', attempt => attempt > 30 && service.run.alarm('work:command-attempts'))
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
