import { bisect } from './arrays.js'

export interface Deferred<T> {
  promise: Promise<T>
  resolve(value: T): void
  reject(reason: unknown): void
}

/** Equivalent to `Promise.withResolvers()`, which Node.js 20 lacks. */
export function deferred<T>(): Deferred<T> {
  const result = {} as Deferred<T>
  result.promise = new Promise<T>((resolve, reject) => {
    result.resolve = resolve
    result.reject = reject
  })
  return result
}

/**
 * Promises that wait for a watermark to reach an index. Waits for the same index share one promise, so a caller that
 * repeatedly aborts and retries does not leak memory.
 */
export class IndexWaiters {
  /** Sorted by index. */
  readonly #waiters: { index: number; result: Deferred<void> }[] = []

  /** The number of distinct indexes being waited for. */
  get size(): number {
    return this.#waiters.length
  }

  wait(index: number): Promise<void> {
    const slot = this.#countUpTo(index)
    const previous = slot > 0 ? this.#waiters[slot - 1] : undefined
    if (previous?.index === index) return previous.result.promise
    const result = deferred<void>()
    this.#waiters.splice(slot, 0, { index, result })
    return result.promise
  }

  /** Resolves the waits for `index` and lower. */
  resolveUpTo(index: number): void {
    const count = this.#countUpTo(index)
    if (count > 0) for (const { result } of this.#waiters.splice(0, count)) result.resolve()
  }

  /** Rejects the waits for indexes greater than `index`. */
  rejectAbove(index: number, reason: unknown): void {
    for (const { result } of this.#waiters.splice(this.#countUpTo(index))) result.reject(reason)
  }

  rejectAll(reason: unknown): void {
    this.rejectAbove(-Infinity, reason)
  }

  #countUpTo(index: number): number {
    return bisect(0, this.#waiters.length, slot => this.#waiters[slot]!.index > index)
  }
}
