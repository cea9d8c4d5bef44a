import type { NatsConnection, Subscription } from '@nats-io/nats-core'
import type { LogEpoch, LogHistory, ReadableLog } from '../core/backend.js'
import type { WalError } from '../core/errors.js'
import { logClosed } from '../core/errors.js'
import type { Encoding, WalStats } from '../core/types.js'
import { CommitStatistics } from '../log/writing/statistics.js'
import type { Clock } from '../util/clock.js'
import type { ControlState } from './control.js'
import { codeOf, engineFailure, isFinal, STREAM_NOT_FOUND, streamGone } from './errors.js'
import { parsePlace } from './place.js'
import { JetStreamReading, type ReadingConfig } from './reading.js'
import { readState, type StoredState } from './stored-state.js'

export interface FollowerLogConfig<T> extends Omit<ReadingConfig, 'control'> {
  connection: NatsConnection
  clock: Clock
  state: StoredState
  encoding: Encoding<never, T>
  readCacheBytes: number
  deadlineMs: number
  /** How often it looks by itself, where nothing is heard of the writer. */
  pollIntervalMs: number
  release: () => Promise<void>
}

/** So often in a row a stream has to be missing. */
const GONE_AFTER = 5

/** A log in a stream of a cluster, as who does not write it sees it: told by the writer how far it is, and looking by itself now and then. */
export class JetStreamFollowerLog<T> extends JetStreamReading<T> implements ReadableLog<T>, LogHistory {
  readonly waitsAhead = true
  tip: number
  readonly #config: FollowerLogConfig<T>
  readonly #subscription: Subscription
  #changes: (() => void)[] = []
  #cancelTimer: (() => void) | undefined
  #isLooking = false
  #again = false
  /** Each waits for a look that begins after it has asked, and hears what went wrong in it. */
  #askers: ((trouble: unknown) => void)[] = []
  #gone = 0
  /** When the stream was made, as far as is known. */
  #created: string | undefined
  #closing: Promise<void> | undefined

  constructor(config: FollowerLogConfig<T>) {
    const { names, state, readCacheBytes, deadlineMs, connection } = config
    super({ ...config, control: state.control }, config.encoding, { readCacheBytes, deadlineMs })
    this.#config = config
    this.committedIndex = state.next - 1
    this.tip = state.tip
    this.#subscription = connection.subscribe(names.tip, {
      callback: (error, message) => {
        if (error === null) this.#heard(message.data)
      },
    })
    this.#lookLater()
  }

  get epochs(): readonly LogEpoch[] {
    return this.control.epochs
  }

  get lastIndex(): number {
    return this.committedIndex
  }

  // ---- following

  /** The writer has told how far it is: where nothing but entries came, that is all there is to know. */
  #heard(data: Uint8Array): void {
    if (this.status !== 'open') return
    const place = parsePlace(data)
    const isKnown = place?.log === this.logId && place.control === this.control.seq
    const isPlain = isKnown && !this.#isLooking
    if (!isPlain) this.#look()
    else if (place.seq > this.tip) this.#moveTo(place.seq, place.next)
  }

  async lookAgain(): Promise<void> {
    await this.#news()
  }

  /** Rejects with WAL_IO where nobody answers. */
  refresh(): Promise<void> {
    return this.frames.retrying('following', async () => {
      const trouble = await this.#news()
      if (trouble !== undefined) throw trouble
    })
  }

  #news(): Promise<unknown> {
    return new Promise(resolve => {
      this.#askers.push(resolve)
      this.#look()
    })
  }

  #look(): void {
    this.#again = true
    if (!this.#isLooking) void this.#lookOn()
  }

  /** Once more where somebody has asked meanwhile. A busy writer may keep this up for long, so that each hears of its own look. */
  async #lookOn(): Promise<void> {
    this.#isLooking = true
    while (this.#again && this.status === 'open') {
      this.#again = false
      const askers = this.#askers.splice(0)
      const trouble = await this.#tryLook()
      for (const answer of askers) answer(trouble)
    }
    this.#isLooking = false
    for (const answer of this.#askers.splice(0)) answer(undefined)
    this.#lookLater()
  }

  /** Resolves with what went wrong. */
  async #tryLook(): Promise<unknown> {
    try {
      await this.#lookOnce()
      this.#gone = 0
      return undefined
    } catch (error) {
      this.#lookFailed(error)
      return error
    }
  }

  async #lookOnce(): Promise<void> {
    const { api, names } = this.#config
    const info = await api.info()
    this.frames.purgedBelow(info.state.first_seq)
    if (info.created === this.#created && info.state.last_seq <= this.tip) return
    const state = await readState(api, names, info)
    if (state === undefined || this.status !== 'open') return
    this.#created = info.created
    this.#take(state)
  }

  /** A server that does not answer is asked again later; what is there can be read meanwhile. */
  #lookFailed(error: unknown): void {
    const { name } = this
    this.#gone = codeOf(error) === STREAM_NOT_FOUND ? this.#gone + 1 : 0
    if (isFinal(error)) this.#fail(engineFailure(name, 'following', error))
    else if (this.#gone >= GONE_AFTER) this.#fail(streamGone(name, error))
  }

  #lookLater(): void {
    this.#cancelTimer?.()
    if (this.status === 'open')
      this.#cancelTimer = this.#config.clock.setTimer(() => this.#look(), this.#config.pollIntervalMs)
  }

  #take({ control, tip, next }: StoredState): void {
    const before = this.control
    if (control.logId === before.logId) {
      this.control = control
      if (control.seq !== before.seq) this.#changed(before, control)
      if (tip > this.tip) this.#moveTo(tip, next)
    } else this.#fail(streamGone(this.name, undefined))
  }

  /** What the controls since have done: cut off the end, or all, or removed from the front. */
  #changed(before: ControlState, control: ControlState): void {
    const cuts = control.cuts.filter(cut => cut.seq > before.seq)
    const wasReset = control.base > before.base
    const next = wasReset ? control.firstIndex : Math.min(...cuts.map(cut => cut.next))
    if (wasReset) this.firstIndex = control.firstIndex
    if (next !== Number.POSITIVE_INFINITY) this.#takenBack(next - 1, wasReset)
    if (control.firstIndex > this.firstIndex) this.#removedBefore(control.firstIndex)
  }

  #takenBack(lastIndex: number, wasReset: boolean): void {
    this.frames.cut()
    if (wasReset || lastIndex < this.committedIndex) this.committedIndex = lastIndex
    for (const cursor of [...this.openCursors]) cursor.truncated(lastIndex, wasReset ? 0 : lastIndex)
    const side = wasReset ? 'reset' : 'after'
    this.publisher.publishEvent('truncate', { firstIndex: this.firstIndex, lastIndex, side })
  }

  #removedBefore(firstIndex: number): void {
    this.firstIndex = firstIndex
    this.committedIndex = Math.max(this.committedIndex, firstIndex - 1)
    this.publisher.publishEvent('truncate', { firstIndex, lastIndex: this.committedIndex, side: 'before' })
  }

  #moveTo(tip: number, next: number): void {
    const firstIndex = this.committedIndex + 1
    this.tip = tip
    this.committedIndex = next - 1
    this.#wake()
    if (next > firstIndex) this.publisher.publishEvent('commit', { firstIndex, lastIndex: next - 1, bytes: 0 })
  }

  #wake(): void {
    for (const change of this.#changes.splice(0)) change()
    this.wakeCursors()
  }

  #fail(error: WalError): void {
    if (this.status !== 'open') return
    this.failure = error
    this.status = 'failed'
    this.#end(error)
    this.publisher.publishEvent('fail', { error })
  }

  /** The connection is gone for good. */
  connectionClosed(error: WalError): void {
    this.#fail(error)
  }

  #end(error: WalError | undefined): void {
    this.#cancelTimer?.()
    this.tellEnd(error)
    this.#wake()
  }

  async committed(index: number): Promise<void> {
    while (index > this.committedIndex) {
      if (this.isClosed) throw logClosed(this.name)
      if (this.failure !== undefined) throw this.failure
      await new Promise<void>(resolve => this.#changes.push(resolve))
    }
  }

  durable(index: number): Promise<void> {
    return this.committed(index)
  }

  readonly heldBytes = () => 0

  stats(): Omit<WalStats, 'openTransactions' | 'consumers'> {
    return {
      ...new CommitStatistics().snapshot(),
      pendingBytes: 0,
      pendingEntries: 0,
      segments: 0,
      usedBytes: 0,
      cursors: this.openCursors.size,
      io: 'buffered',
      fallbackReads: this.healed,
    }
  }

  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async #close(): Promise<void> {
    const hadFailed = this.status === 'failed'
    this.status = 'closing'
    this.#subscription.unsubscribe()
    if (!hadFailed) this.#end(undefined)
    try {
      await this.#config.release()
    } finally {
      this.status = 'closed'
      this.#wake()
      this.publisher.publishEvent('close')
    }
  }
}
