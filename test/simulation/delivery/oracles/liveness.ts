// Whatever can move does move: deliveries, appends, and every call of the API.
import { allows } from '../../exceptions.js'
import { after, clock, MINUTE, SECOND, since } from '../../time.js'
import type { Consumer } from '../consumer.js'
import type { Message } from '../model.js'
import { describe, SAMPLE_INTERVAL_MS } from '../sample.js'
import type { Service } from '../service.js'
import { isCalm } from './safety.js'

const CALL_TIMEOUT_MS = 200 * SECOND

export function watchLiveness(service: Service): void {
  everyCallSettles(service)
  pausesOnlyForAHolder(service)

  for (const consumer of service.consumers) {
    neverStalls(consumer)
    neverCrawls(service, consumer)
    drains(service, consumer)
    catchesUp(service, consumer)
    if (consumer.readsStatus) overtakesAnAgeLimit(consumer)
    if (consumer.isConcurrent) noKeyWaitsBesideAFreeSlot(service, consumer)
  }
}

/** The kinds of the sink's faults, for the name of an alarm. */
export const faultKinds = ({ sink }: Consumer) => [...new Set(sink.faults.map(({ kind }) => kind))].sort().join('+')

/** Calls `listener` whenever the model cannot tell which entries the consumer is working on. */
function onUnknownWork(consumer: Consumer, listener: () => void): void {
  consumer.on('run', listener).on('failure', listener)
  consumer.on('request', ({ messages }) => {
    // A repeated entry takes its turn like any other, and can block its lane.
    const isRepeat = messages.some(message => !consumer.ledger.owes(message))
    if (allows('crash', isRepeat)) listener()
  })
}

/** Calls `listener` for each step towards a size limit, which takes a backoff. Repeating a refused size is no step. */
function onSizeSearchStep(consumer: Consumer, listener: () => void): void {
  let smallestRefused = Infinity
  consumer.on('run', () => (smallestRefused = Infinity))
  consumer.on('reply', ({ messages: { length } }, { status }) => {
    const isTooLarge = status === 413 || status === 500
    if (!allows('sizeSearch', isTooLarge && length < smallestRefused)) return
    smallestRefused = length
    listener()
  })
}

function everyCallSettles(service: Service): void {
  let pausedAt = 0
  function check(): void {
    after(SAMPLE_INTERVAL_MS, check)
    if (service.wal?.status === 'paused') pausedAt = clock.now
    for (const { name, startedAt } of service.pending) {
      const waitsFrom = allows('pausedLog', name !== 'close') ? Math.max(pausedAt, startedAt) : startedAt
      if (since(waitsFrom, service.disk.fullUntil) > CALL_TIMEOUT_MS) service.run.alarm(`liveness:call-hangs:${name}`)
    }
  }
  check()
}

function pausesOnlyForAHolder(service: Service): void {
  const { run, consumers } = service
  let excusedAt = 0
  service.on('open', () => (excusedAt = clock.now))

  service.on('sample', ({ status, reasons }) => {
    if (status === 'failed') run.alarm('liveness:log-failed', reasons[0])
    const cannotCompress = service.damagedUntil > clock.now && reasons.some(text => /unfinished compression/.test(text))
    if (status !== 'paused' || mayPause() || allows('failingCompression', cannotCompress)) excusedAt = clock.now
    else if (since(excusedAt) > 75 * SECOND) run.alarm('liveness:paused-without-holder', reasons[0])
  })

  service.on('rejection', ({ name }, { code, message }) => {
    const isAllWell = service.backupsRunning === 0 && consumers.every(consumer => isCalm(service, consumer))
    if (name === 'append' && code === 'WAL_NO_SPACE' && isAllWell) run.alarm('liveness:full-while-all-is-well', message)
  })

  function mayPause(): boolean {
    const isHolder = (name: string, lagEntries: number) => service.consumer(name).isHeld && lagEntries > 0
    const hasHolder = service.wal.consumers().some(({ name, lagEntries }) => isHolder(name, lagEntries))
    return (
      allows('fullDisk', service.wasDiskFull()) ||
      allows('backupHoldsSpace', service.backupsRunning > 0) ||
      allows('pausedLog', hasHolder && service.plan.wal.retention?.whenFull !== 'drop-oldest')
    )
  }
}

function neverStalls(consumer: Consumer): void {
  const { sink } = consumer
  let excusedAt = 0
  onUnknownWork(consumer, () => (excusedAt = clock.now))
  onSizeSearchStep(consumer, () => (excusedAt = clock.now))
  consumer.on('reply', ({ messages }, { status }) => {
    const hasWastedPermit = sink.has('rate') && status !== 429 && messages.some(message => sink.blocks(message))
    if (allows('sharedRateLimit', consumer.isConcurrent && hasWastedPermit)) excusedAt = clock.now
    const hasHung = status === 0 && sink.has('hang')
    if (allows('onlySlot', consumer.plan.options.concurrency === 1 && hasHung)) excusedAt = clock.now
  })

  consumer.on('sample', sample => {
    if (!sample.mustProgress) excusedAt = clock.now
    // A chunk is halved until it gets through, and a call can be unlucky several times.
    const needsLuck = consumer.isConcurrent ? sink.has('flaky', 'rate') : sink.faults.length > 0
    const attemptMs = consumer.longestPauseMs + (sink.has('hang', 'slow') ? (consumer.timeoutMs ?? 0) : 0)
    // Behind a rate limiter, only the calls that it admits tell anything about the chunk.
    const permitMs = Math.max(0, ...sink.faults.map(fault => (fault.kind === 'rate' ? fault.intervalMs : 0)))
    if (since(consumer.progressAt, excusedAt) > MINUTE + (needsLuck ? 12 : 2) * (attemptMs + permitMs))
      consumer.alarm(`liveness:stall:${faultKinds(consumer)}`, describe(sample))
  })
}

/** With a backlog, a consumer delivers at least a twentieth of what its sink would take. */
function neverCrawls(service: Service, consumer: Consumer): void {
  const { ledger } = consumer
  let window: { startedAt: number; settled: number; backlog: number; possible: number } | undefined
  let rates: { at: number; rate: number }[] = []
  onUnknownWork(consumer, () => (window = undefined))
  onSizeSearchStep(consumer, () => (window = undefined))

  consumer.on('sample', sample => {
    // A fault may have lasted until just before the sample that no longer saw it, and its last backoff began then.
    rates = rates.filter(({ at }) =>
      allows('backoffOutlastsFault', since(at) < 2 * SAMPLE_INTERVAL_MS + consumer.maxDelayMs),
    )
    rates.push({ at: clock.now, rate: entriesPerMs(service, consumer) })
    const rate = Math.min(...rates.map(({ rate }) => rate))

    const backlog = sample.deliverable.reduce((sum, message) => sum + ledger.laneOf(message).length, 0)
    if (!sample.mustProgress || backlog < 20) return void (window = undefined)
    if (window === undefined)
      return void (window = { startedAt: clock.now, settled: consumer.settled, backlog, possible: 0 })

    const isSlotHeld =
      consumer.sink.has('hang') &&
      [...consumer.inFlight].some(call => call.messages.some(item => consumer.sink.blocks(item)))
    if (!allows('onlySlot', consumer.plan.options.concurrency === 1 && isSlotHeld))
      window.possible += SAMPLE_INTERVAL_MS * rate
    if (since(window.startedAt) < 4 * MINUTE + 2 * consumer.longestPauseMs) return
    const settled = consumer.settled - window.settled
    const detail = `settled ${settled} of ${Math.round(window.possible)} possible, ${describe(sample)}`
    if (settled > 0 && settled < Math.min(window.possible / 20, window.backlog))
      consumer.alarm(`liveness:crawl:${faultKinds(consumer)}`, detail)
    window = undefined
  })
}

/** The rate of a plain loop that makes one modest request at a time. */
function entriesPerMs(service: Service, { plan, sink, isConcurrent }: Consumer): number {
  const { chunkMaxEntries = 8, chunkMaxBytes } = plan.options
  let entries = isConcurrent || plan.isStepwise || chunkMaxBytes !== undefined ? 1 : Math.min(8, chunkMaxEntries)
  for (const fault of sink.faults) if (fault.kind === 'size') entries = Math.min(entries, fault.maxEntries)

  let requestMs = plan.sinkLatencyMs + 4 * (service.plan.diskLatencyMs ?? 0)
  for (const fault of sink.faults) if (fault.kind === 'slow') requestMs += fault.msPerEntry * entries
  for (const fault of sink.faults) if (fault.kind === 'rate') requestMs = Math.max(requestMs, fault.intervalMs)
  return entries / requestMs
}

/** After an outage, a sink that refuses old entries must not keep the consumer among those for ever. */
function overtakesAnAgeLimit(consumer: Consumer): void {
  const { sink, plan } = consumer
  let window = { startedAt: 0, lagEntries: 0 }

  consumer.on('sample', sample => {
    const { maxAgeMs = Infinity } = plan.options
    const sendsOldEntries = sink.faults.some(fault => fault.kind === 'age' && fault.olderThanMs < maxAgeMs)
    const mustCatchUp = sink.hasOnly('age') && !allows('expiredAtSink', sendsOldEntries) && !sample.isObstructed
    const lagEntries = sample.info?.lagEntries ?? 0

    if (!mustCatchUp || consumer.handle === undefined || consumer.deliveredAt > window.startedAt)
      window = { startedAt: clock.now, lagEntries }
    else if (since(window.startedAt) > 5 * MINUTE && lagEntries >= Math.max(20, window.lagEntries))
      consumer.alarm('liveness:never-catches-up', describe(sample))
  })
}

/** A key whose entry the sink would accept gets a call, whatever the other keys do. */
function noKeyWaitsBesideAFreeSlot(service: Service, consumer: Consumer): void {
  const { plan, inFlight } = consumer
  const slots = plan.options.concurrency!
  /** By key, because a backoff continues with the next entry if the failed one expires or is removed. */
  const failedAt = new Map<string | number, number>()
  let waitingSince = new Map<Message, number>()
  let throttledUntil = 0
  let newestCall = 0

  onUnknownWork(consumer, () => waitingSince.clear())
  consumer.on('run', () => (newestCall = 0))
  consumer.on('request', ({ messages }) => (newestCall = Math.max(newestCall, messages[0]!.index!)))
  consumer.on('reply', ({ messages }, { status, retryAfterMs = 0 }) => {
    const { key, id } = messages[0]!
    if (status === 200) failedAt.delete(key ?? id)
    else failedAt.set(key ?? id, clock.now)
    if (allows('retryAfterPausesRun', plan.policy === 'http'))
      throttledUntil = Math.max(throttledUntil, retryAfterMs && clock.now + Math.max(retryAfterMs, consumer.maxDelayMs))
  })

  consumer.on('sample', sample => {
    const previous = waitingSince
    waitingSince = new Map()
    const { info } = sample
    if (consumer.handle === undefined || info?.state === 'stopped' || sample.isObstructed) return
    if (allows('keyLimit', info?.pausedBy !== undefined) || allows('stopPolicy', plan.policy === 'stop')) return

    const hasEarlierCall = [...inFlight].some(({ startedAt }) => startedAt <= consumer.runStartedAt)
    if (allows('seekWaitsForCalls', hasEarlierCall)) return
    const endsAfterItsCalls = [...inFlight].some(({ startedAt }) => startedAt <= service.cutAt)
    if (allows('truncatedRun', endsAfterItsCalls)) return

    // The run's reader is behind a failed report if no later entry has had a call.
    const newestReport = Math.max(0, ...consumer.reportFailedAt.keys())
    const unreadFrom = newestReport > newestCall ? newestReport : Infinity

    const { busySlots } = consumer
    const running = new Set([...inFlight].map(({ messages }) => messages[0]))
    for (const message of sample.deliverable) {
      const reportIndex = allows('unreadLoss', message.index! > unreadFrom) ? unreadFrom : message.index!
      const lastFailedAt = consumer.reportFailedAt.get(reportIndex) ?? failedAt.get(message.key ?? message.id)
      const isRetry = lastFailedAt !== undefined
      const hasSlot = busySlots < slots && !allows('retrySlots', isRetry && busySlots >= slots >> 1)
      if (!hasSlot || running.has(message)) continue

      waitingSince.set(message, previous.get(message) ?? clock.now)
      const waitedMs = since(waitingSince.get(message)!, lastFailedAt ?? 0, throttledUntil)
      if (waitedMs > 40 * SECOND + (isRetry ? consumer.longestPauseMs : 0))
        consumer.alarm('liveness:key-waits-beside-free-slot', `entry ${message.index}, ${describe(sample)}`)
    }
  })
}

function drains(service: Service, consumer: Consumer): void {
  let calledAt = -Infinity
  consumer.on('request', () => (calledAt = clock.now)).on('reply', () => (calledAt = clock.now))
  consumer.on('drainTimeout', startedAt => {
    const isIdle = consumer.inFlight.size === 0 && calledAt < startedAt
    if (isIdle && !allows('fullDisk', service.wasDiskFull())) consumer.alarm('liveness:drain-hangs')
  })
}

function catchesUp(service: Service, consumer: Consumer): void {
  service.on('caughtUp', () => {
    const [next] = consumer.ledger.heads()
    if (next !== undefined && consumer.handle?.lagEntries !== 0)
      consumer.alarm('liveness:never-delivered', `entry ${next.index}`)
  })
  service.on('rest', () => {
    if (consumer.handle?.lagEntries !== 0) consumer.alarm('liveness:lag-remains', `${consumer.handle?.lagEntries}`)
  })
}
