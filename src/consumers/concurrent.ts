import type { LogEpoch } from '../core/backend.js'
import { copyEntry } from '../core/entry.js'
import type { Entry } from '../core/types.js'
import { show, wrongType } from '../core/validate.js'
import { abortable } from '../util/abort.js'
import { aheadUpTo } from './ahead.js'
import { Attempts, type Outcome } from './attempts.js'
import type { CallResult } from './handler-caller.js'
import { readBacklog, readKeys } from './key-backlog.js'
import { type Backlog, KeyedExecutor, type Progress, type Range, type Task } from './keyed-executor.js'
import { isLostBefore, positionAt } from './position.js'
import type { ReadContext } from './reader.js'
import type { DecodedPart, RunScope } from './run-scope.js'

/**
 * Delivers entries one per call through a `KeyedExecutor`, from the start of a run or a seek() until the next seek().
 *
 * The checkpoint stays before the oldest unfinished entry. With independent keys it also carries a hint, `Ahead`, from
 * which the next run continues. With `orderBy` it does not, because a changed function would make the hint skip entries.
 */
export class ConcurrentDelivery<T> {
  readonly generation: number
  readonly #scope: RunScope<T>
  readonly #executor: KeyedExecutor
  /** The history in which the newest entry was read. It also describes the older ones, or the run would have failed. */
  #epochs: readonly LogEpoch[]

  constructor(scope: RunScope<T>, { generation, epochs }: ReadContext) {
    const { state, options, control } = scope
    this.generation = generation
    this.#scope = scope
    this.#epochs = epochs

    this.#executor = new KeyedExecutor({
      concurrency: options.concurrency ?? 1,
      clock: state.clock,
      readBacklog: this.hasIndependentKeys ? (key, range) => this.#readBacklog(key as string, range) : undefined,
      onProgress: progress => this.#advance(progress),
      onError: error => control.fail(error),
    })
    state.delivery.watch(this.#executor, { hasIndependentKeys: this.hasIndependentKeys })
  }

  /** Whether a failing key falls behind alone. */
  get hasIndependentKeys(): boolean {
    return this.#scope.options.orderBy === undefined
  }

  get hasUnfinished(): boolean {
    return this.#executor.hasUnfinished
  }

  /**
   * Continues from the checkpoint's hint, and resolves to true if that has moved the reader. Without a usable hint,
   * everything after the checkpoint is delivered.
   */
  async resume(): Promise<boolean> {
    const { state, reader, control } = this.#scope
    const { log } = state
    const stored = state.checkpoint.current?.ahead
    if (stored === undefined || !this.hasIndependentKeys) return false

    // Another process may have stored the hint, and have read further than this follower has seen.
    if (log.follower !== undefined && stored.position.index > log.committedIndex)
      await abortable(log.follower.refresh(), control.signal).catch(() => undefined) // A shorter hint is safe.

    // A truncation, a restore or power loss may have removed entries that the hint covers.
    const { epochs } = state.history
    const ahead = aheadUpTo(stored, log.committedIndex, epochs)
    if (ahead === undefined) return false

    const keys = await readKeys(log, ahead.heads)
    const isStillValid = aheadUpTo(ahead, log.committedIndex, state.history.epochs) === ahead
    if (keys === undefined || !isStillValid || !control.mayContinue(this.#context)) return false

    const retrying = new Set(ahead.retrying)
    const heads = ahead.heads.map((index, i) => ({ index, key: keys[i], isRetrying: retrying.has(index) }))
    this.#epochs = epochs
    reader.continueAfter(ahead.position.index)
    // A hint that was shortened to fit its slot still has the epoch of its former end.
    this.#executor.resume(positionAt(ahead.position.index, epochs), heads)
    return true
  }

  /**
   * Resolves once every entry is queued, or to false if the part was abandoned. An entry is missing from `part.entries`
   * if it could not be decoded.
   */
  async deliver(part: DecodedPart<T>, context: ReadContext): Promise<boolean> {
    const executor = this.#executor
    this.#epochs = context.epochs

    for (const [i, stored] of part.stored.entries()) {
      if (!(await executor.waitForCapacity()) || !this.#scope.control.mayContinue(context)) return false
      // The handler's `position` should be past the filtered entries before this one.
      if (!executor.hasUnfinished) executor.skipTo(positionAt(stored.index - 1, context.epochs))

      const entry = part.entries[i]
      const key = entry === undefined ? stored.key : this.#orderingKey(entry)
      executor.add(
        new EntryTask(this.#scope, { stored, entry, key, context }),
        positionAt(stored.index, context.epochs),
      )
    }

    executor.skipTo(positionAt(part.lastIndex, context.epochs))
    return true
  }

  /** Moves the reader past deleted entries, and keeps the unfinished keys. */
  continueAfter(index: number, { epochs }: ReadContext): void {
    this.#epochs = epochs
    this.#executor.skipTo(positionAt(index, epochs))
    this.#scope.reader.continueAfter(index)
  }

  acknowledge(index: number): void {
    this.#executor.acknowledge(index)
  }

  stop(): void {
    this.#executor.stop()
  }

  drain(): void {
    this.#executor.drain()
  }

  /** See `KeyedExecutor.idle()`. */
  idle(): Promise<void> {
    return this.#executor.idle()
  }

  /** See `KeyedExecutor.settled()`. */
  settled(): Promise<void> {
    return this.#executor.settled()
  }

  get #context(): ReadContext {
    return { epochs: this.#epochs, generation: this.generation }
  }

  #advance({ scanned, heads, retrying }: Progress): void {
    const { control } = this.#scope
    if (heads.length === 0) {
      control.advance(scanned, this.#context)
      return
    }

    const oldest = heads.reduce((a, b) => Math.min(a, b))
    const position = positionAt(oldest - 1, this.#epochs)
    const ahead = { position: scanned, heads, retrying }
    control.advance(this.hasIndependentKeys ? { ...position, ahead } : position, this.#context)
  }

  /** Reads the next entries of a key that has fallen behind the run's reader. */
  async #readBacklog(key: string | undefined, range: Range): Promise<Backlog | undefined> {
    const { state, options, reader, control, reportLost } = this.#scope
    const context = this.#context
    if (!control.mayDeliver(context)) return undefined

    try {
      const { entries, lastIndex } = await readBacklog(state.log, key, range, reader.filters)
      // After a tail truncation, the range may have other entries than the reader saw.
      if (!control.mayDeliver(context)) return undefined

      const tasks = entries.map(stored => new EntryTask(this.#scope, { stored, entry: undefined, key, context }))
      for (const task of tasks) task.detach()
      return { tasks, lastIndex }
    } catch (error) {
      if (control.isLogClosing || !control.mayDeliver(context)) return undefined
      if (options.onLost === undefined || !isLostBefore(error)) throw error

      const lastIndex = Math.min(range.to, error.lastIndex)
      const isReported = await reportLost({ firstIndex: range.from, lastIndex }, context)
      return isReported ? { tasks: [], lastIndex } : undefined
    }
  }

  #orderingKey(entry: Entry<T>): Task['key'] {
    const { options, control } = this.#scope
    try {
      const key: unknown = options.orderBy ? options.orderBy(entry) : entry.key
      if (key === undefined || typeof key === 'string' || typeof key === 'number') return key
      // An object or a promise would be a different key each time, which silently disables ordering.
      throw wrongType(`Option 'orderBy' of run() must return a string, got ${show(key)} for entry ${entry.index}`)
    } catch (error) {
      throw control.fail(error, entry.index)
    }
  }
}

interface TaskInput<T> {
  stored: Entry<Buffer>
  /** Undefined if the entry has not been decoded and filtered yet. */
  entry: Entry<T> | undefined
  key: Task['key']
  context: ReadContext
}

/** The delivery of one entry. */
class EntryTask<T> implements Task {
  readonly index: number
  readonly key: Task['key']
  readonly bytes: number
  readonly #scope: RunScope<T>
  readonly #context: ReadContext
  #stored: Entry<Buffer>
  /** Serves only the first call, because the handler may change it. */
  #decoded: Entry<T> | undefined
  #hasPassedFilter: boolean
  #isDetached = false
  #attempts: Attempts<T> | undefined
  /** Set if the consumer's `filter` has thrown, which stops the run whatever the error policy says. */
  #filterFailure: { readonly error: unknown } | undefined

  constructor(scope: RunScope<T>, { stored, entry, key, context }: TaskInput<T>) {
    this.index = stored.index
    this.key = key
    this.bytes = stored.data.length
    this.#scope = scope
    this.#context = context
    this.#stored = stored
    this.#decoded = entry
    this.#hasPassedFilter = entry !== undefined
  }

  /** The payload is a view of the chunk's buffer, and a decoded string can be a slice of the chunk's text. */
  detach(): void {
    if (this.#isDetached) return
    this.#isDetached = true
    this.#decoded = undefined

    // Buffer.from() would copy a small payload into a shared pool, and keep that alive instead.
    const data = Buffer.allocUnsafeSlow(this.bytes)
    data.set(this.#stored.data)
    this.#stored = Object.assign(copyEntry(this.#stored), { data })
  }

  async attempt(): Promise<Outcome> {
    this.#attempts ??= new Attempts(this.#scope, {
      context: this.#context,
      key: this.key === undefined ? undefined : String(this.key),
      unprocessed: () => ({ stored: [this.#stored], firstIndex: this.index }),
      call: () => this.#call(),
    })

    const outcome = await this.#attempts.next()
    if (this.#filterFailure !== undefined) throw this.#scope.control.fail(this.#filterFailure.error, this.index)
    return outcome
  }

  #call(): CallResult | Promise<CallResult> {
    const { state, caller, decode, filter } = this.#scope
    const entry = this.#decoded ?? decode(this.#stored)
    this.#decoded = undefined

    try {
      if (!this.#hasPassedFilter && filter !== undefined && !filter(entry)) return 'done'
      this.#hasPassedFilter = true
    } catch (error) {
      this.#filterFailure = { error }
      return 'abandoned'
    }

    // Earlier entries may be unfinished, so only the checkpoint is safe to resume from.
    const resumeAt = state.checkpoint.current!
    return caller.call({ entries: [entry], firstIndex: this.index, lastIndex: this.index, resumeAt }, this.#context)
  }
}
