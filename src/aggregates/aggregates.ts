import { WalError } from '../core/errors.js'
import { internalsOf } from '../core/internals.js'
import { COMMAND, keyRule } from '../core/keys.js'
import type { SharedWal } from '../core/shared-types.js'
import type { Wal } from '../core/types.js'
import { checkArgument, checkOptions, integerOf, objectWith, rules, show, wrongType } from '../core/validate.js'
import { backoffDelay } from '../util/backoff.js'
import { pauseOrAbort, systemClock } from '../util/clock.js'
import { type KeyState, KeyStates } from './states.js'

/** Options of {@link aggregates}. */
export interface AggregatesOptions<State, Event> {
  /** Returns the state of a key that has no entries. */
  initial: () => State
  /**
   * Returns the state after `event`, which is decoded as in a replay. Must be pure and synchronous. States are shared
   * and never cloned, so it must not modify `state`.
   */
  evolve: (state: State, event: Event, context: { key: string; version: number }) => State
  /**
   * Number of keys whose state is cached. The least recently used one is evicted. 0 disables the cache.
   * @defaultValue 10000
   */
  maxCached?: number | undefined
}

/** Loads and updates the state of keys. See {@link aggregates}. */
export interface Aggregates<State, Event> {
  /**
   * Returns the committed state and version of a key: `initial()` and 0 if it has no entries. A deleted key has
   * `initial()` and its current version. Never waits for commands.
   * @throws The errors of `replay({ key })` and of `evolve`.
   */
  load(key: string): Promise<{ state: State; version: number }>
  /**
   * Calls `decide` with the key's state and appends the events that it returns as one atomic batch. Commands on one key
   * run in call order and, except on a shared log, share commits. Resolves after the commit with the new state, its
   * version, and the index of the key's last entry (0 if it has none).
   *
   * `decide` sees everything that was acknowledged before this call. It may be async, can run more than once, and must
   * not call `update()`. It refuses by throwing. A refusal or an empty result is reported only after the state that it
   * saw is committed.
   *
   * @param options - `expectedVersion` rejects the command, instead of retrying it, if the key has another version.
   * @throws The error of `decide` or `evolve`; nothing was appended. `WAL_WRONG_EXPECTED_VERSION` if `expectedVersion`
   * does not match, or after 50 attempts that conflicted with other writers. The errors of `load()` and
   * `appendBatch()`, which are never retried. After `WAL_OUTCOME_UNKNOWN` or `WAL_FAILED`, the events may be stored.
   */
  update(
    key: string,
    decide: (state: State) => readonly Event[] | PromiseLike<readonly Event[]>,
    options?: { expectedVersion?: number | undefined },
  ): Promise<{ state: State; version: number; lastIndex: number }>
}

const MAX_ATTEMPTS = 50
/**
 * A conflict is reported after the competing commit, so an immediate retry has the same chance as the winner's next
 * command. After a pause, it usually meets that command's commit in progress. Pausing before every retry would starve it.
 */
const ATTEMPTS_PER_PAUSE = 5
const MIN_BACKOFF_MS = 2
const MAX_BACKOFF_MS = 250

/**
 * Runs event-sourcing commands on the keys of a log: load the state, decide, append. States are cached, and always
 * equal the result of a fresh replay. This is the decider pattern, as in Equinox and Emmett.
 *
 * @throws `WAL_INVALID_OPTION`, or TypeError if `wal` is not a writable log.
 * @example
 * ```ts
 * const balances = aggregates(wal, { initial: () => 0, evolve: (balance, { cents }) => balance + cents })
 * await balances.update('ada', balance => (balance >= 50 ? [{ cents: -50 }] : []))
 * ```
 */
export function aggregates<State, Out, In = Out>(
  wal: Wal<Out, In> | SharedWal<Out, In>,
  options: AggregatesOptions<State, Out>,
): Aggregates<State, In> {
  checkArgument('aggregates()', 'wal', wal, {
    must: 'be a log that is open for writing',
    isType: value => objectWith('appendBatch').isType(value) && internalsOf(value as object) !== undefined,
  })
  const required = { ...rules.function, required: true } as const
  checkOptions('aggregates()', options, { initial: required, evolve: required, maxCached: integerOf(0) })
  const { initial, evolve, maxCached = 10_000 } = options
  const states = new KeyStates(wal as Wal<Out, In>, { initial, evolve, maxCached })
  const commands = new Commands(wal as Wal<Out, In>, states)
  const updateRules = { expectedVersion: integerOf(0) }
  return {
    async load(key) {
      checkArgument('load()', 'key', key, keyRule)
      const { state, version } = await states.load(key)
      return { state, version }
    },
    async update(key, decide, updateOptions) {
      checkArgument('update()', 'key', key, keyRule)
      checkArgument('update()', 'decide', decide, rules.function)
      checkOptions('update()', updateOptions, updateRules)
      const expectedVersion = updateOptions?.expectedVersion
      const { state, version, lastIndex } = await commands.run({ key, decide, expectedVersion })
      return { state, version, lastIndex }
    },
  }
}

interface Command<State, In> {
  key: string
  decide(state: State): readonly In[] | PromiseLike<readonly In[]>
  expectedVersion: number | undefined
}

/** The commands in progress on one key. */
interface KeyQueue<State> {
  size: number
  /** Resolves when the last command in the queue has ended its turn. */
  lastTurn: Promise<void> | undefined
  /** The state after the last append, until its commit succeeds or fails. */
  pending: { next: KeyState<State>; isCommitted: Promise<boolean> } | undefined
}

/** A command's exclusive right to decide and append. */
interface Turn {
  readonly ready: Promise<void> | undefined
  isOver: boolean
  end(): void
}

/** An attempt that appended nothing and can be repeated. */
interface Conflict {
  readonly conflict: unknown
}

/**
 * Runs the commands of each key in turn. A turn ends when the log has accepted the events, not when it has committed
 * them, so the next command decides on an uncommitted state and joins the same commit. That is safe because the log
 * commits in order: an append cannot succeed if the one before it fails. Each command runs in its caller's async context.
 */
class Commands<State, Out, In> {
  readonly #wal: Wal<Out, In>
  readonly #states: KeyStates<State, Out, In>
  readonly #queues = new Map<string, KeyQueue<State>>()

  constructor(wal: Wal<Out, In>, states: KeyStates<State, Out, In>) {
    this.#wal = wal
    this.#states = states
  }

  async run(command: Command<State, In>): Promise<KeyState<State>> {
    const queue = this.#queues.get(command.key) ?? { size: 0, lastTurn: undefined, pending: undefined }
    if (queue.size++ === 0) this.#queues.set(command.key, queue)
    let turn = takeTurn(queue)
    try {
      for (let attempt = 1; ; attempt++) {
        if (turn.ready !== undefined) await turn.ready
        const result = await this.#attempt(command, queue, turn)
        if (!('conflict' in result)) return result
        if (attempt === MAX_ATTEMPTS) throw result.conflict
        if (attempt % ATTEMPTS_PER_PAUSE === 0) {
          const maxDelayMs = backoffDelay(attempt / ATTEMPTS_PER_PAUSE, MIN_BACKOFF_MS, MAX_BACKOFF_MS)
          await pauseOrAbort(systemClock, Math.random() * maxDelayMs)
        }
        if (turn.isOver) turn = takeTurn(queue)
      }
    } finally {
      turn.end()
      if (--queue.size === 0) this.#queues.delete(command.key)
    }
  }

  async #attempt(command: Command<State, In>, queue: KeyQueue<State>, turn: Turn): Promise<KeyState<State> | Conflict> {
    const { key, decide, expectedVersion } = command
    let { pending } = queue
    if (pending !== undefined) {
      const isLatest = (await this.#wal.version(key)) <= pending.next.version
      if (!isLatest || !this.#states.isValid(pending.next)) pending = undefined
    }
    const base = pending?.next ?? (await this.#states.load(key))
    let events: readonly In[] = []
    let refusal: { error: unknown } | undefined
    try {
      if (expectedVersion !== undefined && expectedVersion !== base.version)
        throw wrongVersion(key, expectedVersion, base.version)
      events = checkEvents(await decide(base.state))
    } catch (error) {
      refusal = { error }
    }
    if (events.length > 0) return this.#append(command, { base, events }, queue, turn)
    turn.end()
    const isCommitted = pending === undefined || (await pending.isCommitted)
    if (!isCommitted || !this.#states.isValid(base)) return { conflict: lostHistory(key) }
    if (refusal !== undefined) throw refusal.error
    return base
  }

  async #append(
    { key, expectedVersion }: Command<State, In>,
    { base, events }: { base: KeyState<State>; events: readonly In[] },
    queue: KeyQueue<State>,
    turn: Turn,
  ): Promise<KeyState<State> | Conflict> {
    if (!this.#states.isValid(base)) return { conflict: lostHistory(key) }
    // Before the append, so that an event that cannot be decoded or evolved is never stored.
    const { next, payloads, isExact } = this.#states.predict(key, base, events)
    const options = { key, expectedVersion: base.version, [COMMAND]: { payloads, baseIndex: base.lastIndex } }
    const epoch = internalsOf(this.#wal)!.shared && this.#states.epoch
    const appended = this.#wal.appendBatch(events, options)
    // A shared log has no `lastIndex`, so there each command of a key waits for the commit of the one before it.
    if (isExact && this.#wal.lastIndex === next.lastIndex) {
      const settle = (isCommitted: boolean) => {
        if (queue.pending?.next === next) queue.pending = undefined
        if (isCommitted) this.#states.remember(key, next)
        return isCommitted
      }
      const isCommitted = appended.then(
        () => settle(true),
        () => settle(false),
      )
      queue.pending = { next, isCommitted }
      turn.end()
    }
    let range: { firstIndex: number; lastIndex: number }
    try {
      range = await appended
    } catch (error) {
      const isConflict = (error as WalError | undefined)?.code === 'WAL_WRONG_EXPECTED_VERSION'
      if (isConflict && expectedVersion === undefined) return { conflict: error }
      throw error
    }
    if (!isExact) return this.#readBack(key, base, range)
    // On a shared log, the predicted index can be too low.
    const committed = { ...next, lastIndex: range.lastIndex }
    if (epoch !== undefined) this.#states.rememberSuccessor(base, committed, epoch)
    return committed
  }

  /** Evolves from the stored entries, for an `upcast` that depends on their metadata. */
  async #readBack(key: string, base: KeyState<State>, range: { firstIndex: number; lastIndex: number }) {
    try {
      const entries = await this.#wal.getRange(range.firstIndex, range.lastIndex)
      if (entries.length <= range.lastIndex - range.firstIndex) throw lostHistory(key)
      const next = entries.reduce((state, entry) => this.#states.apply(state, entry), base)
      if (!this.#states.isValid(next)) throw lostHistory(key)
      return next
    } catch (cause) {
      // Any other code would tell the caller that it is safe to repeat the command.
      const message = `The events of key '${key}' were committed, but reading them back failed. Load the key before you repeat the command.`
      throw new WalError('WAL_OUTCOME_UNKNOWN', message, { cause, key, index: range.lastIndex })
    }
  }
}

function takeTurn(queue: KeyQueue<unknown>): Turn {
  const ready = queue.lastTurn
  let resolve: () => void
  queue.lastTurn = new Promise(done => {
    resolve = done
  })
  return {
    ready,
    isOver: false,
    end() {
      this.isOver = true
      resolve()
    },
  }
}

function checkEvents<In>(events: readonly In[]): readonly In[] {
  if (Array.isArray(events)) return events
  throw wrongType(`decide() must return an array of events, got ${show(events)}`)
}

function wrongVersion(key: string, expected: number, actual: number): WalError {
  const message = `Expected key '${key}' at version ${expected}, but it is at version ${actual}. Nothing was appended.`
  return new WalError('WAL_WRONG_EXPECTED_VERSION', message, { key, expected, actual })
}

function lostHistory(key: string): WalError {
  return new WalError('WAL_TRUNCATED', `The log was truncated while a command on key '${key}' was running.`, { key })
}
