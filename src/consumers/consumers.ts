import { resolve } from 'node:path'
import type { CheckpointStore, ConsumableLog, ConsumerPosition, LogHistory } from '../core/backend.js'
import { logClosed, WalError } from '../core/errors.js'
import type { ConsumerInfo, ConsumerOptions, Logger, WalConsumer } from '../core/types.js'
import { checkOptions, invalidOption, rules } from '../core/validate.js'
import type { Clock } from '../util/clock.js'
import { Checkpoint, foreignCheckpointError } from './checkpoint.js'
import { Consumer } from './consumer.js'
import { checkName } from './name.js'
import { divergedError, formatPosition, lossAt, parsePosition, positionAt } from './position.js'
import { ConsumerState } from './state.js'

const consumerRules = {
  from: rules.from,
  directory: rules.path,
  checkpointIntervalMs: rules.duration,
  filter: rules.function,
  filterMetadata: rules.function,
  skipGaps: rules.boolean,
}

export interface ConsumersConfig<T> {
  log: ConsumableLog<T>
  history: LogHistory
  clock: Clock
  /** Where checkpoints are kept; undefined where each consumer has to name its own place, because this log is only read. */
  store: CheckpointStore | undefined
  /** Of a log that is only read: the checkpoints that its writer keeps, as they are now. They are looked at and never written. */
  writersStore?: (() => Promise<CheckpointStore>) | undefined
  /** Opens the place that a consumer names itself. Undefined where there is no file system. */
  storeIn: ((directory: string) => CheckpointStore) | undefined
  /** Told of retries, of entries that are dropped or put away, and of runs that stop. */
  logger?: Logger
}

/** The consumers of one log. */
export class Consumers<T> {
  readonly #config: ConsumersConfig<T>
  readonly #names: Set<string>
  /** By the place of the checkpoint. */
  readonly #states = new Map<string, ConsumerState<T>>()
  readonly #consumers = new Set<Consumer<T>>()
  /** Of consumers that retention waits for and whose position nobody has looked at yet. */
  readonly #storedHolds = new Map<string, () => void>()
  /** The places that consumers have named themselves. */
  readonly #ownStores = new Map<string, CheckpointStore>()

  constructor(config: ConsumersConfig<T>) {
    this.#config = config
    this.#names = new Set(config.store?.list())
    for (const name of this.#names) this.#holdStored(name)
  }

  /** Like a replication slot: what is stored is waited for from the opening on. It is read when retention first asks. */
  #holdStored(name: string): void {
    const heldFrom = () => {
      const state = this.#state(name, undefined)
      state.hold()
      release?.()
      return state.heldFrom()
    }
    const release = this.#config.log.holdRetention?.({ name, heldFrom })
    if (release !== undefined) this.#storedHolds.set(name, release)
  }

  /** How many are open. */
  get count(): number {
    let count = 0
    for (const state of this.#states.values()) if (state.isOpen) count++
    return count
  }

  /** Throws WAL_INVALID_OPTION, WAL_CLOSED. */
  consumer(name: string, options: ConsumerOptions<T> = {}): WalConsumer<T> {
    checkName('consumer()', name)
    checkOptions('consumer()', options, consumerRules)
    const { log, clock } = this.#config
    if (log.status === 'closed' || log.status === 'closing') throw logClosed(log.name)
    const consumer = new Consumer<T>(this.#state(name, options.directory), clock, options)
    for (const known of this.#consumers) if (known.isClosed) this.#consumers.delete(known)
    this.#consumers.add(consumer)
    return consumer
  }

  /** Every consumer of this log that has a checkpoint or was opened, by name. */
  infos(): ConsumerInfo[] {
    if (this.#config.store !== undefined) for (const name of this.#names) this.#state(name, undefined)
    return [...this.#states.values()]
      .map(state => state.info())
      .sort((a, b) => (a.name < b.name ? -1 : a.name > b.name ? 1 : 0))
  }

  /** How far the consumers have come that have a position, by name; of a follower those of its writer. */
  async places(): Promise<ConsumerPosition[]> {
    const { store, writersStore } = this.#config
    const from = store ?? (await writersStore?.())
    const known = [...this.#states.values()].filter(({ checkpoint }) => checkpoint.stored !== undefined)
    const names = new Set([...(from?.list() ?? []), ...(store === undefined ? [] : known.map(state => state.name))])
    return [...names].sort().flatMap(name => this.#placeOf(name, from!) ?? [])
  }

  get history(): LogHistory {
    return this.#config.history
  }

  positionAt(index: number): string {
    return formatPosition(positionAt(index, this.#config.history.epochs))
  }

  agrees(text: string): boolean {
    const { history, log } = this.#config
    const position = parsePosition(text)
    if (position === undefined || position.index > log.committedIndex) return false
    return lossAt(position, history.epochs) === undefined
  }

  #placeOf(name: string, store: CheckpointStore): ConsumerPosition | undefined {
    const found = store.load(name)
    const { logId, epochs } = this.#config.history
    if (found.kind === 'missing') return undefined
    if (found.kind === 'unusable') return { name, index: 0, loss: found.error }
    const { index } = found.position
    if (found.logId !== logId) return { name, index, loss: foreignCheckpointError(store.placeOf(name)) }
    const loss = lossAt(found.position, epochs)
    return loss === undefined ? { name, index } : { name, index, loss: divergedError(name, loss) }
  }

  /** Removes a consumer's checkpoint. Rejects with WAL_CONSUMER_ACTIVE while somebody reads under the name. */
  async delete(name: string): Promise<void> {
    checkName('deleteConsumer()', name)
    const { store, log } = this.#config
    if (store !== undefined) this.#state(name, undefined)
    const states = [...this.#states].filter(([, state]) => state.name === name)
    if (states.some(([, state]) => state.isActive)) {
      const message = `Consumer '${name}' of ${log.name} is being read. End that reader first.`
      throw new WalError('WAL_CONSUMER_ACTIVE', message)
    }
    for (const [path, state] of states) {
      if (!state.isOpen) this.#states.delete(path)
      await state.remove()
    }
    this.#storedHolds.get(name)?.()
    this.#names.delete(name)
  }

  #state(name: string, ownDirectory: string | undefined): ConsumerState<T> {
    const { log, history, clock, logger } = this.#config
    const store = this.#storeFor(name, ownDirectory)
    const place = store.placeOf(name)
    const known = this.#states.get(place)
    // Elsewhere somebody may have gone on under the name meanwhile.
    const isStale = known !== undefined && !known.isOpen && store.hasChanged?.(name) === true
    if (known !== undefined && !isStale) return known
    known?.abandon()
    const created = new ConsumerState<T>({
      name,
      log,
      history,
      holdsWhenClosed: ownDirectory === undefined,
      ...(logger && { logger }),
      createCheckpoint: state =>
        new Checkpoint({
          log,
          history,
          store,
          name,
          clock,
          onNoted: () => state.noted(),
          onStored: index => state.stored(index),
        }),
    })
    this.#states.set(place, created)
    return created
  }

  #storeFor(name: string, ownDirectory: string | undefined): CheckpointStore {
    const { log, store, storeIn } = this.#config
    if (ownDirectory === undefined && store !== undefined) return store
    if (storeIn === undefined) {
      throw invalidOption(
        `consumer('${name}') takes no option 'directory': the log in ${log.name} keeps the checkpoints of its consumers itself`,
      )
    }
    if (ownDirectory === undefined) {
      throw invalidOption(
        `consumer('${name}') needs the option 'directory': a log that is only read here has no place for its checkpoint`,
      )
    }
    const directory = resolve(ownDirectory)
    const own = this.#ownStores.get(directory) ?? storeIn(directory)
    this.#ownStores.set(directory, own)
    return own
  }

  /**
   * To be called while the log is being closed: once everything accepted is durable, before its lock is free for another process.
   * Ends all reads and stores every position.
   */
  async end(): Promise<void> {
    await Promise.all([...this.#consumers].map(consumer => consumer.stopReading()))
    const results = await Promise.allSettled([...this.#states.values()].map(state => state.checkpoint.end()))
    for (const result of results) if (result.status === 'rejected') throw result.reason
  }
}
