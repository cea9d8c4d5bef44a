// Nothing wrong is ever delivered, and nothing is lost or repeated without a cause.
import { isDeepStrictEqual } from 'node:util'
import type { FailedEntry } from '../../../../../src/index.js'
import { allows } from '../../exceptions.js'
import { after, clock, SECOND, since } from '../../time.js'
import { type Consumer, FOLLOWER_POLL_MS } from '../consumer.js'
import type { Message, Payload } from '../model.js'
import type { Service } from '../service.js'

export function watchSafety(service: Service): void {
  service.on('open', () => {
    const { lastIndex } = service.wal
    if (lastIndex < service.survivingIndex)
      service.run.alarm('safety:acknowledged-entry-lost', `the log ends at ${lastIndex}`)
  })

  for (const consumer of service.consumers) {
    deliversOnlyWhatTheLogHas(consumer)
    deliversInOrder(service, consumer)
    repeatsNothing(service, consumer)
    deliversNothingExpired(service, consumer)
    storesCompleteDeadLetters(service, consumer)
    reportsOnlyRealLosses(service, consumer)
    skipsNothing(service, consumer)
    if (consumer.plan.options.wholeBatches) deliversWholeBatches(service, consumer)
  }
}

function isCopyOf({ data, options }: Message, entry: FailedEntry<Payload>): boolean {
  const { filler } = entry.data ?? JSON.parse(entry.bytes.toString())
  const hasMetadata = entry.key === options.key && entry.timestamp === options.timestamp
  return filler === data.filler && hasMetadata && entry.headers?.trace === options.headers?.trace
}

function deliversOnlyWhatTheLogHas(consumer: Consumer): void {
  const isKnown = (removedAt: number | undefined) =>
    removedAt !== undefined &&
    since(removedAt) > 0 &&
    !allows('followerLag', consumer.plan.isOnFollower === true && since(removedAt) <= 3 * FOLLOWER_POLL_MS)

  consumer.on('call', ({ messages }, entries) => {
    for (const [position, entry] of entries.entries()) {
      const [message, detail] = [messages[position]!, `entry ${entry.index}`]
      const isInRange = entries.firstIndex <= entry.index && entry.index <= entries.lastIndex
      if (message.index !== entry.index || !isInRange || !isCopyOf(message, entry))
        consumer.alarm('safety:altered-entry-delivered', detail)
      if (!consumer.ledger.wants(message)) consumer.alarm('safety:filtered-entry-delivered', detail)
      if (isKnown(message.truncatedAt)) consumer.alarm('safety:truncated-entry-delivered', detail)
      if (isKnown(message.erasedAt)) consumer.alarm('safety:erased-entry-delivered', detail)
      if (entry.index < consumer.log.firstIndex) consumer.alarm('safety:deleted-entry-delivered', detail)
    }
  })
}

function deliversInOrder(service: Service, consumer: Consumer): void {
  const { ledger } = consumer
  consumer.on('call', ({ messages, lane, life }) => {
    const last = messages.at(-1)
    if (last === undefined || last.truncatedAt !== undefined) return
    if (consumer.calls.some(other => other.lane === lane)) consumer.alarm('safety:calls-overlap', `${last.key}`)
    if (messages.some((message, position) => position > 0 && message.index! <= messages[position - 1]!.index!))
      consumer.alarm('safety:out-of-order', `in the chunk up to ${last.index}`)

    // A lane whose entries were deleted between two runs no longer has a key, and reports its loss by itself.
    const isAwaitingReport = ({ index }: Message) => consumer.isConcurrent && index! < consumer.log.firstIndex
    const passed = ledger
      .queueOf(lane)
      .find(other => other.index! < last.index! && ledger.owes(other) && !messages.includes(other))
    // The model can learn of a skip or a dead letter just after the next call has begun.
    if (passed !== undefined && !isAwaitingReport(passed))
      after(0, () => {
        if (life === service.life && ledger.owes(passed))
          consumer.alarm('safety:out-of-order', `got ${last.index} before ${passed.index}`)
      })
  })
}

function deliversWholeBatches(service: Service, consumer: Consumer): void {
  const { ledger } = consumer
  consumer.on('call', ({ messages }) => {
    // A truncation takes effect before the model learns of it.
    if (service.cutAt > clock.now) return
    const last = messages.at(-1)
    const rest = last?.batch.slice(last.batch.indexOf(last) + 1) ?? []
    if (rest.some(message => ledger.owes(message))) consumer.alarm('safety:batch-split', `after entry ${last!.index}`)
  })
}

function repeatsNothing(service: Service, consumer: Consumer): void {
  const { ledger, policy } = consumer
  let lostAt = -Infinity
  consumer.on('lost', () => (lostAt = clock.now))

  function check(message: Message): void {
    const outcome = ledger.finalOutcomeOf(message)
    // A range that is reported as lost can include an entry that is in a call.
    if (outcome === undefined || outcome === 'lost') return

    // The checkpoint cannot pass an entry that was given up before an earlier one, or before the rest of its batch.
    const readAgainAt = Math.max(consumer.resumedAt, lostAt, service.compactedAt)
    const wasGivenUpEarlier = outcome !== 'delivered' && ledger.settledAt(message) <= readAgainAt
    const isYoungerPredecessor = ({ index = Infinity, options }: Message) =>
      index < message.index! && options.timestamp > message.options.timestamp
    const mayBeOvertaking = policy.mayHaveExpired(message) && service.model.messages.some(isYoungerPredecessor)
    if (allows('unorderedTimestamps', wasGivenUpEarlier && !consumer.isConcurrent && mayBeOvertaking)) return
    const isInUnfinishedBatch = policy.unitOf(message).some(other => ledger.owes(other))
    if (allows('wholeBatches', wasGivenUpEarlier && isInUnfinishedBatch)) return
    consumer.alarm(`safety:repeat-after-${outcome}`, `entry ${message.index}`)
  }

  consumer.on('giveUp', check)
  consumer.on('call', ({ messages }) => messages.forEach(check))
}

function deliversNothingExpired(service: Service, consumer: Consumer): void {
  const { maxAgeMs = Infinity } = consumer.plan.options
  /** When the latest series of dead letters began and ended. */
  let letters = { from: -Infinity, until: -Infinity }
  consumer.on('letter', () => since(letters.until) > SECOND && (letters = { from: clock.now, until: clock.now }))
  consumer.on('giveUp', () => (letters.until = clock.now))

  consumer.on('call', ({ messages, startedAt }) => {
    const now = Date.now()
    const isOlder = (message: Message, ageMs: number) =>
      consumer.policy.unitOf(message).every(({ options }) => now - options.timestamp > ageMs)
    // After a compaction, the entries are read once more between the test of their age and the call.
    const limitMs = maxAgeMs + service.readMs
    if (!messages.some(message => isOlder(message, limitMs))) return

    after(0, () => {
      const writeMs = service.wasDiskFull() ? Infinity : since(letters.from) + SECOND
      const followsLetters = consumer.plan.deadLetter !== undefined && letters.until >= startedAt - SECOND
      if (!allows('ageAtAttempt', followsLetters && !messages.some(message => isOlder(message, limitMs + writeMs))))
        consumer.alarm('safety:expired-entry-delivered', `from entry ${messages[0]!.index}`)
    })
  })
}

function storesCompleteDeadLetters(service: Service, consumer: Consumer): void {
  const { policy, unannounced } = consumer
  const lastCalls = new Map<Message, { entryId: string; error?: RegExp }>()
  service.on('open', () => lastCalls.clear())
  consumer.on('call', ({ messages }, entries, context) => {
    for (const [position, entry] of entries.entries())
      lastCalls.set(messages[position]!, { entryId: context.entryId(entry) })
  })
  consumer.on('reply', ({ messages }, { status }) => {
    if (status === 200 || consumer.plan.appends) return
    const error = new RegExp(status === 0 ? 'handlerTimeoutMs' : `${status}`)
    for (const message of messages) lastCalls.get(message)!.error = error
  })

  consumer.on('letter', (message, { entry, ...source }) => {
    const call = lastCalls.get(message)
    const entryId = call?.entryId ?? source.entryId.replace(/^\d+-/, `${message.index}-`)
    const isExpiry = /maxAgeMs/.test(source.error)
    const mayBeUndecodable = policy.unitOf(message).some(other => service.isUndecodable(other, 0))
    const hasRightError = isExpiry
      ? policy.mayHaveExpired(message)
      : mayBeUndecodable || call?.error?.test(source.error)
    const expected = { ...source, index: message.index, entryId, consumer: consumer.name }
    if (!isCopyOf(message, entry) || !isDeepStrictEqual(source, expected) || hasRightError === false)
      consumer.alarm('safety:wrong-dead-letter', JSON.stringify(source))
  })

  service.on('caughtUp', () => {
    for (const [index, count] of unannounced)
      if (count !== 0) consumer.alarm('safety:dead-letter-events-differ', `by ${count} for entry ${index}`)
  })
}

function reportsOnlyRealLosses(service: Service, consumer: Consumer): void {
  const { ledger, policy, isConcurrent } = consumer
  consumer.on('lost', loss => {
    const { firstIndex, lastIndex, key } = loss
    const detail = JSON.stringify(loss)
    // A follower sees reset() only at its next poll.
    const retainedFrom = Math.max(service.wal.firstIndex, consumer.log.firstIndex, service.firstIndexBeforeCut)
    if (lastIndex >= retainedFrom) consumer.alarm('safety:retained-entry-reported-lost', detail)
    if (!service.mayLose(consumer, lastIndex)) consumer.alarm('safety:hold-ignored', detail)

    const messages = service.model.between(firstIndex, lastIndex)
    const first = service.model.byIndex.get(firstIndex)
    if (first === undefined) return
    const wasRetrying = policy.failures.get(ledger.laneOf(first))?.call.messages[0] === first
    const mayLackKey = !isConcurrent || !wasRetrying
    if (key === undefined ? !mayLackKey && first.key !== undefined : !isConcurrent || key !== first.key)
      consumer.alarm('safety:loss-has-wrong-key', detail)

    const outcome = ledger.finalOutcomeOf(first)
    const isSettled = outcome !== undefined && !(isConcurrent && outcome === 'lost') && !policy.mayHaveExpired(first)
    if (
      isSettled &&
      !allows(
        'wholeBatches',
        policy.unitOf(first).some(other => ledger.owes(other)),
      )
    )
      consumer.alarm('safety:settled-entry-reported-lost', detail)
    const hasDelivered = messages.some(message => ledger.finalOutcomeOf(message) === 'delivered')
    if (hasDelivered && !allows('lostRangeOfOneKey', isConcurrent))
      consumer.alarm('safety:settled-entry-reported-lost', detail)
  })
}

function skipsNothing(service: Service, consumer: Consumer): void {
  consumer.on('processed', index => {
    const [next] = consumer.ledger.heads()
    if (next !== undefined && next.index! <= index) consumer.alarm('safety:processed-too-early', `owes ${next.index}`)
  })

  // After a cut, a checkpoint belongs to entries that the log no longer has, until the run has noticed.
  consumer.on('sample', ({ info, owed: [next] }) => {
    const isValid = consumer.isRunning && consumer.runStartedAt > service.cutAt && consumer.busy.size === 0
    // A follower can notice only once it sees an entry of the new history, which a full disk can delay for long.
    if (next === undefined || next.index! > consumer.log.lastIndex) return
    if (isValid && next.index! <= info!.checkpointIndex && since(service.cutAt) > 10 * SECOND)
      consumer.alarm('safety:skipped-silently', `entry ${next.index}`)
  })
  service.on('rest', () => allows('erasureWithoutHold', consumer.ledger.hasMissedErasedEntry))
}
