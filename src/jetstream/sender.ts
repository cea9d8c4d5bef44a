import type { WalError } from '../core/errors.js'
import type { StreamApi } from './api.js'
import {
  codeOf,
  engineFailure,
  fencedOff,
  isFinal,
  isNoRoom,
  outcomeUnknown,
  STREAM_NOT_FOUND,
  streamGone,
} from './errors.js'

/** Messages that are stored one behind the other, all or none. */
export interface Outgoing {
  readonly subject: string
  /** Made when its place is known: `seq` is that of the first message. */
  readonly build: (seq: number) => readonly Uint8Array[]
  /** It is stored. */
  readonly onStored: (seq: number) => void
  /** It says what the log is: small, and given room of its own where the stream has none. */
  readonly isControl: boolean
  /** It makes room, and so goes in front of what waits for some. */
  readonly makesRoom: boolean
  /** How many messages it makes. */
  readonly count: number
  /** For what is said of it: the first index concerned. */
  readonly firstIndex: number
}

interface InFlight {
  readonly outgoing: Outgoing
  readonly messages: readonly Uint8Array[]
  /** Sequence of the first message. */
  readonly seq: number
  settled: boolean
  acked: boolean
  error: unknown
}

export interface SenderConfig {
  api: StreamApi
  name: string
  /** The last message of the stream. */
  seq: number
  /** Messages on their way at a time. */
  maxInFlight: number
  /** How long the outcome of a message may stay unknown, in milliseconds. */
  deadlineMs: number
  sleep: (ms: number) => Promise<unknown>
  monotonic: () => number
  /** What comes next; undefined: nothing. `busy`: how many are under way. */
  next: (busy: number) => Outgoing | undefined
  /** The stream has no room: what was under way waits, with the rest. */
  onFull: (cause: unknown) => void
  onFail: (error: WalError) => void
  /** An outcome was unknown, and is found out. */
  onTrouble: (cause: unknown) => void
}

/** How often in a row a stream that is not there is asked for: servers that have just started do not know all of theirs. */
const GONE_AFTER = 5
const LONGEST_PAUSE_MS = 1000

/**
 * Sends the messages of one writer. Each carries the sequence that it expects in front of it, so they form a chain that no other writer, no
 * late copy and no retry can break into. Where an answer is missing the stream itself is asked which messages took their places.
 */
export class Sender {
  readonly #config: SenderConfig
  /** The last sequence that is given out. */
  #seq: number
  /** The last one that is known to be stored. */
  #storedSeq: number
  #inFlight: InFlight[] = []
  /** Goes first: what found no room, or has to go before it. */
  #ahead: Outgoing[] = []
  /** `'full'`: what found no room waits. `'trying'`: the first of it is under way, alone. */
  #state: 'open' | 'recovering' | 'full' | 'trying' | 'stopped' = 'open'
  #try: { isControl: boolean; resolve: (isStored: boolean) => void } | undefined
  #idle: (() => void)[] = []

  constructor(config: SenderConfig) {
    this.#config = config
    this.#seq = this.#storedSeq = config.seq
  }

  /** The last message that is known to be stored. */
  get storedSeq(): number {
    return this.#storedSeq
  }

  get isFull(): boolean {
    return this.#state === 'full'
  }

  /** What waits for room begins with what says what the log is. */
  get holdsControl(): boolean {
    return this.#state === 'full' && this.#ahead[0]?.isControl === true
  }

  get isStopped(): boolean {
    return this.#state === 'stopped'
  }

  /** Sends what there is to send, as far as the window goes. */
  pump(): void {
    while (this.#state === 'open' && this.#inFlight.length < this.#config.maxInFlight) {
      const outgoing = this.#ahead.shift() ?? this.#config.next(this.#inFlight.length)
      if (outgoing === undefined) break
      // Several messages at once are a transaction of the engine: nothing goes beside it.
      const isAlone = outgoing.count > 1 || this.#inFlight.some(({ messages }) => messages.length > 1)
      if (isAlone && this.#inFlight.length > 0) {
        this.#ahead.unshift(outgoing)
        break
      }
      this.#send(outgoing)
    }
    this.#tellIdle()
  }

  /** Puts something in front of all that waits: of use while the stream is full. */
  sendFirst(outgoing: Outgoing): void {
    this.#ahead.unshift(outgoing)
  }

  /**
   * Tries the first of what found no room, alone. Resolves with whether it is stored. An entry that is shows that there is room, and all
   * goes on; a control was given some of its own, and shows nothing. One call at a time.
   */
  retry(): Promise<boolean> {
    if (this.#state !== 'full') return Promise.resolve(this.#state !== 'stopped')
    const outgoing = this.#ahead.shift() ?? this.#config.next(0)
    this.#state = outgoing === undefined ? 'open' : 'trying'
    if (outgoing === undefined) return Promise.resolve(true)
    return new Promise(resolve => {
      this.#try = { isControl: outgoing.isControl, resolve }
      this.#send(outgoing)
    })
  }

  /** What makes room, and found none itself, is not tried again. */
  forgetRoomMakers(): void {
    this.#ahead = this.#ahead.filter(({ makesRoom }) => !makesRoom)
  }

  /** Resolves once nothing is under way and nothing waits, or it has stopped. */
  idle(): Promise<void> {
    return new Promise(resolve => {
      this.#idle.push(resolve)
      this.pump()
    })
  }

  /** What found no room is not tried again. */
  forgetWaiting(): void {
    this.#ahead = []
    if (this.#state === 'full') this.#state = 'open'
    this.#tellIdle()
  }

  /** Sends nothing more. */
  stop(): void {
    this.#state = 'stopped'
    this.#inFlight = []
    this.#ahead = []
    this.#tried(false)
    this.#tellIdle()
  }

  #tried(isStored: boolean): void {
    this.#try?.resolve(isStored)
    this.#try = undefined
  }

  #tellIdle(): void {
    if (this.#idle.length === 0) return
    const isIdle = this.#state === 'open' && this.#inFlight.length === 0 && this.#ahead.length === 0
    if (!isIdle && this.#state !== 'stopped') return
    for (const resolve of this.#idle.splice(0)) resolve()
  }

  #send(outgoing: Outgoing): void {
    const seq = this.#seq + 1
    const messages = outgoing.build(seq)
    this.#seq += messages.length
    const sent: InFlight = { outgoing, messages, seq, settled: false, acked: false, error: undefined }
    this.#inFlight.push(sent)
    this.#transmit(sent)
  }

  #transmit(sent: InFlight): void {
    const { api } = this.#config
    const { outgoing, messages, seq } = sent
    sent.settled = false
    sent.error = undefined
    const stored =
      messages.length === 1
        ? api.publish(outgoing.subject, messages[0]!, seq - 1)
        : api.publishTogether(outgoing.subject, messages, seq - 1)
    stored.then(
      last => this.#answered(sent, last === seq + messages.length - 1 ? undefined : new Error(`stored as ${last}`)),
      error => this.#answered(sent, error),
    )
  }

  #answered(sent: InFlight, error: unknown): void {
    sent.settled = true
    if (this.#state === 'stopped') return
    if (error === undefined) {
      sent.acked = true
      if (this.#state !== 'recovering') this.#advance()
      return
    }
    sent.error = error
    if (this.#state !== 'recovering') void this.#recover(error)
  }

  /** Those in front that are stored are done. */
  #advance(): void {
    this.#settleStored()
    if (this.#state === 'stopped') return
    if (this.#try !== undefined && this.#inFlight.length === 0) {
      this.#state = this.#try.isControl ? 'full' : 'open'
      this.#tried(true)
    }
    this.pump()
  }

  // ---- unknown outcomes

  async #recover(cause: unknown): Promise<void> {
    const { monotonic, deadlineMs, sleep, onTrouble, name } = this.#config
    this.#state = 'recovering'
    onTrouble(cause)
    const until = monotonic() + deadlineMs
    let gone = 0
    let last = cause
    for (let pause = 10; ; pause = Math.min(2 * pause, LONGEST_PAUSE_MS)) {
      await this.#allSettled()
      if (this.#state !== 'recovering') return
      last = this.#firstError() ?? last
      if (isFinal(last)) return this.#fail(engineFailure(name, 'writing', last))
      try {
        if (await this.#resolve()) return
        gone = 0
      } catch (error) {
        last = error
        gone = codeOf(error) === STREAM_NOT_FOUND ? gone + 1 : 0
        if (gone >= GONE_AFTER) return this.#fail(streamGone(name, error))
        if (isFinal(error)) return this.#fail(engineFailure(name, 'writing', error))
      }
      if (this.#state !== 'recovering') return
      if (monotonic() > until) return this.#giveUp(last)
      await sleep(pause)
    }
  }

  #giveUp(cause: unknown): void {
    const { name, deadlineMs } = this.#config
    this.#fail(outcomeUnknown(name, { index: this.#inFlight[0]!.outgoing.firstIndex, timeoutMs: deadlineMs, cause }))
  }

  #fail(error: WalError): void {
    this.stop()
    this.#config.onFail(error)
  }

  #firstError(): unknown {
    return this.#inFlight.find(({ error }) => error !== undefined)?.error
  }

  async #allSettled(): Promise<void> {
    while (this.#state === 'recovering' && this.#inFlight.some(({ settled }) => !settled)) await this.#config.sleep(5)
  }

  /** Finds out which messages are stored; sends the others again, expecting what they did. Resolves with whether all is well. */
  async #resolve(): Promise<boolean> {
    const { state } = await this.#config.api.info()
    if (state.last_seq < this.#storedSeq)
      throw new Error(
        `the stream ends at ${state.last_seq}, before message ${this.#storedSeq} that it had acknowledged`,
      )
    for (const sent of this.#inFlight) {
      if (sent.acked || sent.seq > state.last_seq) continue
      if (!(await this.#isOurs(sent))) {
        this.#fail(fencedOff(this.#config.name, sent.seq))
        return true
      }
      sent.acked = true
    }
    // The log may have failed meanwhile, for another reason.
    if (this.#state !== 'recovering') return true
    this.#settleStored()
    const full = this.#firstError()
    if (this.#inFlight.length > 0 && isNoRoom(full)) return this.#setAside(full)
    return this.#sendAgain()
  }

  async #isOurs({ messages, seq }: InFlight): Promise<boolean> {
    const { api } = this.#config
    for (const [at, bytes] of messages.entries()) {
      if (at > 0 && at < messages.length - 1) continue
      const stored = await api.leaderGet({ seq: seq + at })
      if (stored === undefined || Buffer.compare(stored.data, bytes) !== 0) return false
    }
    return true
  }

  #settleStored(): void {
    while (this.#inFlight[0]?.acked) {
      const { outgoing, messages, seq } = this.#inFlight.shift()!
      this.#storedSeq = seq + messages.length - 1
      outgoing.onStored(this.#storedSeq)
    }
  }

  /** What found no room waits without a place. */
  #setAside(cause: unknown): boolean {
    const waiting = [...this.#inFlight.map(({ outgoing }) => outgoing), ...this.#ahead]
    this.#ahead = [...waiting.filter(({ makesRoom }) => makesRoom), ...waiting.filter(({ makesRoom }) => !makesRoom)]
    this.#inFlight = []
    this.#seq = this.#storedSeq
    this.#state = 'full'
    this.#config.onFull(cause)
    this.#tried(false)
    return true
  }

  /** One after the other, so that the first error is the one that tells. */
  async #sendAgain(): Promise<boolean> {
    while (this.#inFlight.length > 0) {
      const sent = this.#inFlight[0]!
      this.#transmit(sent)
      await this.#allSettled()
      if (this.#state !== 'recovering') return true
      if (!sent.acked) return false
      this.#settleStored()
    }
    if (this.#state !== 'recovering') return true
    this.#state = 'open'
    this.#advance()
    return true
  }
}
