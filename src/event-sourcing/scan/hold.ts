import { DEFAULT_STALL_TIMEOUT_MS } from '../../consumers/state/state.js'
import { WalError } from '../../core/errors.js'
import { isClosing } from '../../core/status.js'
import type { WalConsumer } from '../../core/types/consumers.js'
import type { WalBase } from '../../core/types/log.js'
import type { View } from './options.js'

/** Keeps the entries after a view's snapshot. It is the consumer of the view's name, unless the view has its own `directory`. */
export class ViewHold<T, State> {
  readonly #wal: WalBase<T>
  readonly #view: View<T, State>
  /** It never counts as stalled, because a view that is only queried lags by design. */
  readonly #consumer: WalConsumer<T> | undefined
  /** A second handle, whose timeout overrides that. */
  #watched: WalConsumer<T> | undefined

  constructor(wal: WalBase<T>, view: View<T, State>) {
    this.#wal = wal
    this.#view = view
    if (view.directory === undefined) this.#consumer = wal.consumer(view.name, { stallTimeoutMs: Infinity })
  }

  /** Lets health() report the view if it stops saving. */
  watch(): void {
    if (this.#consumer === undefined || isClosing(this.#wal)) return
    this.#watched ??= this.#wal.consumer(this.#view.name, { stallTimeoutMs: DEFAULT_STALL_TIMEOUT_MS })
  }

  unwatch(): void {
    this.#watched?.close().catch(() => undefined) // It has nothing of its own to store.
    this.#watched = undefined
  }

  isAfter(index: number): boolean {
    return this.#infos().some(({ checkpointIndex }) => checkpointIndex > index)
  }

  async move(position: string): Promise<void> {
    this.refuseReader()
    await (this.#consumer?.seek({ position }) ?? this.#view.moveHold?.(position))
  }

  refuseReader(): void {
    if (!this.#infos().some(({ active }) => active)) return
    const message = `scanLog() cannot move the consumer '${this.#view.name}', because its reader would skip entries. Give the view another name.`
    throw new WalError('WAL_CONSUMER_ACTIVE', message)
  }

  #infos() {
    return this.#wal.consumers().filter(({ name }) => name === this.#view.name)
  }
}
