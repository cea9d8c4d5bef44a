import { abortable } from './abort.js'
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
 * An outcome that any number of callers wait for, and that may be far away.
 *
 * A promise keeps its handlers until it settles, so `abortable()` on a shared promise would keep every aborted caller.
 * Here, a wait with a signal has a promise of its own, which an abort drops. The other waits share one.
 */
export class SharedWait {
  #shared: Deferred<void> | undefined
  #withSignal: Set<Deferred<void>> | undefined

  get hasWaiters(): boolean {
    return this.#shared !== undefined || (this.#withSignal?.size ?? 0) > 0
  }

  /** Must not be called after resolve() or reject(). */
  wait(signal?: AbortSignal): Promise<void> {
    if (signal === undefined) {
      this.#shared ??= deferred()
      return this.#shared.promise
    }
    const own = deferred<void>()
    this.#withSignal ??= new Set()
    this.#withSignal.add(own)
    return abortable(own.promise, signal).finally(() => this.#withSignal!.delete(own))
  }

  resolve(): void {
    this.#shared?.resolve()
    for (const { resolve } of this.#withSignal ?? []) resolve()
  }

  reject(reason: unknown): void {
    this.#shared?.reject(reason)
    for (const { reject } of this.#withSignal ?? []) reject(reason)
  }
}

/** Waits for a watermark to reach an index. An aborted wait keeps nothing. */
export class IndexWaiters {
  /** Sorted by index. */
  readonly #waiters: { index: number; result: SharedWait }[] = []

  /** The number of distinct indexes being waited for. */
  get size(): number {
    return this.#waiters.length
  }

  wait(index: number, signal?: AbortSignal): Promise<void> {
    let slot = this.#countUpTo(index) - 1
    if (this.#waiters[slot]?.index !== index) this.#waiters.splice(++slot, 0, { index, result: new SharedWait() })
    const waiting = this.#waiters[slot]!.result.wait(signal)
    return signal === undefined ? waiting : waiting.finally(() => this.#dropIfAbandoned(index))
  }

  #dropIfAbandoned(index: number): void {
    const slot = this.#countUpTo(index) - 1
    const waiter = this.#waiters[slot]
    if (waiter?.index === index && !waiter.result.hasWaiters) this.#waiters.splice(slot, 1)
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
