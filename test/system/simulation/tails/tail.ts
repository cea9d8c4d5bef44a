import type { WalError, WalFollower } from '../../../../src/index.js'
import { type Delivered, WAYS } from '../../../helpers/readers/ways.js'
import { type Run, withoutValues } from '../run.js'
import { sleep } from '../time.js'
import type { History, Item, Payload } from './history.js'
import type { TailPlan } from './plan.js'

/** A tail that checks what it receives. Its follower must have caught up when it starts. */
export class Tail {
  /** The last entry that it has received, or the one before its start. */
  last: Item | undefined
  hasEnded = false
  /** Makes it skip its pauses. */
  isHurried = false
  /** What has happened since its start that can make it fail. */
  readonly causes = new Set<'before' | 'after' | 'restore'>()
  readonly #plan: TailPlan
  readonly #history: History
  readonly #run: Run
  readonly #erasedAtStart: ReadonlySet<Item>
  readonly #abort = new AbortController()

  constructor(follower: WalFollower<Payload>, plan: TailPlan, history: History, run: Run) {
    this.#plan = plan
    this.#history = history
    this.#run = run
    this.#erasedAtStart = new Set(history.erased)

    const { way = 'iterator', backlog = 0, pauseMs, ...options } = plan
    const from = Math.max(follower.firstIndex, history.items.length + 1 - backlog)
    this.last = history.items[from - 2]
    const take = (entries: readonly Delivered<Payload>[]) => {
      for (const entry of entries) this.#check(entry)
      return pauseMs !== undefined && !this.isHurried && sleep(pauseMs)
    }
    WAYS[way](follower, { ...options, from, live: true, signal: this.#abort.signal }, { take }).then(
      () => this.hasEnded || run.alarm('liveness:tail-ends-by-itself', way),
      error => this.#failed(error),
    )
  }

  stop(): void {
    this.hasEnded = true
    this.#abort.abort()
  }

  #check({ index, data }: Delivered<Payload>): void {
    const item = this.#history.byId[data.id]
    const detail = `entry ${index} after ${this.last?.index} in ${JSON.stringify(this.#plan)}`
    if (item?.index !== index || !this.#selects(item)) this.#run.alarm('safety:tail:wrong-entry', detail)
    else if (this.#isErased(item)) this.#run.alarm('safety:tail:erased-entry', detail)
    else if (!this.#isNext(item)) this.#run.alarm('safety:tail:leaves-its-history', detail)
    this.last = item
  }

  /** Restoring a backup from before an erasure brings the entry back. */
  #isErased(item: Item): boolean {
    return this.#erasedAtStart.has(item) && this.#history.erased.has(item)
  }

  #selects({ key }: Item): boolean {
    return key.startsWith(this.#plan.keyPrefix ?? '')
  }

  /** Whether the entry descends from the last one, with nothing in between that the tail owes. */
  #isNext({ previous }: Item): boolean {
    for (let item = previous; item !== this.last; item = item.previous) {
      if (item === undefined || (this.#selects(item) && !item.mayBeErased)) return false
    }
    return true
  }

  #failed({ code, lost, message }: WalError): void {
    if (this.hasEnded) return
    this.hasEnded = true
    this.#run.trace('tail failed:', message)
    // After a restore, the files that the follower knows of can be missing, shorter or different.
    const isReplaced = this.causes.has('restore') && (code === 'WAL_TRUNCATED' || code === 'WAL_CORRUPT')
    const isTruncated = (lost === 'before' || lost === 'after') && this.causes.has(lost)
    if (!isReplaced && !isTruncated) this.#run.alarm(`error:tail:${code}:${withoutValues(message)}`, message)
  }
}
