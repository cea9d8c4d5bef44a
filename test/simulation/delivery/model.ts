// What the log should contain, and what each consumer still owes its sink.
import type { ExceptionName } from '../exceptions.js'
import { Random } from '../random.js'
import { clock } from '../time.js'
import type { Item } from '../world/sink.js'

export interface Payload {
  id: number
  filler: string
}

/** An entry that the application has tried to append. */
export interface Message extends Item {
  readonly data: Payload
  /** The wall clock at `createdAt`. */
  readonly timestamp: number
  deletes?: 'key' | 'earlier' | undefined
  /** Set once the log has shown that it has the entry. */
  index?: number
  /** When that was. An append can wait for space long after `createdAt`. */
  storedAt?: number
  /** When `truncateAfter()`, a crash or a restore removed it. */
  truncatedAt?: number
  erasedAt?: number | undefined
  /** Set if a handler has appended it, or has appended its follow-up. */
  needsNoFollowUp?: boolean
}

export type Outcome = 'delivered' | 'skip' | 'deadLetter' | 'lost'

/** Text that does not compress well. */
const NOISE = (() => {
  const random = new Random(0)
  return Buffer.from(Array.from({ length: 6000 }, () => random.below(256))).toString('base64')
})()
const ENTRY_OVERHEAD_BYTES = 60

export class LogModel {
  /** By id. */
  readonly messages: Message[] = []
  readonly byIndex = new Map<number, Message>()
  readonly ledgers: Ledger[] = []
  bytes = 0
  #awaited: { index: number; use(message: Message): void }[] = []

  create(key: string | undefined, bytes: number): Message {
    const id = this.messages.length
    const start = (id * 131) % 4000
    const data = { id, filler: NOISE.slice(start, start + bytes) }
    const message = { id, key, data, createdAt: clock.now, timestamp: Date.now() }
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
    for (const { lostRanges } of this.ledgers)
      for (const range of lostRanges) range.last = Math.min(range.last, lastIndex)
  }

  /** In log order. Both ends are included. */
  between(first: number, last: number): Message[] {
    const messages = [...this.byIndex.values()].filter(({ index }) => first <= index! && index! <= last)
    return messages.sort((a, b) => a.index! - b.index!)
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

/** What one consumer owes. Its messages wait in lanes, each of which must be delivered in order. */
export class Ledger {
  readonly lostRanges: { first: number; last: number }[] = []
  /** Advances whenever the documentation allows entries to be delivered again. */
  epoch = 0
  readonly wants: (message: Message) => boolean
  readonly #isConcurrent: boolean
  readonly #lanes = new Map<unknown, Message[]>()
  readonly #outcomes = new Map<Message, { outcome: Outcome; epoch: number }>()
  readonly #waived = new Set<Message>()

  constructor(wants: (message: Message) => boolean, isConcurrent: boolean) {
    this.wants = wants
    this.#isConcurrent = isConcurrent
  }

  add(message: Message): void {
    const index = message.index!
    if (!this.wants(message) || this.lostRanges.some(({ first, last }) => first <= index && index <= last)) return
    const lane = this.laneOf(message)
    lane.splice(lane.findLastIndex(other => other.index! <= index) + 1, 0, message)
    this.#lanes.set(this.#laneKey(message), lane)
  }

  /** Starts with the first message of the lane that is still owed. */
  laneOf(message: Message): Message[] {
    return this.#trim(this.#lanes.get(this.#laneKey(message)) ?? [])
  }

  /** The first owed message of each lane, in log order. */
  heads(): Message[] {
    const heads: Message[] = []
    for (const [key, lane] of this.#lanes) {
      if (this.#trim(lane).length === 0) this.#lanes.delete(key)
      else heads.push(lane[0]!)
    }
    return heads.sort((a, b) => a.index! - b.index!)
  }

  owes(message: Message): boolean {
    const isSettled = message.truncatedAt !== undefined || this.#outcomes.has(message) || this.#waived.has(message)
    return !isSettled && this.wants(message)
  }

  /** What has happened to the message since repeats were last allowed. */
  outcomeOf(message: Message, epoch = this.epoch): Outcome | undefined {
    const known = this.#outcomes.get(message)
    return known?.epoch === epoch ? known.outcome : undefined
  }

  settle(message: Message, outcome: Outcome, epoch = this.epoch): void {
    if (outcome !== 'lost' || !this.#outcomes.has(message)) this.#outcomes.set(message, { outcome, epoch })
  }

  /** The consumer may deliver these messages, but does not have to. */
  waive(_because: ExceptionName, messages: readonly Message[]): void {
    for (const message of messages) this.#waived.add(message)
  }

  allowRepeats(_because: ExceptionName): void {
    this.epoch++
  }

  #laneKey({ key, id }: Message): unknown {
    return this.#isConcurrent ? (key ?? id) : undefined
  }

  #trim(lane: Message[]): Message[] {
    while (lane.length > 0 && !this.owes(lane[0]!)) lane.shift()
    return lane
  }
}
