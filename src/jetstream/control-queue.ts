import type { WalError } from '../core/errors.js'
import { type ControlState, encodeControl } from './control.js'
import type { Outgoing } from './sender.js'

/** Where the log ends. */
export interface LogEnd {
  next: number
  lastTerm: number
}

/** What a change makes of what the log is; `seq`: the message that will tell it. */
export type Change = (state: ControlState, seq: number) => ControlState

interface Operation {
  /** Drafts of this order and later ones go behind it. */
  readonly order: number
  readonly change: Change
  /** It makes room: while there is none it goes in front of all that waits. */
  readonly makesRoom: boolean
  readonly resolve: (seq: number) => void
  readonly reject: (error: WalError) => void
}

export interface ControlQueueConfig {
  subject: string
  control: ControlState
  maxTimestamp: () => number
  /** A change is stored. */
  onStored: (state: ControlState) => void
}

/** Changes of what the log is, each in its place among the entries. */
export class ControlQueue {
  readonly #config: ControlQueueConfig
  #waiting: Operation[] = []
  readonly #underWay = new Set<Operation>()
  /** As the last message tells that was sent, and is stored or may be. */
  #sent: ControlState
  /** Where the log ends with all that was sent, in the order in which it was. */
  #end: LogEnd
  /** As the last message tells that is stored, and where the log ends with all that is. */
  #stored: { state: ControlState; end: LogEnd }

  constructor(config: ControlQueueConfig) {
    this.#config = config
    this.#sent = config.control
    this.#end = endOf(config.control)
    this.#stored = { state: this.#sent, end: this.#end }
  }

  /** Sequence of the newest message that was sent. */
  get newest(): number {
    return this.#sent.seq
  }

  get isEmpty(): boolean {
    return this.#waiting.length === 0
  }

  /** Entries are sent, and the log ends there. */
  sentEntries(end: LogEnd): void {
    this.#end = end
  }

  /** Entries are stored, and the log ends there. */
  storedEntries(end: LogEnd): void {
    this.#stored.end = end
  }

  /** Of what was sent nothing more is stored. If it is sent again, then behind other messages, and so it is made anew. */
  setBack(): void {
    this.#sent = this.#stored.state
    this.#end = this.#stored.end
  }

  /** A change behind the drafts of a lower order. Resolves once it is stored. */
  add(order: number, change: Change, makesRoom = false): Promise<number> {
    return new Promise((resolve, reject) => this.#waiting.push({ order, change, makesRoom, resolve, reject }))
  }

  /** The changes that make room and wait behind what finds none. */
  takeRoomMakers(): Outgoing[] {
    const makers = this.#waiting.filter(({ makesRoom }) => makesRoom)
    this.#waiting = this.#waiting.filter(({ makesRoom }) => !makesRoom)
    return makers.map(operation => this.#outgoing(operation))
  }

  /** Those that were taken to make room, and found none, are not made. */
  refuseRoomMakers(error: WalError): void {
    for (const operation of this.#underWay) {
      if (!operation.makesRoom) continue
      this.#underWay.delete(operation)
      operation.reject(error)
    }
  }

  /** The change whose turn it is where the next draft is of that order; undefined: none is. */
  take(order: number): Outgoing | undefined {
    const [first] = this.#waiting
    if (first === undefined || order < first.order) return undefined
    this.#waiting.shift()
    return this.#outgoing(first)
  }

  fail(error: WalError): void {
    for (const { reject } of [...this.#underWay, ...this.#waiting.splice(0)]) reject(error)
    this.#underWay.clear()
  }

  #outgoing(operation: Operation): Outgoing {
    const { subject, maxTimestamp, onStored } = this.#config
    let state: ControlState | undefined
    this.#underWay.add(operation)
    return {
      ...{ subject, count: 1, firstIndex: this.#end.next, isControl: true, makesRoom: operation.makesRoom },
      build: seq => {
        const before = { ...this.#sent, ...this.#end, maxBefore: maxTimestamp(), closed: false }
        state = { ...operation.change(before, seq), seq }
        this.#sent = state
        this.#end = endOf(state)
        return [encodeControl(state)]
      },
      onStored: seq => {
        this.#underWay.delete(operation)
        this.#stored = { state: state!, end: endOf(state!) }
        onStored(state!)
        operation.resolve(seq)
      },
    }
  }
}

function endOf({ next, lastTerm }: ControlState): LogEnd {
  return { next, lastTerm }
}
