import type { IndexRange } from '../../core/types.js'
import { type Deferred, deferred } from '../../util/waiters.js'

type Result = number | IndexRange
type Resolver = (outcome: Result | Promise<never>) => void

/** A group of accepted entries and the promises of their appends. Each backend adds its serialized form. */
export abstract class QueuedCommit {
  readonly firstIndex: number
  /** Monotonic time at which the first entry was accepted. */
  readonly acceptedAt: number
  count = 0
  #shared: { result: Deferred<void>; maxIndex: number } | undefined
  // This runs once per append, so it allocates only the promise: parallel arrays, one shared executor, and no reject
  // functions. A promise is rejected by resolving it with a rejected promise.
  readonly #results: Result[] = []
  readonly #resolvers: Resolver[] = []
  readonly #executor = (resolve: Resolver): void => {
    this.#resolvers.push(resolve)
  }

  constructor(firstIndex: number, acceptedAt: number) {
    this.firstIndex = firstIndex
    this.acceptedAt = acceptedAt
  }

  /** Serialized size, including framing. */
  abstract get bytes(): number

  get lastIndex(): number {
    return this.firstIndex + this.count - 1
  }

  /** Returns a promise that resolves with `result` when the commit completes. */
  wait<R extends Result>(result: R): Promise<R> {
    this.#results.push(result)
    return new Promise<Result>(this.#executor) as Promise<R>
  }

  /** Returns the same promise for every index. It rejects if any index that was passed here is truncated. */
  waitShared(index: number): Promise<void> {
    this.#shared ??= { result: deferred(), maxIndex: index }
    this.#shared.maxIndex = Math.max(this.#shared.maxIndex, index)
    return this.#shared.result.promise
  }

  resolve(): void {
    const results = this.#results
    for (let i = 0; i < results.length; i++) this.#resolvers[i]!(results[i]!)
    this.#resolvers.length = results.length = 0
    this.#shared?.result.resolve()
  }

  /** Rejects the appends that include an entry after `index`. */
  rejectAbove(index: number, reason: unknown): void {
    const rejected = Promise.reject(reason)
    rejected.catch(() => undefined)
    let kept = 0
    for (const [i, result] of this.#results.entries()) {
      const resolve = this.#resolvers[i]!
      if ((typeof result === 'number' ? result : result.lastIndex) > index) resolve(rejected)
      else {
        this.#results[kept] = result
        this.#resolvers[kept++] = resolve
      }
    }
    this.#resolvers.length = this.#results.length = kept
    if (this.#shared === undefined || this.#shared.maxIndex <= index) return
    this.#shared.result.reject(reason)
    this.#shared = undefined
  }

  /** Called when the commit leaves the queue. Overridden by backends that pool their buffers. */
  release(): void {}
}
