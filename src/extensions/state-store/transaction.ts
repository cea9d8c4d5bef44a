import { refusePromise } from '../../core/callbacks.js'
import { WalError } from '../../core/errors.js'
import type { ConditionalEntryOptions } from '../../core/types/entries.js'
import { checkArgument, invalidOption, rules, wrongType } from '../../core/validate.js'
import { types } from '../../util/builtins.js'
import type { Changelog } from './changelog.js'
import type { EncodedResult, Output } from './output.js'
import { checkStateKey, type RangeArguments, toQuery } from './range.js'
import type { InputPosition } from './records.js'
import { Results } from './results.js'
import { Changes, type State } from './state.js'
import type { StateTransaction } from './types.js'
import { type Item, toItem } from './value.js'

interface Replaced {
  readonly key: string
  readonly item: Item | undefined
  /** Whether the key was among the transaction's changes. */
  readonly wasChanged: boolean
}

/** Applies and records what the application's function sets and emits. It writes nothing to a log. */
export class Transaction {
  /** Whoever drops the transaction must revert these. */
  readonly changes = new Changes()
  /** Set by process(): where its input continues after this transaction. */
  input: InputPosition | undefined
  /** Set by process() if `onDelete` has run. */
  erases = false
  /** What the function receives. Frozen, because a property that is assigned to it would not be stored. */
  readonly tx = Object.freeze({
    get: (key: string) => this.#openState().get(checkStateKey(key))?.value,
    has: (key: string) => this.#openState().get(checkStateKey(key)) !== undefined,
    keys: (...args: RangeArguments) => this.#entries('keys()', args).map(([key]) => key),
    entries: (...args: RangeArguments) => this.#entries('entries()', args),
    set: (key: string, value: unknown) => this.#set(key, value),
    delete: (key: string) => this.#delete(key),
    emit: (data: unknown, options?: ConditionalEntryOptions) => this.#emit(data, options),
  }) as StateTransaction
  readonly #state: State
  readonly #changelog: Changelog
  readonly #results: Results | undefined
  /** The number of results at the savepoint, and the items that have been replaced since. */
  #savepoint: { readonly results: number; readonly replaced: Replaced[] } | undefined
  #failure: { error: unknown } | undefined
  #hasEnded = false

  constructor(state: State, changelog: Changelog, output: Output | undefined) {
    this.#state = state
    this.#changelog = changelog
    this.#results = output && new Results(output)
  }

  get results(): readonly EncodedResult[] {
    return this.#results?.list ?? []
  }

  /** See fail(). */
  get failure(): { readonly error: unknown } | undefined {
    return this.#failure
  }

  /** Throws `error`, and fails the transaction even if its function catches it. */
  fail(error: unknown): never {
    this.#failure ??= { error }
    throw error
  }

  assertNotFailed(): void {
    if (this.#failure !== undefined) throw this.#failure.error
  }

  /** Takes what the application's function `name` has returned. Throws if the function has not done all of its work. */
  checkReturned<Value>(name: string, value: Value): Value {
    refusePromise(name, value)
    this.assertNotFailed()
    if (value !== undefined && types.isGeneratorObject(value))
      throw wrongType(`${name}() must be synchronous, but returned a generator`)
    return value
  }

  /** Replaces the previous savepoint. */
  setSavepoint(): void {
    this.#savepoint = { results: this.results.length, replaced: [] }
  }

  /** Takes back the changes, the results and the failure since the savepoint. */
  rollBackToSavepoint(): void {
    const { results, replaced } = this.#savepoint!
    this.#savepoint = undefined
    for (const { key, item, wasChanged } of replaced.reverse()) {
      this.#put(key, item)
      if (!wasChanged) this.changes.forget(key)
    }
    this.#results?.truncate(results)
    this.#failure = undefined
  }

  end(): void {
    this.#hasEnded = true
  }

  #openState(): State {
    this.#assertOpen()
    return this.#state
  }

  #assertOpen(): void {
    if (!this.#hasEnded) return
    const message =
      'A transaction of a state store was used after its function had returned. Start a new one with update().'
    throw new WalError('WAL_TRANSACTION_CLOSED', message)
  }

  #entries(call: string, args: RangeArguments): [string, unknown][] {
    return this.#openState().entries(toQuery(call, ...args))
  }

  #set(key: string, value: unknown): void {
    this.#assertOpen()
    const item = toItem(checkStateKey(key), value)
    this.#changelog.assertFits(key, item)
    this.#put(key, item)
  }

  #delete(key: string): void {
    this.#assertOpen()
    this.#put(checkStateKey(key), undefined)
  }

  #put(key: string, item: Item | undefined): void {
    this.#savepoint?.replaced.push({ key, item: this.#state.get(key), wasChanged: this.changes.byKey.has(key) })
    this.#state.put(key, item, this.changes)
  }

  #emit(data: unknown, options: ConditionalEntryOptions | undefined): void {
    this.#assertOpen()
    try {
      if (this.#results === undefined) throw invalidOption("emit() requires the option 'output' of openStateStore()")
      this.#results.add(data, options)
    } catch (error) {
      // A step that catches errors to get past bad input would otherwise lose good results too.
      this.fail(error)
    }
  }
}

/** An async function is not even called, because whatever follows its first await would run outside the transaction. */
export function checkSynchronous(call: string, name: string, value: unknown): void {
  checkArgument(call, name, value, rules.function)
  if (types.isAsyncFunction(value) || types.isGeneratorFunction(value))
    throw wrongType(
      `Argument '${name}' of ${call} must be synchronous, but is an async function or a generator. For I/O, emit a result and act on it in a consumer of the output`,
    )
}
