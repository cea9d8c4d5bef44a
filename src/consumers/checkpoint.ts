import type { CheckpointStore, LogHistory, LogReader, Position } from '../core/backend.js'
import { invariantViolation, logClosed, WalError } from '../core/errors.js'
import type { Clock } from '../util/clock.js'
import { lossAt, positionAt } from './position.js'

export interface CheckpointConfig {
  log: LogReader<unknown>
  history: LogHistory
  store: CheckpointStore
  /** That of the consumer. */
  name: string
  clock: Clock
  /** Called when a position has been noted: what waits for it may go on. */
  onNoted: () => void
  /** Called when a position is on stable storage. */
  onStored: (index: number) => void
}

/** When a noted position has to be stored. */
export interface StoreTerms {
  /** At the latest this long after it was noted, in milliseconds. */
  withinMs: number
  /** Somebody waits for it: the process stays alive until then. */
  keepAlive: boolean
}

interface Waiter {
  note: number
  resolve: () => void
  reject: (error: unknown) => void
}

/**
 * How far a consumer has come: noted in memory with every step, stored now and then. What is stored is never above what is durable
 * in the log, so that no crash leaves a checkpoint ahead of it.
 */
export class Checkpoint {
  /** What messages call it. */
  readonly place: string
  readonly #config: CheckpointConfig
  /** What was found stored is of no use: the first store replaces it as a whole. */
  readonly #replace: boolean
  #noted: Position | undefined
  #stored: Position | undefined
  /** Why what was found in the file cannot be used; until a position is set by `move`. */
  #problem: WalError | undefined
  /** Why the last attempt to store failed. */
  #failure: unknown
  /** How many positions were noted: tells apart those who wait for them. */
  #notes = 0
  #waiters: Waiter[] = []
  #cancelTimer: (() => void) | undefined
  #timerKeepsAlive = false
  #storing: Promise<void> | undefined
  #lastStoreAt = -Infinity
  /** The log is closed: another process may have it by now, so nothing is stored any more. */
  #ended = false

  constructor(config: CheckpointConfig) {
    this.#config = config
    const { store, name, history } = config
    this.place = store.placeOf(name)
    const found = store.load(name)
    if (found.kind === 'unusable') this.#problem = found.error
    else if (found.kind === 'ok' && found.logId !== history.logId) this.#problem = foreignCheckpointError(this.place)
    else if (found.kind === 'ok') this.#noted = this.#stored = found.position
    this.#replace = this.#problem !== undefined
  }

  /** The last position noted, stored or not. */
  get noted(): Position | undefined {
    return this.#noted
  }

  get stored(): Position | undefined {
    return this.#stored
  }

  get problem(): WalError | undefined {
    return this.#problem
  }

  get failure(): unknown {
    return this.#failure
  }

  /** Notes that everything up to this position is processed. A position below the last one changes nothing. */
  advance(position: Position, terms: StoreTerms): void {
    if (this.#noted === undefined || position.index > this.#noted.index) this.move(position, terms)
  }

  /** As `advance`, also backwards: for what the user has asked for. */
  move(position: Position, terms: StoreTerms): void {
    // What a later version has written is not ours to overwrite.
    if (this.#problem?.code === 'WAL_UNSUPPORTED_VERSION') throw this.#problem
    this.#noted = position
    this.#problem = undefined
    this.#notes++
    this.#schedule(terms)
    this.#config.onNoted()
  }

  /** Resolves once what is noted now is stored, or something noted later. Rejects when the attempt to store it fails. */
  whenStored(terms: StoreTerms): Promise<void> {
    if (this.#isStored) return Promise.resolve()
    if (this.#ended) return Promise.reject(logClosed(this.#config.log.name, `${this.place} stays as it is.`))
    this.#schedule(terms)
    return new Promise((resolve, reject) => this.#waiters.push({ note: this.#notes, resolve, reject }))
  }

  /** Stores what is noted, now. */
  async flush(): Promise<void> {
    if (this.#ended) return
    this.#stopTimer()
    await this.#storing?.catch(() => undefined) // What is noted by now is tried again.
    while (!this.#isStored) await this.#store()
  }

  /** Forgets the position and removes it from the disk. */
  async remove(): Promise<void> {
    this.#stopTimer()
    await this.#storing?.catch(() => undefined) // Those who wait for it have been told.
    await this.#config.store.remove(this.#config.name)
    this.#noted = this.#stored = this.#problem = this.#failure = undefined
    const error = new WalError('WAL_CLOSED', `The consumer was deleted, and ${this.place} with it.`)
    this.#settle(this.#notes, waiter => waiter.reject(error))
  }

  /** Stores what is noted and lets go of the file; a later note opens it again. */
  async close(): Promise<void> {
    try {
      await this.flush()
    } finally {
      await this.#config.store.release(this.#config.name)
    }
  }

  /** As `close`, for good, while the log is being closed. Of what a failed log has lost nothing is stored. */
  async end(): Promise<void> {
    const { epochs } = this.#config.history
    const settledIndex = this.#settledIndex
    if (this.#noted !== undefined && this.#noted.index > settledIndex && lossAt(this.#noted, epochs) === undefined)
      this.#noted = this.#latestOf(positionAt(settledIndex, epochs), this.#stored)
    try {
      await this.close()
    } finally {
      this.#ended = true
      this.#stopTimer()
    }
  }

  #latestOf(a: Position, b: Position | undefined): Position {
    return b === undefined || a.index > b.index ? a : b
  }

  get #isStored(): boolean {
    return this.#noted === this.#stored
  }

  /** The first store after a while is made at once, those that follow soon are gathered. */
  #schedule({ withinMs, keepAlive }: StoreTerms): void {
    if (this.#ended || (this.#cancelTimer !== undefined && (this.#timerKeepsAlive || !keepAlive))) return
    this.#stopTimer()
    const { clock } = this.#config
    const delayMs = Math.min(withinMs, Math.max(0, this.#lastStoreAt + withinMs - clock.monotonic()))
    this.#timerKeepsAlive = keepAlive
    const store = () => {
      this.#cancelTimer = undefined
      this.#store().catch(() => undefined) // Those who wait for it are told; `failure` keeps it for the rest.
    }
    this.#cancelTimer = clock.setTimer(store, delayMs, { keepAlive })
  }

  #stopTimer(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
  }

  /** One attempt at a time; whoever comes while one is under way gets one of their own. */
  async #store(): Promise<void> {
    while (this.#storing !== undefined) await this.#storing.catch(() => undefined) // Its own waiters are told.
    if (this.#isStored) return
    this.#storing = this.#storeNoted().finally(() => {
      this.#storing = undefined
    })
    await this.#storing
  }

  async #storeNoted(): Promise<void> {
    const position = this.#noted!
    const note = this.#notes
    this.#lastStoreAt = this.#config.clock.monotonic()
    try {
      await this.#untilDurable(position)
      await this.#write(position)
    } catch (error) {
      this.#failure = error
      this.#settle(note, waiter => waiter.reject(error))
      throw error
    }
    this.#failure = undefined
    this.#stored = position
    this.#settle(note, waiter => waiter.resolve())
    this.#config.onStored(position.index)
  }

  #write(position: Position): Promise<void> {
    const { store, name, history } = this.#config
    return store.store(name, { logId: history.logId, position }, { replace: this.#replace })
  }

  /**
   * What was taken back meanwhile will never be durable. Its position is stored all the same: then the consumer is told of the loss
   * also after a restart.
   */
  async #untilDurable(position: Position): Promise<void> {
    const { log } = this.#config
    try {
      await log.durable(position.index)
      // A truncation between the answer and now has given the index to another entry, which is waited for.
      if (this.#isAhead(position.index)) await log.durable(position.index)
    } catch (error) {
      const { code } = error as WalError
      if (code !== 'WAL_TRUNCATED' && code !== 'WAL_INDEX_OUT_OF_RANGE') throw error
      return
    }
    this.#assertKept(position.index)
  }

  /** Whether the log has the entry and does not keep it yet. Above the last one: taken back in this very moment. */
  #isAhead(index: number): boolean {
    return index > this.#settledIndex && index <= this.#config.log.lastIndex
  }

  get #settledIndex(): number {
    const { durableIndex, settledIndex = durableIndex } = this.#config.log
    return settledIndex
  }

  /** After a crash a consumer whose checkpoint is ahead of the log would pass over entries that nobody has seen. */
  #assertKept(index: number): void {
    if (!this.#isAhead(index)) return
    const settledIndex = this.#settledIndex
    const found = `${this.place} was about to name entry ${index}, but the log is kept up to ${settledIndex} only.`
    throw invariantViolation(found, { index, lastIndex: settledIndex })
  }

  #settle(note: number, settle: (waiter: Waiter) => void): void {
    const due = this.#waiters.filter(waiter => waiter.note <= note)
    this.#waiters = this.#waiters.filter(waiter => waiter.note > note)
    for (const waiter of due) settle(waiter)
  }
}

/** The error of a consumer whose checkpoint was stored for another log. */
export function foreignCheckpointError(place: string): WalError {
  const message = `The checkpoint in ${place} is that of another log. Give the consumer another name or directory, or seek() to where it shall go on.`
  return new WalError('WAL_MISMATCH', message)
}
