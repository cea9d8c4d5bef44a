// Nothing wrong is ever delivered, and nothing is lost or repeated without a cause.
import { allows } from '../../exceptions.js'
import { after, clock, MINUTE, SECOND, since } from '../../time.js'
import { type Consumer, FOLLOWER_POLL_MS, isExpiry } from '../consumer.js'
import type { Message } from '../model.js'
import type { Service } from '../service.js'

export const MAX_REJECTIONS_IN_ROW = 10

export function watchSafety(service: Service): void {
  service.on('open', survivingIndex => {
    const { lastIndex } = service.wal
    if (lastIndex < survivingIndex) service.run.alarm('safety:acknowledged-entry-lost', `the log ends at ${lastIndex}`)
  })

  for (const consumer of service.consumers) {
    deliversOnlyWhatTheLogHas(service, consumer)
    deliversInOrder(service, consumer)
    repeatsNothing(service, consumer)
    givesUpOnlyWhatFails(service, consumer)
    expiresExactlyTheOldEntries(service, consumer)
    losesOnlyWhatNothingHolds(service, consumer)
    skipsNothing(service, consumer)
  }
}

/** Whether the consumer, its sink and the log have been well for so long that it cannot have a backlog. */
export function isCalm(service: Service, consumer: Consumer): boolean {
  if (allows('tinyLog', (service.plan.wal.retention?.maxBytes ?? Infinity) < 128 * 1024)) return false
  const durationMs = 200_000 + consumer.maxDelayMs
  const isWell = consumer.handle !== undefined && consumer.sink.faults.length === 0
  return isWell && service.isCalmFor(durationMs) && since(consumer.troubleAt, consumer.faultAt) > durationMs
}

function deliversOnlyWhatTheLogHas(service: Service, consumer: Consumer): void {
  const noticeMs = allows('followerLag', consumer.plan.isOnFollower === true) ? 3 * FOLLOWER_POLL_MS : 0
  const isKnown = (removedAt: number | undefined) => removedAt !== undefined && since(removedAt) > noticeMs

  consumer.on('call', (_call, entries) => {
    for (const { index, key, data } of entries) {
      const message = service.model.messages[data.id]!
      const isIntact = message.index === index && message.key === key && message.data.filler === data.filler
      if (!isIntact) consumer.alarm('safety:altered-entry-delivered', `entry ${index}`)
      if (!consumer.ledger.wants(message)) consumer.alarm('safety:filtered-entry-delivered', `entry ${index}`)
      if (isKnown(message.truncatedAt)) consumer.alarm('safety:truncated-entry-delivered', `entry ${index}`)
      if (isKnown(message.erasedAt)) consumer.alarm('safety:erased-entry-delivered', `entry ${index}`)
      if (index < consumer.log.firstIndex) consumer.alarm('safety:deleted-entry-delivered', `entry ${index}`)
    }
  })
}

function deliversInOrder(service: Service, consumer: Consumer): void {
  const { ledger, inFlight } = consumer
  consumer.on('request', ({ messages: [first], life }) => {
    if (first === undefined || first.truncatedAt !== undefined) return

    // Each lane reports its own losses, and one whose entries are all deleted no longer has a key.
    const isAwaitingReport = ({ index }: Message) => consumer.isConcurrent && index! < consumer.log.firstIndex
    const next = ledger.laneOf(first).find(message => ledger.owes(message) && !isAwaitingReport(message))
    // The event for an entry that was given up can follow the next call.
    const check = () => life === service.life && ledger.owes(next!)
    if (next !== undefined && next.index! < first.index!)
      after(0, () => check() && consumer.alarm('safety:out-of-order', `got ${first.index} before ${next.index}`))

    if (inFlight.size >= (consumer.plan.options.concurrency ?? 1)) consumer.alarm('safety:too-many-calls')
    for (const { messages } of inFlight)
      if (first.key !== undefined && messages[0]?.key === first.key) consumer.alarm('safety:key-overlap', first.key)
  })
}

function repeatsNothing(service: Service, consumer: Consumer): void {
  const { ledger } = consumer
  function check(message: Message, epoch?: number): void {
    const outcome = ledger.outcomeOf(message, epoch)
    // A range that is reported as lost can include an entry that is in a call.
    if (outcome !== undefined && outcome !== 'lost')
      consumer.alarm(`safety:repeat-after-${outcome}`, `entry ${message.index}`)
  }

  const expiredInRun = new Set<Message>()
  consumer.on('run', () => expiredInRun.clear())
  consumer.on('giveUp', (message, error) => {
    const expiresAfterRestart = isExpiry(error) && !expiredInRun.has(message)
    if (isExpiry(error)) expiredInRun.add(message)
    if (!allows('unorderedTimestamps', expiresAfterRestart && service.hasClockSteppedBack)) check(message)
  })
  consumer.on('request', ({ messages, epoch }) => {
    for (const message of messages) check(message, epoch)
  })
}

function givesUpOnlyWhatFails(service: Service, consumer: Consumer): void {
  const { wholeBatches, concurrency = 0 } = consumer.plan.options
  const failedAlone = new Set<Message>()
  consumer.on('call', ({ messages }) => {
    // What a stepwise handler has not reached fails with the entry before it.
    if (wholeBatches || messages.length === 1) for (const message of messages) failedAlone.add(message)
  })
  consumer.on('reply', ({ messages }) => messages.length === 1 && failedAlone.add(messages[0]!))

  consumer.on('giveUp', (message, error) => {
    if (allows('expiry', isExpiry(error))) return
    const isInBadBatch = wholeBatches === true || message.id % service.badDecoder.every === 5
    const isUndecodable = error.code === 'WAL_INVALID_ENTRY' && isInBadBatch
    if (allows('undecodableEntry', isUndecodable)) return
    if (!failedAlone.has(message)) consumer.alarm('safety:given-up-untried', `entry ${message.index}`)
    // The decoder has changed since the call.
    if (allows('undecodableEntry', service.isUndecodable(message))) return

    const times = consumer.rejectionsInRow
    times.push(clock.now)
    const limit = MAX_REJECTIONS_IN_ROW + 1 + concurrency + since(times[0]!) / consumer.maxDelayMs
    if (times.length > limit && !allows('wholeBatches', wholeBatches === true))
      consumer.alarm('safety:too-many-rejections', `${times.length} in a row`)
  })
}

function expiresExactlyTheOldEntries(service: Service, consumer: Consumer): void {
  const { maxAgeMs = Infinity, wholeBatches } = consumer.plan.options
  const DEAD_LETTER_WRITE_MS = 5 * SECOND
  let expiredAt = -Infinity

  consumer.on('call', ({ startedAt }, entries) => {
    const now = Date.now()
    const olderThan = (ageMs: number) => entries.filter(({ timestamp }) => now - timestamp > ageMs)
    if (olderThan(maxAgeMs + 1).length === 0) return

    // The event for an entry that was given up can follow the next call.
    after(0, () => {
      const followsWrite = allows('ageAtAttempt', consumer.plan.deadLetter !== undefined && expiredAt >= startedAt)
      if (followsWrite && allows('fullDisk', service.wasDiskFull())) return
      const expired = olderThan(maxAgeMs + (followsWrite ? DEAD_LETTER_WRITE_MS : 1))
      // A batch expires with its newest entry.
      const mayBeMixed = allows('wholeBatches', wholeBatches === true && expired.length < entries.length)
      if (expired.length > 0 && !mayBeMixed)
        consumer.alarm('safety:expired-entry-delivered', `entry ${expired[0]!.index}`)
    })
  })
  consumer.on('giveUp', ({ index, timestamp, createdAt }, error) => {
    if (isExpiry(error)) expiredAt = clock.now
    // The wall clock can step between the creation of a message and its append.
    const ageMs = Math.max(Date.now() - timestamp, since(createdAt))
    if (isExpiry(error) && ageMs < maxAgeMs - 1) consumer.alarm('safety:expired-early', `${index}`)
  })
}

function losesOnlyWhatNothingHolds(service: Service, consumer: Consumer): void {
  const { ledger } = consumer
  consumer.on('lost', (first, last) => {
    const range = `${first} to ${last}`
    const messages = service.model.between(first, last)
    if (last >= service.wal.firstIndex) consumer.alarm('safety:retained-entry-reported-lost', range)

    const settled = messages.filter(message => ledger.outcomeOf(message) !== undefined)
    const hasExpiredOutOfOrder = service.hasClockSteppedBack && consumer.plan.options.maxAgeMs !== undefined
    const mayOverlap =
      allows('lostRangeOfOneKey', consumer.isConcurrent) || allows('unorderedTimestamps', hasExpiredOutOfOrder)
    const isDeliveredInFull = settled.filter(message => ledger.outcomeOf(message) !== 'lost').length > last - first
    if (mayOverlap ? isDeliveredInFull : settled.length > 0) consumer.alarm('safety:settled-entry-reported-lost', range)

    if (!consumer.isHeld || allows('manualTruncation', last < service.truncatedBefore)) return
    if (!allows('dropOldest', service.plan.wal.retention?.whenFull === 'drop-oldest'))
      consumer.alarm('safety:hold-ignored', range)
    else if (isCalm(service, consumer) && messages.some(message => ledger.owes(message)))
      consumer.alarm('safety:dropped-while-all-is-well', range)
  })
}

function skipsNothing(service: Service, consumer: Consumer): void {
  consumer.on('processed', index => {
    const [next] = consumer.ledger.heads()
    if (next !== undefined && next.index! <= index) consumer.alarm('safety:processed-too-early', `owes ${next.index}`)
  })

  service.on('caughtUp', () => {
    const [next] = consumer.ledger.heads()
    if (next !== undefined && consumer.handle?.lagEntries === 0 && since(next.createdAt) > MINUTE)
      consumer.alarm('safety:skipped-silently', `entry ${next.index}`)
  })
}
