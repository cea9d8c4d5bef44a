import {
  defer,
  EMPTY,
  filter,
  fromEvent,
  map,
  Observable,
  ReplaySubject,
  type Subscriber,
  type Subscription,
  share,
  skipWhile,
  throwIfEmpty,
  timer,
} from 'rxjs'
import { refusedResult, refusePromise } from '../../core/callbacks.js'
import { hasRetention } from '../../core/capabilities.js'
import { logClosed, WalError } from '../../core/errors.js'
import { internalsOf } from '../../core/internals.js'
import { isClosing } from '../../core/status.js'
import type { Entry } from '../../core/types/entries.js'
import type { WalEvents } from '../../core/types/events.js'
import type { WalBase } from '../../core/types/log.js'
import type { Chunk } from '../../core/types/reading.js'
import { checkArgument, checkOptions, invalidOption, objectWith, rules } from '../../core/validate.js'
import { endWith } from '../../streams/rxjs/delivery.js'
import { LONGEST_TIMEOUT_MS } from '../../util/clock.js'
import type { Snapshot, SnapshotStore } from '../snapshots/store.js'

/** Options for `scanLog()`. */
export interface ScanLogOptions<T, State> {
  /** Returns the state before the first entry. */
  initial: () => State
  /**
   * Returns the state after an entry, and may change `state` in place. It must be synchronous, and keep nothing outside
   * the state. It also gets the entry of `deleteKey()`, so check `entry.firstVersion` if you delete keys.
   */
  evolve: (state: State, data: T, entry: Entry<T>) => State
  /** A store for this view alone. Change its `revision` when `initial` or `evolve` changes. */
  snapshots: SnapshotStore<State>
  /**
   * Required if the log has `retention`: a `wal.consumer()` that `holdForConsumers` lists, and that nothing else uses.
   * It is moved to each saved snapshot.
   * Retention may then delete the earlier entries, so **back up the snapshots, which `wal.backup()` does not copy.**
   */
  hold?: { readonly name: string; seek(to: { position: string }): Promise<void> } | undefined
  /** Milliseconds between saves. With `hold`, a full log ends the wait. Default: 10,000. */
  saveIntervalMs?: number | undefined
  /** Skips ranges that `repairWal()` recorded as lost instead of failing with `WAL_CORRUPT`. Default: false. */
  skipGaps?: boolean | undefined
}

const DEFAULT_SAVE_INTERVAL_MS = 10_000

/**
 * Like `scan()` over a log, but it resumes from a snapshot, so each entry counts once across restarts and crashes.
 *
 * - It runs while it has a subscriber. Subscribers share one state, and must not modify it.
 * - A subscriber's first state includes every entry that was committed before it subscribed, so
 *   `firstValueFrom(view.pipe(map(read)))` is a query. Without another subscriber, each query loads the snapshot.
 * - It emits the state each time it has caught up: not for each entry, and never inside an atomic batch. If `evolve`
 *   changes the state in place, use `map()` to copy from it before an operator compares, keeps or delays it.
 * - It saves before it first emits, and then at the interval. It does not save when it stops, and deletes no entry.
 * - It fails if `evolve`, a read or a save fails, and at `truncateAfter()`. `retry()` then loads the snapshot again.
 * - Closing the log ends it like `observe()`: a view that is behind, or has not started, fails with `WAL_CLOSED`.
 *
 * @throws `WAL_INVALID_OPTION`, also if an earlier call on this log was given the same snapshots or hold. A TypeError for a
 * shared log: pass a follower of its directory instead.
 */
export function scanLog<T, State>(wal: WalBase<T>, options: ScanLogOptions<T, State>): Observable<State> {
  checkArgument('scanLog()', 'wal', wal, { ...objectWith('tail', 'getSync'), must: 'be a writer or a follower' })
  checkOptions('scanLog()', options, {
    initial: { ...rules.function, required: true },
    evolve: { ...rules.function, required: true },
    snapshots: { ...objectWith('load', 'save', 'prune'), required: true },
    hold: { ...objectWith('seek'), must: 'be a consumer, such as wal.consumer(name)' },
    saveIntervalMs: rules.duration,
    skipGaps: rules.boolean,
  })
  claimResources(wal, options)
  const saves: Saves = { ended: Promise.resolve() }
  const views = new Observable<View<State> | undefined>(output => {
    // unsubscribe() cannot be awaited, so a run waits for the last save of its predecessor.
    const start = () => run(wal, options, output, saves)
    saves.ended = saves.ended.then(start, start)
    endWith(saves.ended, output)
  }).pipe(
    share({ connector: () => new ReplaySubject(1) }),
    filter(view => view !== undefined),
  )
  return defer(() => {
    if (isClosing(wal)) return EMPTY // An error would keep retry() from ending.
    const goal = wal.committedIndex
    return views.pipe(
      // truncateAfter() can remove the goal while the snapshot is being loaded.
      skipWhile(view => view.index < Math.min(goal, wal.committedIndex)),
      map(view => view.state),
      throwIfEmpty(() => logClosed(wal.directory, 'Await a state of scanLog(), or unsubscribe, before close().')),
    )
  })
}

type View<State> = { state: State; index: number }
/** Gets undefined while the state is changing, so that a late subscriber waits for the next whole one. */
type Output<State> = Subscriber<View<State> | undefined>

/** What the runs of one view share. `path` names the snapshot to which the hold was last moved. */
type Saves = { ended: Promise<void>; path?: string }

const resourcesByLog = new WeakMap<object, string[]>()

/** A claim outlasts the subscribers, because a second view would load the first one's state, or release its entries. */
function claimResources<T, State>(wal: WalBase<T>, { snapshots, hold }: ScanLogOptions<T, State>): void {
  const { log, consumers } = internalsOf(wal)!
  if (hasRetention(log) && !(hold && consumers.alwaysHolds(hold.name)))
    throw invalidOption(
      "scanLog() needs 'hold' on a log with 'retention', which would delete entries that no snapshot has. retention.holdForConsumers must list its name, retention.whenFull must be 'pause', and the log must be stored in files",
    )
  const claimed = resourcesByLog.get(wal) ?? []
  const resources = [`the snapshots in ${snapshots.directory}`, ...(hold ? [`the hold '${hold.name}'`] : [])]
  const taken = resources.find(resource => claimed.includes(resource))
  if (taken) throw invalidOption(`Another scanLog() uses ${taken}. Reuse its result, or give each view its own`)
  resourcesByLog.set(wal, [...claimed, ...resources])
}

async function run<T, State>(wal: WalBase<T>, options: ScanLogOptions<T, State>, output: Output<State>, saves: Saves) {
  const { snapshots, initial } = options
  if (output.closed || isClosing(wal)) return
  let snapshot = await snapshots.load(wal)
  if (snapshot === undefined) {
    // So a first start works on a copy, like every later one. save() refuses a log that has lost its first entries.
    await snapshots.save(wal, internalsOf(wal)!.history.hasFirstEntry ? wal.firstIndex - 1 : 0, initial())
    snapshot = await snapshots.load(wal)
  }
  if (!output.closed) await new ScanRun(wal, options, output, saves, snapshot!).follow()
}

/** Applies the entries after one snapshot. Once `output` is closed, it starts no save. */
class ScanRun<T, State> {
  readonly #wal: WalBase<T>
  readonly #options: ScanLogOptions<T, State>
  readonly #output: Output<State>
  readonly #saves: Saves
  readonly #position: string
  #state: State
  #index: number
  /** Where the next state is emitted. It is an earlier `committedIndex`, and so the end of an atomic batch. */
  #goal: number
  #savedIndex: number | undefined
  #saving: Promise<void> | undefined
  #isSaveDue = true
  /** Nothing is emitted before the first save, or a program that closes the log after one query would never move the hold. */
  #mayEmit = false
  #interval: Subscription | undefined

  constructor(
    wal: WalBase<T>,
    options: ScanLogOptions<T, State>,
    output: Output<State>,
    saves: Saves,
    snapshot: Snapshot<State>,
  ) {
    this.#saves = saves
    this.#wal = wal
    this.#options = options
    this.#output = output
    this.#position = snapshot.position
    this.#state = snapshot.state
    this.#index = snapshot.index
    this.#goal = wal.committedIndex
    // Any other snapshot is saved again, because its process may have died before it synced the file or moved the hold.
    if (snapshot.path === saves.path && snapshot.index >= this.#goal) {
      this.#savedIndex = snapshot.index
      this.#mayEmit = true
    }
  }

  async follow(): Promise<void> {
    const cursor = this.#wal.tail({ from: { position: this.#position }, skipGaps: this.#options.skipGaps })
    this.#output.add(() => void cursor.return?.())
    this.#output.add(fromEvent(this.#wal, 'pause').subscribe(() => this.#saveIfDue()))
    this.#output.add(fromEvent(this.#wal, 'truncate').subscribe(event => this.#onTruncate(event as never)))
    try {
      this.#advanceTo(this.#index)
      for await (const chunk of cursor.chunks()) this.#apply(chunk)
    } catch (error) {
      this.#output.error(error)
    }
    await this.#saving
  }

  #apply(chunk: Chunk<T>): void {
    const { evolve } = this.#options
    try {
      for (const entry of chunk) {
        if (entry.index > this.#goal) this.#passGoal()
        if (this.#output.closed) return
        this.#state = refusePromise('evolve', evolve(this.#state, entry.data, entry))
        if (this.#state === undefined) throw refusedResult(`evolve() returned no state for entry ${entry.index}`)
      }
      this.#advanceTo(chunk.lastIndex)
    } catch (error) {
      this.#output.error(error) // At once, so that a half-changed state is never saved.
    }
  }

  #passGoal(): void {
    if (this.#index < this.#goal) this.#advanceTo(this.#goal)
    this.#goal = this.#wal.committedIndex
    this.#output.next(undefined)
  }

  #advanceTo(index: number): void {
    this.#index = index
    this.#saveIfDue()
    if (index >= this.#goal && this.#mayEmit) this.#output.next({ state: this.#state, index })
  }

  /** The cursor fails only for entries that it has delivered, but the goal may be a later one. */
  #onTruncate({ side, lastIndex }: WalEvents['truncate'][0]): void {
    if (side === 'before') return
    const message = `The log in ${this.#wal.directory} was truncated after entry ${lastIndex}. Subscribe to scanLog() again.`
    this.#output.error(new WalError('WAL_TRUNCATED', message, { lost: 'after', index: lastIndex + 1 }))
  }

  #saveIfDue(): void {
    if (this.#saving || this.#index < this.#goal || this.#index === this.#savedIndex) return
    if (this.#output.closed || isClosing(this.#wal)) return
    const blocksLog = this.#options.hold && this.#wal.status === 'paused'
    if (!this.#isSaveDue && !blocksLog) return
    this.#saving = this.#save().catch(error => {
      if (!isClosing(this.#wal)) this.#output.error(error)
      else if (!this.#mayEmit) this.#startEmitting()
    })
  }

  /** The hold moves last. A crash before that only keeps more entries, until the next run's first save. */
  async #save(): Promise<void> {
    const { snapshots, hold, saveIntervalMs = DEFAULT_SAVE_INTERVAL_MS } = this.#options
    this.#interval?.unsubscribe()
    this.#isSaveDue = false
    const { index, position, path } = await snapshots.save(this.#wal, this.#index, this.#state)
    const { retainFrom } = await snapshots.prune(this.#wal)
    if (hold && this.#wal.consumers().some(({ name, active }) => active && name === hold.name)) {
      const message = `scanLog() cannot move the hold '${hold.name}', because its reader would skip entries. Give the view a consumer of its own.`
      throw new WalError('WAL_CONSUMER_ACTIVE', message)
    }
    await hold?.seek({ position })
    this.#saves.path = path
    this.#savedIndex = index
    this.#saving = undefined

    this.#interval = timer(Math.min(saveIntervalMs, LONGEST_TIMEOUT_MS)).subscribe(() => {
      // An idle view saves once more, because the older snapshot may have what a deletion has removed since.
      if (retainFrom <= index) this.#savedIndex = undefined
      this.#isSaveDue = true
      this.#saveIfDue()
    })
    this.#output.add(this.#interval)
    if (this.#mayEmit) this.#saveIfDue()
    else this.#startEmitting()
  }

  #startEmitting(): void {
    this.#mayEmit = true
    this.#advanceTo(this.#index)
  }
}
