import type { WalError } from '../../core/errors.js'

interface Waiter {
  index: number
  resolve: () => void
  reject: (error: WalError) => void
}

/** Those who wait for an index to be committed. */
export class MemoryWaiters {
  #waiting: Waiter[] = []

  /** Resolves with `value` once the index is committed. */
  wait<R>(index: number, value: R): Promise<R> {
    return new Promise((resolve, reject) => this.#waiting.push({ index, resolve: () => resolve(value), reject }))
  }

  /** Resolves those who wait for an index up to this one. */
  settle(index: number): void {
    for (const waiter of this.#take(waiter => waiter.index <= index)) waiter.resolve()
  }

  /** Rejects those who wait for an index above this one, and not above `upTo`. */
  rejectAbove(index: number, errorFor: (index: number) => WalError, upTo = Number.POSITIVE_INFINITY): void {
    for (const waiter of this.#take(waiter => waiter.index > index && waiter.index <= upTo))
      waiter.reject(errorFor(waiter.index))
  }

  #take(isDue: (waiter: Waiter) => boolean): Waiter[] {
    const due = this.#waiting.filter(isDue)
    this.#waiting = this.#waiting.filter(waiter => !isDue(waiter))
    return due
  }
}
