import { reasonOf, WalError } from '../../core/errors.js'
import type { IndexRange } from '../../core/types.js'
import { onAbort } from '../../util/abort.js'
import type { Clock } from '../../util/clock.js'

/** How many copies an acknowledgement waits for, and for how long. */
export interface ReplicaPolicy {
  /** 0: none. */
  readonly acknowledge: number
  readonly timeoutMs: number
}

/** What one wait asks for, where it differs from the log's policy. */
export interface ReplicaWait {
  acknowledge?: number
  timeoutMs?: number
  signal?: AbortSignal
}

interface Waiter {
  readonly index: number
  readonly acknowledge: number
  readonly until: number
  readonly settle: (error?: unknown) => void
}

/**
 * What the copies of a log have on stable storage, and who waits for them. A copy counts also while it is not connected: what it had, it
 * has. Where the log takes back what it has told them, they count for less until they say so again: an acknowledgement names the
 * generation of what it acknowledges, and one of an older generation is of bytes that were replaced.
 */
export class Replicas {
  readonly acknowledge: number
  readonly timeoutMs: number
  readonly #clock: Clock
  readonly #directory: string
  readonly #acked = new Map<string, number>()
  #generation = 0
  #waiting: Waiter[] = []
  #cancelTimer: (() => void) | undefined
  #timerAt = Number.POSITIVE_INFINITY
  #lost: WalError | undefined

  constructor(directory: string, clock: Clock, { acknowledge, timeoutMs }: ReplicaPolicy) {
    this.#directory = directory
    this.#clock = clock
    this.acknowledge = acknowledge
    this.timeoutMs = timeoutMs
  }

  /** Goes up whenever bytes that were told to the copies are replaced by others. */
  get generation(): number {
    return this.#generation
  }

  /** What a copy is known to have; 0 when nothing is known of it. */
  ackedBy(id: string): number {
    return this.#acked.get(id) ?? 0
  }

  /** A copy begins with this much. */
  starts(id: string, index: number): void {
    this.#acked.set(id, index)
    this.#settleReached()
  }

  /** A copy has everything up to `index`, as it was told in that generation. */
  acked(id: string, index: number, generation: number): void {
    if (generation !== this.#generation || index <= this.ackedBy(id)) return
    this.#acked.set(id, index)
    this.#settleReached()
  }

  /** Nothing above `index` counts any more before it is acknowledged anew. */
  rewind(index: number): void {
    this.#generation++
    for (const [id, acked] of this.#acked) if (acked > index) this.#acked.set(id, index)
  }

  /** Entries above `kept` were removed from the log: nobody will acknowledge them. */
  takenBack(kept: number): void {
    const message = `The entries above ${kept} were removed by truncateAfter or reset.`
    this.#end(
      ({ index }) => index > kept,
      () => new WalError('WAL_TRUNCATED', message, { lost: 'after', firstIndex: kept + 1 }),
    )
  }

  /** No copy will acknowledge anything to this writer any more. */
  lose(reason: WalError): void {
    this.#lost ??= reason
    this.#end(
      () => true,
      ({ index }) => this.#unknown(index, `no copy acknowledges to this writer any more (${reasonOf(reason)})`, reason),
    )
  }

  /** Resolves as `done` does, once the copies have it too. */
  async after<V extends number | IndexRange>(done: Promise<V>): Promise<V> {
    const value = await done
    await this.reached(typeof value === 'number' ? value : value.lastIndex)
    return value
  }

  /**
   * Resolves once so many copies have everything up to `index`. Rejects with WAL_OUTCOME_UNKNOWN when the time is over: the entry is
   * stored here, and whether it is elsewhere nobody can say. WAL_TRUNCATED: it was removed. Or the reason of the signal.
   */
  reached(index: number, wait: ReplicaWait = {}): Promise<void> {
    const { acknowledge = Math.max(1, this.acknowledge), timeoutMs = this.timeoutMs, signal } = wait
    if (signal?.aborted) return Promise.reject(signal.reason)
    if (index <= this.#reachedBy(acknowledge)) return Promise.resolve()
    if (this.#lost !== undefined)
      return Promise.reject(this.#unknown(index, 'no copy acknowledges to this writer any more', this.#lost))
    return new Promise((resolve, reject) => {
      let forget = () => {}
      const settle = (error?: unknown) => {
        forget()
        if (error === undefined) resolve()
        else reject(error)
      }
      const waiter: Waiter = { index, acknowledge, until: this.#clock.monotonic() + timeoutMs, settle }
      if (signal !== undefined)
        forget = onAbort(signal, reason => {
          this.#waiting = this.#waiting.filter(each => each !== waiter)
          settle(reason)
        })
      this.#waiting.push(waiter)
      this.#wakeAt(waiter.until)
    })
  }

  /** The highest index that this many copies have. */
  #reachedBy(count: number): number {
    if (count === 1 && this.#acked.size === 1) for (const index of this.#acked.values()) return index
    return [...this.#acked.values()].sort((a, b) => b - a)[count - 1] ?? 0
  }

  #settleReached(): void {
    if (this.#waiting.length === 0) return
    const reached = new Map<number, number>()
    const isReached = ({ index, acknowledge }: Waiter) => {
      if (!reached.has(acknowledge)) reached.set(acknowledge, this.#reachedBy(acknowledge))
      return index <= reached.get(acknowledge)!
    }
    this.#end(isReached, () => undefined)
  }

  /** Settles those that are chosen, all at once. */
  #end(isChosen: (waiter: Waiter) => boolean, outcome: (waiter: Waiter) => WalError | undefined): void {
    const chosen = this.#waiting.filter(isChosen)
    if (chosen.length === 0) return
    this.#waiting = chosen.length === this.#waiting.length ? [] : this.#waiting.filter(each => !isChosen(each))
    if (this.#waiting.length === 0) this.#stopTimer()
    for (const waiter of chosen) waiter.settle(outcome(waiter))
  }

  #wakeAt(at: number): void {
    if (at >= this.#timerAt) return
    this.#stopTimer()
    if (at === Number.POSITIVE_INFINITY) return
    this.#timerAt = at
    const delayMs = Math.max(1, at - this.#clock.monotonic())
    this.#cancelTimer = this.#clock.setTimer(() => this.#expire(), delayMs, { keepAlive: true })
  }

  #stopTimer(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#timerAt = Number.POSITIVE_INFINITY
  }

  #expire(): void {
    this.#stopTimer()
    const now = this.#clock.monotonic()
    this.#end(
      ({ until }) => until <= now,
      ({ index, acknowledge }) => this.#unknown(index, `no ${acknowledge} copies have acknowledged it in time`),
    )
    const next = Math.min(...this.#waiting.map(({ until }) => until))
    if (this.#waiting.length > 0) this.#wakeAt(next)
  }

  #unknown(index: number, why: string, cause?: unknown): WalError {
    const message = `Entry ${index} is stored in ${this.#directory}, but ${why}. It may be on a copy or not, and stays in the log: waitForReplicas(${index}) tells when it is.`
    return new WalError('WAL_OUTCOME_UNKNOWN', message, { index, cause })
  }
}
