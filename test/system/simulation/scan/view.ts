import {
  defer,
  identity,
  type MonoTypeOperatorFunction,
  type Observable,
  pipe,
  repeat,
  retry,
  type Subscription,
  take,
  tap,
} from 'rxjs'
import { parsePosition } from '../../../../src/core/position.js'
import { isClosing } from '../../../../src/core/status.js'
import type { SimulatedFileSystem } from '../../../../src/extensions/testing/index.js'
import {
  type Entry,
  type SnapshotStore,
  snapshotStore,
  type Wal,
  type WalConsumer,
  type WalErrorCode,
  type WalFollower,
} from '../../../../src/index.js'
import { scanLog } from '../../../../src/rxjs.js'
import { parseSnapshotIndex } from '../../../../src/segments/snapshots/snapshot-file.js'
import { TIME_SLICE_MS } from '../../../../src/util/timers.js'
import { fakeLogger } from '../../../helpers/fake-logger.js'
import { allows } from '../exceptions.js'
import { type Run, withoutValues } from '../run.js'
import { after, clock } from '../time.js'
import { addToHashes, type History, type Item, type Payload, type State } from './history.js'
import { KEYS, type Style, type ViewPlan } from './plan.js'

const EVOLVE_ERROR = new Error('evolve has failed as planned')

const OPERATORS: Record<Style, MonoTypeOperatorFunction<State>> = {
  plain: identity,
  retry: retry(2),
  'retry later': retry({ count: 5, delay: 10 }),
  query: take(1),
  // Subscribes again while the view is still emitting.
  'repeated query': pipe(take(1), repeat(3)),
}

interface Context {
  run: Run
  history: History
  fileSystem: SimulatedFileSystem
  log: Wal<Payload> | WalFollower<Payload>
  hold: WalConsumer<Payload> | undefined
  revision: number
}

/** The file names of a view's snapshots, oldest first. */
export function snapshotNames(fileSystem: SimulatedFileSystem, view: string): string[] {
  const names = fileSystem.listSync('/').includes(view) ? fileSystem.listSync(`/${view}`) : []
  return names.filter(name => parseSnapshotIndex(name) !== undefined).sort()
}

/** One call of scanLog() in one process. It checks each state, save, move of the hold and error. */
export class View {
  readonly plan: ViewPlan
  readonly snapshots: SnapshotStore<State>
  /** The errors whose cause has occurred. */
  readonly expectedErrors = new Set<WalErrorCode>()
  /** The latest state that a subscriber has received. */
  emitted: Item | undefined
  /** `evolve` throws when this reaches 0. */
  entriesUntilError = Infinity
  /** Beyond this index, the view's log may differ from the model, because only one of them has been truncated yet. */
  truncatingAfter = Infinity
  readonly #context: Context
  readonly #states: Observable<State>
  readonly #subscriptions: Subscription[] = []
  readonly #lastAtOpen: Item
  /** The states whose save has resolved. A truncation can return the view to an earlier one. */
  readonly #saved = new Set<Item>()
  readonly #logging = fakeLogger()
  #entriesInTurn = 0

  constructor(plan: ViewPlan, context: Context) {
    const { fileSystem, revision, log, hold, history } = context
    this.plan = plan
    this.#context = context
    this.#lastAtOpen = history.at(log.committedIndex)!
    this.snapshots = snapshotStore<State>(`/${plan.name}`, { fileSystem, revision, logger: this.#logging.logger })
    this.#watchSaves()
    if (hold) this.#watchSeeks(hold)
    const states = scanLog(log, {
      initial: () => ({ id: 0, hashes: {} }),
      evolve: (state, _, entry) => this.#evolve(state, entry),
      snapshots: this.snapshots,
      saveIntervalMs: plan.saveIntervalMs,
      hold,
    })
    this.#states = defer(() => states.pipe(this.#watchSubscription()))
  }

  get hasSubscribers(): boolean {
    return this.#subscriptions.some(({ closed }) => !closed)
  }

  /** An older snapshot could have the data of a deleted key. */
  isSavedOnlyAt(item: Item): boolean {
    const names = snapshotNames(this.#context.fileSystem, this.plan.name)
    const older = names.filter(name => parseSnapshotIndex(name)! < item.index)
    return this.#saved.has(item) && older.every(name => allows('unreadableSnapshot', this.#wasUnreadable(name)))
  }

  subscribe(style: Style): Subscription {
    // #watchSubscription() judges the errors, including those that retry() hides.
    const subscription = this.#states.pipe(OPERATORS[style]).subscribe({ error() {} })
    this.#subscriptions.push(subscription)
    return subscription
  }

  unsubscribe(count: number): void {
    const open = this.#subscriptions.filter(({ closed }) => !closed)
    for (const subscription of open.slice(0, count)) subscription.unsubscribe()
  }

  #evolve(previous: State, { data, index, firstVersion }: Entry<Payload>): State {
    // The view of a follower does not know where its hold is.
    const releasedIndex = this.plan.isOnFollower ? 0 : (this.#context.hold?.checkpointIndex ?? 0)
    if (index <= releasedIndex) this.#alarm('hold-ahead-of-view', `entry ${index}, hold at ${releasedIndex}`)
    this.#compute()

    const state = this.plan.changesInPlace ? previous : { ...previous, hashes: { ...previous.hashes } }
    if (firstVersion !== undefined) delete state.hashes[data.key]
    addToHashes(state.hashes, data)
    // The hashes do not match the id yet, so any later use of this state raises an alarm.
    if (--this.entriesUntilError === 0) throw EVOLVE_ERROR
    state.id = data.id
    return state
  }

  /** Timers become due meanwhile, so saves and steps run where the view yields. */
  #compute(): void {
    const { evolveMs = 0 } = this.plan
    if (this.#entriesInTurn++ === 0) after(0, () => (this.#entriesInTurn = 0))
    clock.now += evolveMs
    const isBlocking = this.#entriesInTurn * evolveMs > 2 * TIME_SLICE_MS
    if (isBlocking) this.#alarm('blocks-event-loop', `${this.#entriesInTurn} entries in one turn`)
  }

  #watchSubscription(): MonoTypeOperatorFunction<State> {
    const { log, history } = this.#context
    const wasOpen = !isClosing(log)
    let earliest = history.at(Math.min(log.committedIndex, this.truncatingAfter))!
    let hasState = false
    return tap({
      next: state => {
        const item = this.#checkState('emitted', state)
        const isStale = this.#isInLog(earliest) && item.id < earliest.id
        if (isStale) this.#alarm('stale-state', `index ${item.index} instead of ${earliest.index}`)
        if (this.emitted === undefined) this.#checkFirstSave()
        this.emitted = item
        earliest = item
        hasState = true
        void this.#checkAfterAwait(state)
      },
      error: error => this.#checkError(error),
      complete: () => {
        if (!isClosing(log)) this.#alarm('completes-on-open-log')
        if (wasOpen && !hasState) this.#alarm('completes-without-state')
      },
    })
  }

  #watchSaves(): void {
    const save = this.snapshots.save.bind(this.snapshots)
    this.snapshots.save = async (log, at, state) => {
      const item = this.#checkState('saved', state)
      const info = await save(log, at, state)
      if (info.index !== item.index) this.#alarm('saved-at-wrong-index', `${info.index} instead of ${item.index}`)
      this.#saved.add(item)
      return info
    }
  }

  #watchSeeks(hold: WalConsumer<Payload>): void {
    const seek = hold.seek.bind(hold)
    hold.seek = to => {
      const { index } = parsePosition((to as { position: string }).position)!
      this.#context.run.trace(this.plan.name, 'moves its hold to', index)
      if (index > hold.checkpointIndex && !this.#isDurable(index)) this.#alarm('hold-passes-snapshot', `index ${index}`)
      return seek(to)
    }
  }

  #isDurable(index: number): boolean {
    const withoutUnsynced = this.#context.fileSystem.crashImage({ seed: 0 })
    return snapshotNames(withoutUnsynced, this.plan.name).some(name => parseSnapshotIndex(name) === index)
  }

  #wasUnreadable(name: string): boolean {
    return this.#logging.lines.some(({ path, reason }) => `${path}`.endsWith(name) && `${reason}`.includes('EIO'))
  }

  #isInLog(item: Item): boolean {
    return item.index <= this.truncatingAfter && this.#context.history.at(item.index) === item
  }

  #checkState(use: 'emitted' | 'saved', state: State): Item {
    const { history, run } = this.#context
    const item = history.itemOf(state)
    run.trace(this.plan.name, use, item.index)
    const wrongKeys = KEYS.filter(key => state.hashes[key] !== item.hashes[key])
    if (wrongKeys.length > 0) this.#alarm(`wrong-state:${use}`, `index ${item.index}, keys ${wrongKeys}`)
    if (!item.endsBatch) this.#alarm(`half-batch:${use}`, `index ${item.index}`)
    return item
  }

  /** The code after `await firstValueFrom(view)` runs some microtasks later, and must find the same state. */
  async #checkAfterAwait(state: State): Promise<void> {
    const { id } = state
    for (let hops = 0; hops < 10; hops++) await undefined
    if (state.id !== id) this.#alarm('changes-during-await')
  }

  /** A program that closes the log after its first state must have released what the earlier ones wrote. */
  #checkFirstSave(): void {
    const { hold, log } = this.#context
    if (hold === undefined || isClosing(log) || !this.#isInLog(this.#lastAtOpen)) return
    if (hold.checkpointIndex < this.#lastAtOpen.index)
      this.#alarm('state-before-hold', `hold at ${hold.checkpointIndex}`)
  }

  #checkError(error: unknown): void {
    if (this.#context.fileSystem.crashed) return
    const { code, message } = Object(error)
    this.#context.run.trace(this.plan.name, 'fails:', code, message)
    if (error === EVOLVE_ERROR || this.expectedErrors.has(code)) return
    this.#alarm(`error:${code ?? withoutValues(message)}`, message)
  }

  #alarm(name: string, detail = ''): void {
    // The code of a crashed process keeps running for a moment.
    if (!this.#context.fileSystem.crashed) this.#context.run.alarm(`scan:${name}`, `${this.plan.name}: ${detail}`)
  }
}
