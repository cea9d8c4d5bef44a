// Whatever can move does move: deliveries, appends, and every call of the API.
import { allows, Excuses, tally } from '../../exceptions.js'
import { after, clock, MINUTE, SECOND, since } from '../../time.js'
import { Budget } from '../budget.js'
import { type Call, type Consumer, FOLLOWER_POLL_MS, RERUN_DELAY_MS, type Work } from '../consumer.js'
import type { Lane, Message } from '../model.js'
import { describe, SAMPLE_INTERVAL_MS } from '../sample.js'
import type { Service } from '../service.js'
import { DEFAULT_CHUNK_MAX_BYTES } from './retries.js'

const CALL_TIMEOUT_MS = 200 * SECOND
/** A run that resumes can open a compressed segment twice, and reads its headers each time. */
const OPERATIONS_PER_SEGMENT = 9
export const MAX_KEYS = 1024

export function watchLiveness(service: Service): void {
  everyCallSettles(service)
  pausesOnlyForAHolder(service)
  freesItsBacklog(service)

  for (const consumer of service.consumers) {
    callsWhenDue(service, consumer)
    neverStalls(service, consumer)
    drains(service, consumer)
    catchesUp(service, consumer)
    keepsUp(service, consumer)
  }
}

/** The kinds of the sink's faults, for the name of an alarm. */
export const faultKinds = ({ sink }: Consumer) => [...new Set(sink.faults.map(({ kind }) => kind))].sort().join('+')

/** Entries that are repeated after a crash count too, so the model can only estimate it. */
const mayBeAtKeyLimit = (consumer: Consumer, owed: Message[]) => consumer.isConcurrent && owed.length > MAX_KEYS / 2

function everyCallSettles(service: Service): void {
  const excuses = new Excuses()
  function check(): void {
    after(SAMPLE_INTERVAL_MS, check)
    excuses.note({ pausedLog: service.wal?.status === 'paused' })
    for (const { name, startedAt } of service.pending) {
      const isLate = since(startedAt, service.disk.fullUntil) > CALL_TIMEOUT_MS
      if (isLate && (name === 'close' || !excuses.cover(CALL_TIMEOUT_MS)))
        service.run.alarm(`liveness:call-hangs:${name}`)
    }
  }
  check()
}

/** Bytes that are never freed block appends only after far more writes than a scenario has. */
function freesItsBacklog(service: Service): void {
  function check(): void {
    const { pendingBytes, pendingEntries } = service.wal.stats()
    if (pendingBytes !== 0 || pendingEntries !== 0)
      service.run.alarm('liveness:backlog-while-idle', `${pendingBytes} bytes, ${pendingEntries} entries`)
  }
  service.on('rest', check)
  // A restart would hide a leak from the check at rest.
  service.on('sample', ({ status }) => {
    const { wal, pending } = service
    if (status === 'open' && pending.size === 0 && wal.committedIndex === wal.lastIndex) check()
  })
}

function pausesOnlyForAHolder(service: Service): void {
  const { run, consumers } = service
  const PATIENCE_MS = 2 * SAMPLE_INTERVAL_MS + SECOND
  const excuses = new Excuses()
  let openAt = 0
  let compressionFailedAt = -Infinity

  service.on('logged', message => {
    const hasCause = service.wasDiskFull() || since(service.damagedUntil) < SECOND
    if (message === 'cannot compress a segment' && hasCause) compressionFailedAt = clock.now
  })
  service.on('sample', ({ status, reasons }) => {
    if (status === 'failed') run.alarm('liveness:log-failed', reasons[0])
    if (status !== 'paused') return void (openAt = clock.now)

    // After a cut, a consumer can owe entries although it shows no lag.
    const hasHolder = service.wal.consumers().some(({ name, lagEntries }) => {
      const { isHeld, isBehindCut, ledger } = service.consumer(name)
      return isHeld && (lagEntries > 0 || isBehindCut || ledger.heads().length > 0)
    })
    const { retention } = service.plan.wal
    const mayPause = retention?.whenFull !== 'drop-oldest'
    // Compression tries again at least once a minute.
    const awaitsRetry = since(compressionFailedAt) < MINUTE
    excuses.note({
      pausedLog: mayPause && hasHolder,
      failingCompression: mayPause && awaitsRetry,
      fullDisk: service.disk.fullUntil > clock.now && (mayPause || service.wal.segments().length === 1),
      backupHoldsSpace: service.backups.size > 0,
    })
    if (since(openAt, service.openedAt) > PATIENCE_MS && !excuses.cover(PATIENCE_MS))
      run.alarm('liveness:paused-without-holder', reasons[0])
  })

  service.on('rejection', ({ name }, { code, message }) => {
    const isAllWell = consumers.length > 0 && consumers.every(consumer => service.isCalm(consumer))
    if (name === 'append' && code === 'WAL_NO_SPACE' && isAllWell) run.alarm('liveness:full-while-all-is-well', message)
  })
}

/** Whatever the sink does, an entry gets its next call as soon as that is due and a slot is free. */
function callsWhenDue(service: Service, consumer: Consumer): void {
  const { plan, policy, ledger, busy } = consumer
  const { concurrency = 1, lingerMs = 0, maxAgeMs = Infinity } = plan.options
  const { chunkMaxEntries = Infinity, chunkMaxBytes = DEFAULT_CHUNK_MAX_BYTES } = plan.options
  const readMs = service.readMs + (plan.isOnFollower ? 2 * FOLLOWER_POLL_MS : 0)
  const excuses = new Excuses()
  /** By lane, the time until which it has a reason to wait. What is under `undefined` applies to all. */
  const waits = new Map<Lane | undefined, number>()
  const wait = (lane: Lane | undefined, forMs: number) =>
    waits.set(lane, Math.max(waits.get(lane) ?? 0, clock.now + forMs))
  /** The lanes whose calls may count as retries, which they still do after a restart. */
  const failing = new Set<Lane | undefined>()
  const hasEverFailed = new Set<Lane | undefined>()
  let { directory } = service
  const mayBeRetry = (message: Message) => failing.has(ledger.laneOf(message)) || service.isUndecodable(message, 0)
  const retrying = new WeakSet<Work>()
  let retrySlotsFullAt = 0
  const budget = new Budget()
  const needsBudget = (message: Message) =>
    consumer.isConcurrent && (policy.limitsFirstCall(message) || mayBeRetry(message))
  /** The time until which the budget can have left no slot for such an entry. */
  let budgetSpentUntil = 0
  function noteBudget(starting: number): void {
    if (budget.spent > 0 && busy.size + starting + budget.spent >= concurrency)
      budgetSpentUntil = Math.max(budgetSpentUntil, budget.restoredAt)
  }
  let calledAt = -Infinity
  let resumeMs = readMs

  // A run begins by looking for its unfinished keys, with one read for each, and one scan of the segments from there on.
  consumer.on('run', () => {
    const heads = ledger.heads()
    const oldest = Math.min(...heads.map(({ index }) => index ?? Infinity))
    const segments = service.wal.segments().filter(({ lastIndex }) => lastIndex >= oldest)
    const operations = 1.5 * heads.length + OPERATIONS_PER_SEGMENT * segments.length
    resumeMs = readMs + (service.plan.diskLatencyMs ?? 0) * operations
  })
  // The checkpoint in a backup lists the keys that were retrying then, even if they have succeeded since.
  service.on('open', () => {
    if (service.directory !== directory) for (const lane of hasEverFailed) failing.add(lane)
    directory = service.directory
  })
  consumer.on('end', work => {
    const holdsAll = busy.size >= concurrency || allows('seekWaitsForCalls', consumer.isVoid(work))
    wait(holdsAll ? undefined : work.lane, 0)
    const retries = [...busy].filter(other => retrying.has(other) || !('messages' in other))
    if (retries.length >= concurrency >> 1) retrySlotsFullAt = clock.now
  })
  consumer.on('reply', ({ messages }, { status }) => {
    if (status === 200) budget.refund()
    else if (messages.some(needsBudget)) budget.spend()
    noteBudget(0)
  })
  consumer.on('reply', ({ lane }, { status }) => {
    if (status === 200) return void failing.delete(lane)
    failing.add(lane)
    hasEverFailed.add(lane)
    wait(consumer.pausesAsAWhole ? undefined : lane, policy.failures.get(lane)!.retryAfterMs)
  })
  consumer.on('reportFailed', ({ lane }) => {
    failing.add(lane)
    wait(lane, policy.maxDelayMs)
  })
  // The model does not see for how long a write to the dead-letter log occupies a slot.
  consumer.on('giveUp', () => wait(undefined, 0))

  function hasFullChunk(lane: Lane): boolean {
    let bytes = 0
    let count = 0
    const last = ledger.queueOf(lane).find(message => {
      // A follower never sees the entries that retention deletes between two of its polls.
      if (!ledger.owes(message) || message.index! < consumer.log.firstIndex) return false
      bytes += message.data.filler.length
      return ++count >= chunkMaxEntries || bytes >= chunkMaxBytes
    })
    return last !== undefined && since(last.storedAt!) > readMs
  }

  function dueAt(message: Message): number {
    const lane = ledger.laneOf(message)
    const failure = policy.failures.get(lane)
    const isFull = lingerMs > 0 && hasFullChunk(lane)
    // If the model was unsure of the decision, a failure outlasts the entries that were given up for it.
    const failed = failure?.call.messages ?? []
    const isRetry = failed.some(one => ledger.owes(one)) && policy.isIntact(failed)
    const readyAt = Math.max(
      message.storedAt!,
      consumer.resumedAt + resumeMs,
      waits.get(lane) ?? 0,
      waits.get(undefined) ?? 0,
      failure ? policy.dueAfter(failure)[1] : 0,
      mayBeRetry(message) ? retrySlotsFullAt : 0,
      needsBudget(message) ? budgetSpentUntil : 0,
    )
    // A filter can cause an empty call at any time, which forwardToHttp() does not show.
    return isRetry || isFull ? readyAt : Math.max(readyAt, (plan.filter ? readyAt : calledAt) + lingerMs)
  }

  function check(name: string, message: Message, dueAt: number): void {
    if (since(dueAt) <= readMs || excuses.cover(readMs + SAMPLE_INTERVAL_MS)) return
    // The run can have failed to decode it long before its turn came.
    if (allows('undecodableEntry', service.isUndecodable(message, consumer.runStartedAt))) return
    if (!service.obstructs(consumer, clock.now - readMs - policy.maxDelayMs))
      consumer.alarm(`liveness:${name}`, `entry ${message.index}, by ${Math.round(since(dueAt))} ms`)
  }

  consumer.on('call', call => {
    if (call.messages.some(mayBeRetry)) retrying.add(call)
    const [first] = call.messages
    if (first !== undefined) check('call-is-late', first, dueAt(first))
    calledAt = clock.now
    noteBudget(1)
  })

  consumer.on('sample', ({ info, owed }) => {
    excuses.note({ keyLimit: mayBeAtKeyLimit(consumer, owed) })
    // health.ts checks that a run that says it has stopped does reject.
    if (!consumer.isRunning || busy.size > 0 || info?.state === 'stopped') return
    for (const message of owed) check('call-is-missing', message, dueAt(message))

    // Entries also expire during a backoff.
    if (maxAgeMs === Infinity || service.clockSteppedAt < Infinity || consumer.reports.faults.length > 0) return
    for (const { call, decisions } of policy.failures.values()) {
      if (!decisions.includes('retry') || !ledger.owes(call.messages[0]!)) continue
      const ageMs = Date.now() - Math.max(...call.messages.map(({ options }) => options.timestamp))
      const expiredAt = Math.max(clock.now - ageMs + maxAgeMs, waits.get(call.lane) ?? 0, waits.get(undefined) ?? 0)
      check('expiry-is-late', call.messages[0]!, Math.max(expiredAt, retrySlotsFullAt, budgetSpentUntil))
    }
  })
}

/** The rules add up: while the sink would accept an entry that is next, something gets through or is given up. */
function neverStalls(service: Service, consumer: Consumer): void {
  const { sink, policy, ledger, timeoutMs, plan } = consumer
  const excuses = new Excuses()
  let progressAt = 0
  /** It does not shrink when a fault ends, because the wait so far was under that fault. */
  let limitMs = 0
  function progress(): void {
    progressAt = clock.now
    limitMs = 0
  }
  consumer.on('giveUp', progress).on('lost', progress)
  consumer.on('reply', (_call, { status }) => status === 200 && progress())
  // The handler's own append waits behind the earlier ones, so each commit brings it closer.
  service.on('open', () => service.wal.on('commit', () => consumer.appending.size > 0 && progress()))
  /** A call takes as long as the sink was slow when it began. */
  const latencies = new WeakMap<Call, number>()
  consumer.on('call', call => latencies.set(call, sink.latencyOf(call.messages)))
  // A chunk can be halved only so often.
  consumer.on('call', ({ messages }, _entries, _context, previous) => {
    if (previous !== undefined && messages.length < previous.call.messages.length) progress()
  })

  const timesOut = (messages: readonly Message[]) => sink.latencyOf(messages) >= timeoutMs

  /** Whether the lane is kept at a chunk that cannot succeed, although its first entry could. */
  function isDoomed(message: Message): boolean {
    const lane = ledger.laneOf(message)
    const call = consumer.calls.find(one => one.lane === lane) ?? policy.failures.get(lane)?.call
    return call !== undefined && (!sink.accepts(call.messages) || timesOut(call.messages))
  }

  consumer.on('sample', sample => {
    const deliverable = sample.owed.filter(message => !sink.blocks(message) && !timesOut([message]))
    if (deliverable.length === 0) return progress()
    if (consumer.handle === undefined) {
      progress()
      return tally('not running')
    }
    if (since(progressAt) < SAMPLE_INTERVAL_MS) return tally('judged')

    const { calls } = consumer
    const hanging = calls.filter(({ messages }) => sink.hangs(messages)).length
    const hasDeadKey = sample.owed.some(message => sink.blocks(message))
    const exception = excuses.note({
      stoppedRun: since(consumer.runFailedAt) <= RERUN_DELAY_MS,
      unsettledRun: hanging > 0 && sample.info?.state === 'stopped',
      lockstep: consumer.isConcurrent && plan.retry?.jitter === false && hasDeadKey && sink.has('rate'),
      wholeCall: deliverable.every(isDoomed),
      retrySlots: hanging > 0 && hanging >= (plan.options.concurrency ?? Infinity) >> 1,
      seekWaitsForCalls: calls.some(call => consumer.isVoid(call) && sink.hangs(call.messages)),
      keyLimit: mayBeAtKeyLimit(consumer, sample.owed),
      failedReport: consumer.reports.faults.length > 0 && consumer.calls.length === 0,
      fullDisk: service.waitsForSpace(consumer, clock.now),
      backupHoldsSpace: plan.appends === true && service.wal.status === 'paused' && service.backups.size > 0,
      undecodableEntry: service.badDecoder.until > clock.now,
    })
    tally(exception === undefined ? 'judged' : `excused by ${exception}`)

    const permitMs = Math.max(0, ...sink.faults.map(fault => (fault.kind === 'rate' ? fault.intervalMs : 0)))
    // A slow call has still taken its time after it has failed.
    const failedCalls = [...policy.failures.values()].filter(({ at }) => at > progressAt).map(({ call }) => call)
    const callMs = Math.max(0, ...[...calls, ...failedCalls].map(call => latencies.get(call)!))
    // The `Retry-After` of one key's outage pauses all keys of a fixed URL.
    const pauses = consumer.pausesAsAWhole ? [...policy.failures.values()].map(({ retryAfterMs }) => retryAfterMs) : []
    const attemptMs = Math.max(policy.maxDelayMs, ...pauses) + (plan.options.lingerMs ?? 0) + permitMs + callMs
    limitMs = Math.max(limitMs, MINUTE + (sink.has('flaky', 'store-then-fail', 'rate') ? 12 : 2) * attemptMs)
    if (since(progressAt, service.openedAt) > limitMs && !excuses.cover(limitMs))
      consumer.alarm(`liveness:stall:${faultKinds(consumer)}`, describe(sample))
  })
}

function drains(service: Service, consumer: Consumer): void {
  let endedAt = -Infinity
  consumer.on('end', () => (endedAt = clock.now))
  consumer.on('drainTimeout', startedAt => {
    const isIdle = consumer.busy.size === 0 && since(endedAt, startedAt) > 10 * SECOND
    if (isIdle && !allows('fullDisk', service.wasDiskFull(startedAt))) consumer.alarm('liveness:drain-hangs')
  })
}

/** A backlog goes away while the source still writes. Then an entry waits only for the call in flight, and for its own. */
function keepsUp(service: Service, consumer: Consumer): void {
  const { keepsUpAt = [], sinkLatencyMs, isOnFollower } = consumer.plan
  const limitMs = 2 * sinkLatencyMs + service.readMs + (isOnFollower ? FOLLOWER_POLL_MS : 0)

  function check(): void {
    const [oldest] = consumer.ledger.heads()
    if (oldest !== undefined && since(oldest.storedAt!) > limitMs)
      consumer.alarm(
        'liveness:backlog-stays',
        `entry ${oldest.index} has waited ${Math.round(since(oldest.storedAt!))} ms`,
      )
  }
  for (const time of keepsUpAt) after(time, check)
}

function catchesUp(service: Service, consumer: Consumer): void {
  service.on('caughtUp', () => {
    const [next] = consumer.ledger.heads()
    if (next !== undefined) consumer.alarm('liveness:never-delivered', `entry ${next.index}`)
  })
  service.on('rest', () => {
    if (consumer.handle?.lagEntries !== 0) consumer.alarm('liveness:lag-remains', `${consumer.handle?.lagEntries}`)
  })
}
