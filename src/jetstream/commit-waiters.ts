import type { WalError } from '../core/errors.js'

interface Waiter {
  index: number
  resolve: () => void
  reject: (error: WalError) => void
}

/** Those who wait for an index to be committed. Most come in the order of their indexes and go in it: they cost no search. */
export class CommitWaiters {
  #inOrder: Waiter[] = []
  /** Waiters before this one are gone; the array is cut now and then. */
  #head = 0
  #others: Waiter[] = []

  wait(index: number): Promise<void> {
    return new Promise((resolve, reject) => this.#add({ index, resolve, reject }))
  }

  /** As `wait`, and resolves with a value: one promise for an append and not two. */
  waitFor<R>(index: number, value: R): Promise<R> {
    return new Promise((resolve, reject) => this.#add({ index, resolve: () => resolve(value), reject }))
  }

  #add(waiter: Waiter): void {
    const last = this.#inOrder.at(-1)
    if (last === undefined || this.#head === this.#inOrder.length || last.index <= waiter.index)
      this.#inOrder.push(waiter)
    else this.#others.push(waiter)
  }

  /** Resolves those who wait for an index up to this one. */
  settle(index: number): void {
    while (this.#head < this.#inOrder.length && this.#inOrder[this.#head]!.index <= index)
      this.#inOrder[this.#head++]!.resolve()
    if (this.#head > 1024 || this.#head === this.#inOrder.length) {
      this.#inOrder = this.#inOrder.slice(this.#head)
      this.#head = 0
    }
    if (this.#others.length > 0) this.#settleOthers(index)
  }

  /** Rejects those who wait for an index above this one, and not above `upTo`. */
  rejectAbove(index: number, errorFor: (index: number) => WalError, upTo = Number.POSITIVE_INFINITY): void {
    const all = [...this.#inOrder.slice(this.#head), ...this.#others]
    this.#inOrder = []
    this.#others = []
    this.#head = 0
    for (const waiter of all) {
      if (waiter.index > index && waiter.index <= upTo) waiter.reject(errorFor(waiter.index))
      else this.#add(waiter)
    }
  }

  #settleOthers(index: number): void {
    const due = this.#others.filter(waiter => waiter.index <= index)
    this.#others = this.#others.filter(waiter => waiter.index > index)
    for (const waiter of due) waiter.resolve()
  }
}
