// Requests, reads and open resources stay in proportion to the job.
import { allows } from '../../exceptions.js'
import { clock, MINUTE, productTimers, since } from '../../time.js'
import type { Consumer } from '../consumer.js'
import type { Service } from '../service.js'
import { faultKinds } from './liveness.js'

export function watchWork(service: Service): void {
  readsInProportion(service)
  commandsDoNotStarve(service)
  restsWhenIdle(service)
  releasesEverything(service)

  for (const consumer of service.consumers) {
    if (consumer.policy.readsStatus) adaptsToLimits(consumer)
    // A log that needs space stores the checkpoints sooner.
    if (service.plan.wal.retention === undefined) obeysCheckpointInterval(consumer)
  }
}

function obeysCheckpointInterval(consumer: Consumer): void {
  const { checkpointIntervalMs = 100 } = consumer.plan
  let storedAt = -Infinity
  let earlyInRow = 0
  // The start and the end of a run, a seek() and a compaction each cause a checkpoint too.
  consumer.on('checkpoint', () => {
    earlyInRow = since(storedAt) < checkpointIntervalMs / 2 ? earlyInRow + 1 : 0
    storedAt = clock.now
    if (earlyInRow > 10) consumer.alarm('work:checkpoints-too-often')
  })
  consumer.on('run', () => (earlyInRow = 0))
}

/** A lasting size limit costs a bounded number of sends for each entry, also behind a rate limit. */
function adaptsToLimits(consumer: Consumer): void {
  const { sink } = consumer
  const startWindow = () => ({ startedAt: clock.now, faults: sink.faults, delivered: 0, sent: 0, largest: 0 })
  let window = startWindow()

  // What the rate limiter refuses is bounded by the backoff.
  consumer.on('reply', ({ messages: { length } }, { status }) => {
    if (status === 200) window.delivered += length
    if (status === 200 || status === 413) window.sent += length
    window.largest = Math.max(window.largest, length)
  })
  consumer.on('run', () => (window = startWindow()))
  consumer.on('sample', () => {
    const isSteady =
      sink.hasOnly('rate', 'size') && sink.faults === window.faults && !consumer.plan.options.wholeBatches
    if (isSteady && since(window.startedAt) < 2 * MINUTE) return

    // Finding the limit repeats the first chunk a few times.
    const { delivered, sent, largest } = window
    if (isSteady && sent > 3 * delivered + 5 * largest)
      consumer.alarm(`work:sends-per-entry:${faultKinds(consumer)}`, `sent ${sent} for ${delivered}`)
    window = startWindow()
  })
}

function readsInProportion(service: Service): void {
  const { disk, model, consumers } = service
  const HEADER_BYTES = 8192
  const firstReadBytes = () => Math.min(model.bytes, 256 * 1024)
  const sizeOf = (segment?: string) => service.wal.segments().find(({ path }) => path === segment)?.bytes ?? 0

  // A run that starts reads ahead of its checkpoint.
  let readAheadBytes = 0
  for (const consumer of consumers) consumer.on('run', () => (readAheadBytes += firstReadBytes()))

  // Each halving takes up to two reads. A follower tries each of them four times, and then examines the segment.
  let bisectionBytes = 0
  service.on('bisected', ({ segment }) => {
    bisectionBytes += 2 * Math.log2(model.messages.length) * 5 * sizeOf(segment)
  })

  // These costs are fixed, so they get no factor.
  let fixedBytes = 0
  // It takes the first read of a key to notice that retention has deleted its start.
  service.on('rejection', (_, { code, key }) => code === 'WAL_TRUNCATED' && key && (fixedBytes += firstReadBytes()))
  // A command that cannot load its key meets the damage three times: in a read of many entries, in one that starts at the
  // damage, and in one of a single entry. Each scans the segment, to rule out a wrong offset.
  service.on('rejection', ({ name }, { code, segment }) => {
    if (!allows('damagedEntry', name === 'command' && code === 'WAL_CORRUPT')) return
    fixedBytes += 3 * (model.bytes + sizeOf(segment))
  })
  // However few entries a segment has, compression copies its header, and a follower reads that and the one before it.
  service.on('open', () => service.wal.on('rotate', () => (fixedBytes += 4 * HEADER_BYTES)))

  service.on('rest', () => {
    const neededBytes = model.bytes * (service.fullReads + consumers.length) + readAheadBytes + bisectionBytes + 200_000
    if (disk.segmentBytesRead > 8 * neededBytes + fixedBytes + 2 * model.bytes * service.readers)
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
  service.on('rest', (_health, diskOperations) => {
    if (diskOperations > 600 && !allows('followerLag', service.follower !== undefined))
      service.run.alarm('work:busy-while-idle', `${diskOperations} file operations in two minutes`)
  })
}

function releasesEverything(service: Service): void {
  service.on('close', () => {
    const { openFiles } = service.disk.fileSystem
    if (openFiles > 0) service.run.alarm('work:files-open-after-close', `${openFiles} files`)
    // The code of a crashed process can still set timers.
    const hasCrashed = service.plan.steps.some(
      step => step.do === 'powerLoss' || step.do === 'kill' || 'endsBy' in step,
    )
    if (!hasCrashed && productTimers().length > 0) service.run.alarm('work:timers-after-close')
  })
}
