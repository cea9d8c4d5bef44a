import type { OpenConsumer, ViewFailure, ViewHold } from '../common/internals.js'
import { lacksDescriptor } from '../common/shortage.js'
import { isClosing, isWorking } from '../common/status.js'
import type { WalConsumer } from '../common/types/consumers.js'
import { bestEffort } from '../util/promises.js'
import { type ConsumerState, DEFAULT_STALL_TIMEOUT_MS } from './state/state.js'

/**
 * The hold of a scanLog() view on a writer: a consumer with a reserved name that never reads. The view has a cursor of
 * its own, and moves this checkpoint to each snapshot that it has saved.
 */
export class ViewCheckpoint<T> implements ViewHold {
  readonly name: string
  readonly #state: ConsumerState<T>
  /** It stays open, so `#state` is never replaced. */
  readonly #consumer: WalConsumer<T>
  readonly #open: OpenConsumer<T>
  /** A second handle, whose stall timeout overrides that of the first. */
  #watched: WalConsumer<T> | undefined

  constructor(state: ConsumerState<T>, consumer: WalConsumer<T>, open: OpenConsumer<T>) {
    this.name = state.name
    this.#state = state
    this.#consumer = consumer
    this.#open = open
  }

  get storedIndex(): number | undefined {
    const { progress, loadError } = this.#state.checkpoint
    // The next move replaces an unusable checkpoint, or reports why it cannot.
    return loadError === undefined ? progress?.index : Infinity
  }

  retryLoad(): void {
    this.#state.position.retryLoad()
    const { loadError } = this.#state.checkpoint
    if (lacksDescriptor(loadError)) throw loadError
  }

  async move(position: string): Promise<void> {
    await this.#consumer.seek({ position })
  }

  recordProgress(): void {
    this.#state.stallTimer.recordProgress()
  }

  watch(): void {
    if (!isClosing(this.#state.log)) this.#watched ??= this.#open({ stallTimeoutMs: DEFAULT_STALL_TIMEOUT_MS })
  }

  unwatch(): void {
    void bestEffort(this.#watched?.close()) // It has nothing of its own to store.
    this.#watched = undefined
  }

  setRunning(isRunning: boolean): void {
    this.#state.isViewRunning = isRunning
  }

  async setFailure(failure: ViewFailure | undefined): Promise<void> {
    const { log, history, failures } = this.#state
    // A log that has failed has a reason of its own, and the checkpoint may belong to the next writer.
    if (!isWorking(log)) return
    // A new view needs a checkpoint to store its failure. On a trimmed log, that would make the view look lost.
    // If it has none, `walrus-wal info` does not see its failure once the log is closed.
    if (failure?.index !== undefined && history.hasFirstEntry) void bestEffort(this.#state.ensureCheckpoint())
    await failures.setViewFailure(failure)
  }
}
