import type { WalError } from '../../common/errors.js'
import { type Deferred, deferred } from '../../util/waiters.js'
import type { Start } from './start.js'

/** A move that must read the log, or wait for it, to find its position. */
export interface Search {
  /** From `Moves.nextId()`. */
  readonly id: number
  readonly target: Start
  /** False for the `from` of a consumer. */
  readonly isSeek: boolean
  /** Never rejects. */
  readonly ended: Promise<unknown>
  /** Set by `Moves.cancel()`. */
  error?: WalError
}

/** Orders the moves of one consumer. Of several that succeed, the last call wins, however long each has searched. */
export class Moves {
  #lastId = 0
  #appliedId = 0
  #searches: readonly Search[] = []
  #settled: Deferred<void> | undefined

  /** The searches that can still move the consumer, oldest first. */
  get searches(): readonly Search[] {
    return this.#searches
  }

  /** Resolves once no search is left. Undefined if there is none. */
  get settled(): Promise<void> | undefined {
    return this.#settled?.promise
  }

  nextId(): number {
    return ++this.#lastId
  }

  /** Whether a later call has already moved the consumer. */
  isOvertaken(id: number): boolean {
    return id < this.#appliedId
  }

  add(search: Search): void {
    this.#searches = [...this.#searches, search]
    this.#settled ??= deferred<void>()
  }

  /** Records that a move has succeeded, which ends its search and all earlier ones. */
  apply(id = this.nextId()): void {
    this.#appliedId = id
    this.#keep(search => search.id > id)
  }

  /** Ends every search although no later move has set a position, so the seeks among them must reject. */
  cancel(toError: () => WalError): void {
    for (const search of this.#searches) if (search.isSeek) search.error = toError()
    this.apply()
  }

  fail(id: number): void {
    this.#keep(search => search.id !== id)
  }

  #keep(isKept: (search: Search) => boolean): void {
    this.#searches = this.#searches.filter(isKept)
    if (this.#searches.length > 0) return
    this.#settled?.resolve()
    this.#settled = undefined
  }
}
