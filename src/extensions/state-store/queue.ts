import { AsyncResource } from 'node:async_hooks'
import { reasonOf, WalError } from '../../core/errors.js'
import { systemClock } from '../../util/clock.js'
import { type Deferred, deferred } from '../../util/waiters.js'
import type { Commit, Committer } from './committer.js'
import { Changes } from './state.js'
import type { Supervisor } from './supervisor.js'
import { TimeSlice } from './time-slice.js'
import { Transaction } from './transaction.js'

/** A busy store needs no extra write to confirm a commit, because its next mark does that. */
const CONFIRM_AFTER_IDLE_MS = 100

interface Request {
  readonly run: (transaction: Transaction) => unknown
  /** That of the caller. The queue itself runs in the async context of whoever woke it. */
  readonly context: AsyncResource
  /** Set for process(). An update() does not wait, because its caller may be the consumer that has to free the space. */
  readonly waitsForSpace: boolean
  readonly done: Deferred<unknown>
}

/** A commit, and the transactions that wait for it. Even an error waits, because it can depend on uncommitted changes. */
interface Group extends Commit {
  readonly members: { readonly done: Deferred<unknown>; readonly settle: () => void }[]
}

/** Work that must not overlap with a commit. */
interface Pause {
  /** Must not reject. */
  readonly work: () => Promise<unknown>
  readonly done: Deferred<void>
}

/** Runs transactions one at a time and commits them in order. It is the only caller of an open store's Committer. */
export class TransactionQueue {
  readonly #committer: Committer
  readonly #supervisor: Supervisor
  readonly #onCommit: (changes: Changes) => void
  /** In the order of their calls. */
  readonly #requests = new Set<Request>()
  readonly #pauses: Pause[] = []
  /** The callers of rewrite() whose rewrite has yet to begin, and those whose rewrite is running. */
  readonly #rewriteWaiters = { next: [] as Deferred<void>[], current: [] as Deferred<void>[] }
  #isConfirmationDue = false
  #cancelIdleTimer: (() => void) | undefined
  #running: Transaction | undefined
  /** Never rejects. */
  #working: Promise<void> | undefined

  /** `onCommit` must not throw. */
  constructor(committer: Committer, supervisor: Supervisor, onCommit: (changes: Changes) => void) {
    this.#committer = committer
    this.#supervisor = supervisor
    this.#onCommit = onCommit
    supervisor.onFull(error => this.#rejectWaiting(error, ({ waitsForSpace }) => !waitsForSpace))
  }

  /** The transaction whose function is on the stack. */
  get running(): Transaction | undefined {
    return this.#running
  }

  transact<Value>(run: (transaction: Transaction) => Value, { waitsForSpace } = { waitsForSpace: false }) {
    const done = deferred<Value>()
    this.#requests.add({ run, context: new AsyncResource('StateTransaction'), waitsForSpace, done })
    void this.#wake()
    return done.promise
  }

  /** Resolves after a rewrite of the changelog that begins after the transactions that have been requested so far. */
  rewrite(): Promise<void> {
    return this.#afterRequests(done => this.#rewriteWaiters.next.push(done))
  }

  /** Runs `work` between two commits, when the last is confirmed. It must not reject. */
  pause(work: () => Promise<unknown>): Promise<void> {
    return this.#afterRequests(done => this.#pauses.push({ work, done }))
  }

  /** Resolves once every request has settled, and the last commit is confirmed or the store has failed. */
  flush(): Promise<void> {
    this.#isConfirmationDue = true
    return this.#wake()
  }

  async #afterRequests(enqueue: (done: Deferred<void>) => void): Promise<void> {
    const done = deferred<void>()
    await Promise.all([this.transact(() => enqueue(done)), done.promise])
  }

  #rejectWaiting(error: unknown, isAffected: (request: Request) => boolean): void {
    for (const request of this.#requests) {
      if (!isAffected(request)) continue
      this.#requests.delete(request)
      request.done.reject(error)
    }
    const { next, current } = this.#rewriteWaiters
    for (const done of [...next.splice(0), ...current.splice(0)]) done.reject(error)
    for (const { done } of this.#pauses.splice(0)) done.reject(error)
  }

  #wake(): Promise<void> {
    // The microtask lets the calls of one tick share a commit.
    this.#working ??= Promise.resolve().then(() => this.#work())
    return this.#working
  }

  async #work(): Promise<void> {
    this.#cancelIdleTimer?.()
    try {
      while (this.#hasWork || this.#isConfirmationDue) await this.#workOnce()
      if (!this.#committer.isConfirmed)
        this.#cancelIdleTimer = systemClock.setTimer(() => this.flush(), CONFIRM_AFTER_IDLE_MS)
    } catch (error) {
      this.#rejectWaiting(this.#supervisor.fail(error), () => true)
    }
    this.#working = undefined
  }

  get #hasWork(): boolean {
    return this.#requests.size > 0 || this.#rewriteWaiters.next.length > 0 || this.#committer.isRewriting
  }

  async #workOnce(): Promise<void> {
    this.#supervisor.assertWorking()
    if (!this.#hasWork) {
      this.#isConfirmationDue = false
      return this.#committer.confirm()
    }

    await this.#committer.restoreHead()
    for (const group of await this.#runRequests()) await this.#commit(group)

    this.#supervisor.assertWorking()
    if (this.#pauses.length > 0) await this.#runPauses()
    await this.#advanceRewrite()
  }

  async #runPauses(): Promise<void> {
    await this.#committer.confirm()
    for (const { work, done } of this.#pauses.splice(0)) {
      await work()
      done.resolve()
    }
  }

  /** A requested rewrite follows a running one, whose earlier slices can have values that were replaced since. */
  async #advanceRewrite(): Promise<void> {
    const committer = this.#committer
    const waiters = this.#rewriteWaiters
    if (!committer.isRewriting && (waiters.next.length > 0 || committer.isRewriteDue)) {
      waiters.current.push(...waiters.next.splice(0))
      committer.beginRewrite()
    }
    if (committer.isRewriting) await committer.continueRewrite()
    if (!committer.isRewriting) for (const done of waiters.current.splice(0)) done.resolve()
  }

  /**
   * Runs the requests that are waiting now. Transactions without results share a commit. One with results commits alone,
   * and the next waits for its outcome, because the output can refuse it.
   */
  async #runRequests(): Promise<Group[]> {
    const shared: Group = { changes: new Changes(), inputs: [], results: [], erases: false, members: [] }
    this.#committer.state.hide(shared.changes)
    const slice = new TimeSlice()
    let left = this.#requests.size
    for (const request of this.#requests) {
      this.#requests.delete(request)
      const alone = this.#run(request, shared)
      if (alone !== undefined) return [shared, alone]
      if (--left === 0) break
      if (slice.isOver) await slice.next()
    }
    return [shared]
  }

  /** Adds the transaction to `shared`, or returns a group of its own if it has results. */
  #run({ run, context, done }: Request, shared: Group): Group | undefined {
    const { state, changelog, output } = this.#committer
    const transaction = new Transaction(state, changelog, output)
    let value: unknown
    try {
      this.#running = transaction
      value = context.runInAsyncScope(run, undefined, transaction)
    } catch (error) {
      state.revert(transaction.changes)
      shared.members.push({ done, settle: () => done.reject(error) })
      return undefined
    } finally {
      this.#running = undefined
      transaction.end()
    }

    const { changes, input, results, erases } = transaction
    const member = { done, settle: () => done.resolve(value) }
    const inputs = input === undefined ? [] : [input]
    if (results.length > 0) {
      state.hide(changes)
      return { changes, inputs, results, erases, members: [member] }
    }
    shared.changes.absorb(changes)
    shared.inputs.push(...inputs)
    shared.erases ||= erases
    shared.members.push(member)
    return undefined
  }

  /** Settles every member, and never rejects. */
  async #commit(group: Group): Promise<void> {
    if (group.members.length === 0) return this.#committer.state.publish(group.changes)
    let rejection = this.#supervisor.failure
    try {
      rejection ??= await this.#committer.commit(group)
    } catch (error) {
      rejection = { error: asInterrupted(this.#supervisor.fail(error)) }
    }

    if (rejection === undefined) this.#onCommit(group.changes)
    for (const { done, settle } of group.members) {
      if (rejection === undefined) settle()
      else done.reject(rejection.error)
    }
  }
}

/** WAL_CLOSED and WAL_NO_SPACE promise that nothing was stored, which is not known of a commit that has begun. */
function asInterrupted(cause: unknown): unknown {
  const { code } = cause as WalError
  if (code !== 'WAL_CLOSED' && code !== 'WAL_NO_SPACE') return cause
  const message = `A commit of the state store was interrupted: ${reasonOf(cause)}. Reopen the store to see whether the transaction is stored.`
  return new WalError('WAL_OUTCOME_UNKNOWN', message, { cause })
}
