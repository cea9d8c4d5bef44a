import { AsyncResource } from 'node:async_hooks'
import type { Observable, Subscription } from 'rxjs'
import type { Log } from '../../common/backend/log.js'
import { refusedResult, refusePromise } from '../../common/callbacks.js'
import { unsupported } from '../../common/capabilities.js'
import { logClosed, WalError } from '../../common/errors.js'
import type { IndexRange } from '../../common/types/reports.js'
import { checkArgument, rules } from '../../common/validate.js'
import { systemClock } from '../../util/clock.js'
import { deferred } from '../../util/waiters.js'
import type { StateAt } from './fold.js'
import { ModificationCheck } from './modification-check.js'
import type { View } from './options.js'
import { Twin } from './twin.js'

type Decide<State> = (state: State) => readonly unknown[]

/** While copies are rationed, a call that has waited this long is refused. Otherwise a burst could delay calls for hours. */
const MAX_WAIT_MS = 5000

/** What the updates need of the runs of their view. */
export interface Runs<State> {
  /** Subscribing starts the view, if necessary. */
  readonly states: Observable<State>
  /** The state that subscribers may use now, if there is one. */
  latest(): StateAt<State> | undefined
  /** Ends a subscription to `states`. If that was the last one, the view keeps running until it fails or the log closes. */
  leaveRunning(subscription: Subscription): void
}

interface Call {
  readonly since: number
  run(): Promise<IndexRange>
  resolve(outcome: Promise<IndexRange>): void
}

/** The time during which calls wait for a copy. It ends once all of them have run or are rejected. */
interface Wait {
  /** In the order of the calls. */
  readonly calls: Set<Call>
  readonly end: () => void
  cancelRest?: (() => void) | undefined
}

/** Runs the calls of a view's update(): at once if its `Twin` has a copy, and otherwise in order when that is made. */
export class Updates<T, State> {
  readonly #log: Log<T, unknown>
  readonly #runs: Runs<State>
  readonly #twin: Twin<T, State>
  readonly #check: ModificationCheck<State>
  #wait: Wait | undefined

  constructor(log: Log<T, unknown>, view: View<T, State>, runs: Runs<State>) {
    this.#log = log
    this.#runs = runs
    this.#twin = new Twin(log, view)
    this.#check = new ModificationCheck(view.snapshots, () => this.#twin.discard())
  }

  update(decide: Decide<State>): Promise<IndexRange> {
    try {
      if (this.#log.follower) throw unsupported(this.#log, 'update', 'Call it on a view of the writer.')
      checkArgument('update()', 'decide', decide, rules.function)
      if (this.#wait === undefined && this.#twin.catchUp()) return this.#decide(decide)
      // Calls would pile up while the log is paused. The first one may wait, because starting the view can free space.
      if (this.#wait !== undefined) this.#log.writer.admission.acceptBatch([])
    } catch (error) {
      return Promise.reject(error)
    }

    return new Promise(resolve => {
      // The calls that wait share one subscription, which has the async context of the first.
      const call = { run: AsyncResource.bind(() => this.#decide(decide)), resolve, since: systemClock.monotonic() }
      if (this.#wait === undefined) this.#startWaiting(call)
      else this.#wait.calls.add(call)
    })
  }

  /** Call it whenever a run of the view ends. */
  onRunEnd(): void {
    this.#twin.discard()
  }

  #startWaiting(first: Call): void {
    const ended = deferred<void>()
    const wait: Wait = { calls: new Set([first]), end: ended.resolve }
    this.#wait = wait
    const subscription = this.#runs.states.subscribe({
      next: () => this.#serve(wait),
      error: error => this.#fail(wait, error),
      complete: () => this.#fail(wait, logClosed(this.#log.name)),
    })
    // A view that has caught up has served the call already.
    if (wait === this.#wait) this.#log.writer.expectAppends(ended.promise)
    // By then, the queries that have waited for the same state have left.
    void ended.promise.then(() => this.#runs.leaveRunning(subscription))
  }

  #serve(wait: Wait): void {
    if (wait !== this.#wait || wait.cancelRest !== undefined) return
    try {
      for (const call of wait.calls) {
        if (!this.#twin.catchUp() && !this.#tryToCopy(wait)) break
        call.resolve(call.run())
        wait.calls.delete(call)
      }
      if (wait.calls.size === 0) this.#end(wait)
    } catch (error) {
      this.#fail(wait, error)
    }
  }

  /** If it returns false, the view's next state or the end of a rest calls #serve() again. */
  #tryToCopy(wait: Wait): boolean {
    const { restMs } = this.#twin
    if (restMs > 0) {
      this.#rest(wait, restMs)
      return false
    }
    const latest = this.#runs.latest()
    return latest !== undefined && this.#twin.copyFrom(latest)
  }

  #rest(wait: Wait, restMs: number): void {
    const now = systemClock.monotonic()
    for (const call of wait.calls) {
      if (now - call.since < MAX_WAIT_MS) break
      call.resolve(Promise.reject(tooManyCopies()))
      wait.calls.delete(call)
    }
    const resume = () => {
      wait.cancelRest = undefined
      this.#serve(wait)
    }
    wait.cancelRest = systemClock.setTimer(resume, Math.ceil(restMs))
  }

  #fail(wait: Wait, error: unknown): void {
    if (wait !== this.#wait) return
    this.#twin.discard()
    for (const { resolve } of wait.calls) resolve(Promise.reject(error))
    this.#end(wait)
  }

  #end(wait: Wait): void {
    this.#wait = undefined
    wait.cancelRest?.()
    wait.end()
  }

  /** Decides and appends in one synchronous step, so no other entry can come between. Never throws. */
  #decide(decide: Decide<State>): Promise<IndexRange> {
    const log = this.#log
    const { state, index } = this.#twin.copy
    let nothing: IndexRange
    try {
      nothing = log.writer.admission.acceptBatch([]) // Throws if the log accepts no entries now.
    } catch (error) {
      return Promise.reject(error)
    }

    try {
      const values = refusePromise('decide', this.#check.run(decide, state), 'Await before update() instead')
      if (!Array.isArray(values) || log.lastIndex !== index)
        throw refusedResult('decide() must return an array of the values to append, and append nothing itself')
      if (values.length === 0) return this.#confirm(index).then(() => nothing)
      return log.writer.acknowledged(this.#twin.append(values))
    } catch (error) {
      return this.#confirm(index).then(() => Promise.reject(error))
    }
  }

  /** An answer without entries also waits until neither a crash nor another JetStream writer can make it wrong. */
  #confirm(index: number): Promise<unknown> {
    const committed = this.#log.committed(index)
    const confirming = this.#log.lease?.confirm()
    return confirming === undefined ? committed : Promise.all([committed, confirming])
  }
}

function tooManyCopies(): WalError {
  const message = `update() has waited ${MAX_WAIT_MS} ms, because evolve() keeps throwing for other calls, and each time the state must be copied again. Nothing was appended, so retry after a pause. Reject invalid requests in decide(), where that costs nothing.`
  return new WalError('WAL_OVERLOADED', message)
}
