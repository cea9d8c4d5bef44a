// What the log should contain, and what each consumer still owes its sink.

import { Random } from '../../../helpers/random.js'
import { allows, type ExceptionName } from '../exceptions.js'
import { clock } from '../time.js'
import type { Item } from '../world/sink.js'
import type { Loss } from './consumer.js'

export interface Payload {
  id: number
  filler: string
}

/** An entry that the application has tried to append. */
export interface Message extends Item {
  readonly data: Payload
  readonly options: { key: string | undefined; timestamp: number; headers: { trace: string } | undefined }
  /** The messages that were appended atomically with it, including itself. */
  batch: readonly Message[]
  deletes?: 'key' | 'earlier' | undefined
  /** Set once the log has shown that it has the entry. */
  index?: number
  /** When that was. An append can wait for space long after `createdAt`. */
  storedAt?: number
  /** Set if its append was rejected with an error that means that nothing was written. */
  isRefused?: boolean
  /** When `truncateAfter()`, a crash or a restore removed it. */
  truncatedAt?: number
  /** See `Appended`. */
  endAtTruncation?: number
  /** Set once a compaction has begun that can erase it. */
  mayBeErased?: boolean
  erasedAt?: number | undefined
  /** Set if a handler has appended it, or has appended its follow-up. */
  needsNoFollowUp?: boolean
}

/** `'passed'` means by `seek()`. */
type Outcome = 'delivered' | 'skip' | 'dead-letter' | 'lost' | 'passed'

/** Messages that must be delivered in order: a key, the id of a message without one, or -1 for all. */
export type Lane = string | number

/** Text that does not compress well. */
const NOISE = (() => {
  const random = new Random(0)
  return Buffer.from(Array.from({ length: 12_000 }, () => random.below(256))).toString('base64')
})()
const ENTRY_OVERHEAD_BYTES = 60

export class LogModel {
  /** By id. */
  readonly messages: Message[] = []
  readonly byIndex = new Map<number, Message>()
  readonly ledgers: Ledger[] = []
  /** Each truncateAfter() and reset(). If one fails the log, its outcome is unknown until the next open. */
  readonly cuts: { keptIndex: number; knownAt: number }[] = []
  bytes = 0
  #awaited: { index: number; use(message: Message): void }[] = []

  /** The last entry that was acknowledged or delivered, or 0. */
  get lastIndex(): number {
    return Math.max(0, ...this.byIndex.keys())
  }

  /** The lowest index after which the log may have been cut at or after this time. */
  keptIndexSince(time: number): number {
    return Math.min(...this.cuts.filter(({ knownAt }) => knownAt >= time).map(({ keptIndex }) => keptIndex))
  }

  create(key: string | undefined, bytes: number, ageMs = 0): Message {
    const id = this.messages.length
    const start = (id * 131) % 4000
    const data = { id, filler: NOISE.repeat(Math.ceil(bytes / NOISE.length)).slice(start, start + bytes) }
    const options = { key, timestamp: Date.now() - ageMs, headers: id % 2 ? { trace: `t${id}` } : undefined }
    const message: Message = { id, key, data, options, batch: [], createdAt: clock.now }
    message.batch = [message]
    this.messages.push(message)
    this.bytes += bytes + ENTRY_OVERHEAD_BYTES
    return message
  }

  /** Records the index of a message. A consumer can see it before the append has resolved. */
  confirm(message: Message, index: number): Message {
    if (message.index !== undefined) return message
    message.index = index
    message.storedAt = clock.now
    this.byIndex.set(index, message)
    for (const ledger of this.ledgers) ledger.add(message)
    for (const awaited of this.#awaited) if (awaited.index === index) awaited.use(message)
    return message
  }

  /** Calls `use` as soon as the message at this index is known. */
  withMessageAt(index: number, use: (message: Message) => void): void {
    const message = this.byIndex.get(index)
    if (message === undefined) this.#awaited.push({ index, use })
    else use(message)
  }

  truncateAfter(lastIndex: number): void {
    this.#awaited = this.#awaited.filter(({ index }) => index <= lastIndex)
    for (const message of this.between(lastIndex + 1, Infinity)) {
      message.truncatedAt = clock.now
      this.byIndex.delete(message.index!)
    }
    for (const { losses } of this.ledgers)
      for (const loss of losses) loss.lastIndex = Math.min(loss.lastIndex, lastIndex)
  }

  /** In log order. Both ends are included. */
  between(first: number, last: number): Message[] {
    const messages = [...this.byIndex.values()].filter(({ index }) => first <= index! && index! <= last)
    return messages.sort((a, b) => a.index! - b.index!)
  }

  /** Whether a later message has deleted this one. That message's append may not have resolved yet. */
  isDeleted(message: Message): boolean {
    const deletes = (other: Message) =>
      other.deletes && other.key === message.key && (other.index ?? Infinity) > message.index!
    return message.key !== undefined && this.messages.some(deletes)
  }

  /** The messages that the deletions up to this index hide. */
  hiddenUpTo(lastIndex: number): Message[] {
    const messages = this.between(0, lastIndex)
    const previous = new Map<string | undefined, Message>()
    const hiddenBefore = new Map<string | undefined, number>()
    for (const message of messages) {
      // The entry that follows the deletion of its key hides that deletion.
      if (message.deletes || previous.get(message.key)?.deletes === 'key') hiddenBefore.set(message.key, message.index!)
      previous.set(message.key, message)
    }
    return messages.filter(({ key, index }) => index! < (hiddenBefore.get(key) ?? 0))
  }
}

interface Settlement {
  outcome: Outcome
  at: number
  /** Why the message may come again. */
  mayRepeat?: ExceptionName | 'seek'
  /** Set if a `seek()` has asked for it again. */
  mustRepeat?: boolean
}

/** What one consumer owes. Its messages wait in lanes, each of which must be delivered in order. */
export class Ledger {
  readonly losses: Loss[] = []
  readonly wants: (message: Message) => boolean
  readonly #isConcurrent: boolean
  readonly #queues = new Map<Lane, Message[]>()
  readonly #settled = new Map<Message, Settlement>()
  readonly #erasable = new Set<Message>()

  constructor(wants: (message: Message) => boolean, isConcurrent: boolean) {
    this.wants = wants
    this.#isConcurrent = isConcurrent
  }

  laneOf(message: Message | undefined): Lane {
    return this.#isConcurrent && message ? (message.key ?? message.id) : -1
  }

  add(message: Message): void {
    // A message can be deleted and reported before its append has resolved.
    if (!this.wants(message) || this.losses.some(loss => isIn(loss, message))) return
    const queue = this.queueOf(this.laneOf(message))
    const position = queue.findLastIndex(other => other.index! <= message.index!)
    if (queue[position] !== message) queue.splice(position + 1, 0, message)
    this.#queues.set(this.laneOf(message), queue)
  }

  /** Starts with the first message of the lane that is still owed. */
  queueOf(lane: Lane): Message[] {
    const queue = this.#queues.get(lane) ?? []
    while (queue.length > 0 && !this.owes(queue[0]!)) queue.shift()
    return queue
  }

  /** The first owed message of each lane, in log order. */
  heads(): Message[] {
    const heads: Message[] = []
    for (const lane of this.#queues.keys()) {
      const [head] = this.queueOf(lane)
      if (head === undefined) this.#queues.delete(lane)
      else heads.push(head)
    }
    return heads.sort((a, b) => a.index! - b.index!)
  }

  owes(message: Message): boolean {
    if (message.truncatedAt !== undefined || this.#erasable.has(message) || !this.wants(message)) return false
    const settlement = this.#settled.get(message)
    return settlement === undefined || (settlement.mustRepeat === true && !message.mayBeErased)
  }

  settledAt(message: Message): number {
    return this.#settled.get(message)?.at ?? -Infinity
  }

  /** What has happened to the message, unless it may come again. */
  finalOutcomeOf(message: Message): Outcome | undefined {
    const { outcome, mayRepeat } = this.#settled.get(message) ?? {}
    return mayRepeat === 'seek' || (mayRepeat && allows(mayRepeat, true)) ? undefined : outcome
  }

  get hasMissedErasedEntry(): boolean {
    return [...this.#erasable].some(message => this.wants(message) && !this.#settled.has(message))
  }

  settle(message: Message, outcome: Outcome): void {
    this.#settled.set(message, { outcome, at: clock.now })
  }

  /** The dead letter of this message has not survived a power loss. */
  unsettle(message: Message): void {
    if (this.#settled.get(message)?.outcome === 'dead-letter' && this.#settled.delete(message)) this.add(message)
  }

  lose(loss: Loss, messages: readonly Message[]): void {
    this.losses.push({ ...loss })
    for (const message of messages) if (isIn(loss, message) && this.owes(message)) this.settle(message, 'lost')
  }

  seek(index: number, messages: readonly Message[]): void {
    for (const message of messages) {
      const settlement = this.#settled.get(message)
      if (message.index! < index) {
        if (settlement === undefined || settlement.mustRepeat) this.settle(message, 'passed')
      } else if (settlement !== undefined) {
        Object.assign(settlement, { mayRepeat: 'seek', mustRepeat: true })
        this.add(message)
      }
    }
  }

  /** A compaction does not wait for this consumer, which may get these messages or not. */
  mayMiss(messages: readonly Message[]): void {
    for (const message of messages) this.#erasable.add(message)
  }

  /** Whatever can lose a checkpoint can also undo a `seek()`. */
  allowRepeats(because: ExceptionName, applies: (message: Message, settledAt: number) => boolean): void {
    const undoesSeek = ['crash', 'restore', 'failedCheckpoint'].includes(because)
    for (const [message, settlement] of this.#settled) {
      if (applies(message, settlement.at)) settlement.mayRepeat ??= because
      if (undoesSeek) settlement.mustRepeat = false
    }
  }
}

function isIn({ firstIndex, lastIndex, key }: Loss, message: Message): boolean {
  return firstIndex <= message.index! && message.index! <= lastIndex && (key === undefined || key === message.key)
}
