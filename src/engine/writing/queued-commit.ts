import { WalError } from '../../common/errors.js'
import type { IndexRange } from '../../common/types/reports.js'
import { onAbort } from '../../util/abort.js'
import { awaitedLater } from '../../util/promises.js'
import { SharedWait } from '../../util/waiters.js'

type Result = number | IndexRange
type Resolver = (outcome: Result | Promise<never>) => void

/** A group of accepted entries and the promises of their appends. Each backend adds its serialized form. */
export abstract class QueuedCommit {
  readonly firstIndex: number
  /** Monotonic time at which the first entry was accepted. */
  readonly acceptedAt: number
  count = 0
  /** 'patient' while only write streams watch the commit, and none of them has to report it yet. Only then may it linger. */
  demand: 'none' | 'patient' | 'urgent' = 'none'
  /** Set while the commit lingers. */
  onUrgent: (() => void) | undefined
  #shared: SharedWait | undefined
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

  /**
   * Returns a promise that resolves with `result` when the commit completes. Every write call returns this very promise,
   * so their callers continue in the order of the log. A `then()` or an async function around it would break that.
   */
  wait<R extends Result>(result: R, signal?: AbortSignal): Promise<R> {
    this.hurry()
    this.#results.push(result)
    const promise = new Promise<Result>(this.#executor) as Promise<R>
    if (signal !== undefined) this.#resolvers.push(abortableResolver(this.#resolvers.pop()!, result, signal))
    return promise
  }

  /** Without a signal, returns the same promise for every entry. */
  waitShared(signal?: AbortSignal, isPatient = false): Promise<void> {
    if (!isPatient) this.hurry()
    else if (this.demand === 'none') this.demand = 'patient'
    this.#shared ??= new SharedWait()
    return this.#shared.wait(signal)
  }

  /** Somebody waits for the commit, so it must not linger. */
  hurry(): void {
    this.demand = 'urgent'
    this.onUrgent?.()
  }

  resolve(): void {
    const results = this.#results
    for (let i = 0; i < results.length; i++) this.#resolvers[i]!(results[i]!)
    this.#resolvers.length = results.length = 0
    this.#shared?.resolve()
  }

  reject(reason: unknown): void {
    const rejected = Promise.reject(reason)
    awaitedLater(rejected)
    for (const resolve of this.#resolvers.splice(0)) resolve(rejected)
    this.#results.length = 0
    this.#shared?.reject(reason)
  }

  /** Called when the commit leaves the queue. Overridden by backends that pool their buffers. */
  release(): void {}
}

/** An abort cannot withdraw the entries, so it is WAL_OUTCOME_UNKNOWN. */
function abortableResolver(resolve: Resolver, result: Result, signal: AbortSignal): Resolver {
  function abort(cause: unknown): undefined {
    resolve(Promise.reject(waitAborted(result, cause)))
  }
  const unsubscribe = signal.aborted ? abort(signal.reason) : onAbort(signal, abort)
  return outcome => {
    unsubscribe?.()
    resolve(outcome)
  }
}

function waitAborted(result: Result, cause: unknown): WalError {
  const { firstIndex, lastIndex } = typeof result === 'number' ? { firstIndex: result, lastIndex: result } : result
  const message = `The wait for entry ${lastIndex} was aborted. The entry is still queued; call waitForCommit(${lastIndex}) for the outcome.`
  const details = { cause, index: lastIndex, firstIndex, lastIndex }
  return new WalError('WAL_OUTCOME_UNKNOWN', message, details)
}
