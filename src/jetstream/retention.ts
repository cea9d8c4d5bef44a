import type { RetentionHold } from '../core/backend.js'
import type { WalError } from '../core/errors.js'
import type { Logger } from '../core/types.js'
import type { EventPublisher } from '../log/event-publisher.js'
import type { Clock } from '../util/clock.js'
import type { JetStreamCheckpoints } from './checkpoints.js'
import { type FrameSource, interpolate } from './frame-source.js'
import type { StreamStore } from './stream-store.js'

/** Limits beyond which the oldest entries are removed. */
export interface JetStreamRetentionOptions {
  /** Approximate size of the entries to keep, in bytes. The last commit is kept whole, but older batches may be split. */
  maxBytes?: number | undefined
  /** Milliseconds to keep an entry after the server stored it. The writer's and servers' clocks should agree. */
  maxAgeMs?: number | undefined
  /**
   * Keep entries that consumers have not processed, wherever they run. An array limits this to the named consumers.
   * @defaultValue true
   */
  holdForConsumers?: boolean | readonly string[] | undefined
  /**
   * The most bytes to keep beyond the limits for consumers.
   * @defaultValue 8589934592 (8 GiB)
   */
  maxHeldBytes?: number | undefined
}

export interface RetentionConfig {
  store: StreamStore
  frames: FrameSource
  checkpoints: JetStreamCheckpoints
  clock: Clock
  logger: Logger
  publisher: EventPublisher
  isPaused: () => boolean
  remove: (index: number) => Promise<boolean>
}

interface Reader {
  name: string
  /** The first index that it needs. */
  from: number
  hold?: RetentionHold
}

const IDLE_INTERVAL_MS = 5000
/** Delays while the log exceeds maxBytes: after a pass that removed entries, and after one that could not. */
const BUSY_INTERVAL_MS = 50
const BLOCKED_INTERVAL_MS = 1000
/**
 * An excess below both this size and maxBytes / 8 waits for the idle pass. Each removal writes a control record and
 * purges the stream, which is too expensive after every small commit.
 */
const TOLERATED_EXCESS_BYTES = 64 << 10

/** Removes the oldest entries in the background. A pass removes nothing unless all of its reads succeed. */
export class JetStreamRetention {
  readonly #options: JetStreamRetentionOptions
  readonly #config: RetentionConfig
  readonly #holds = new Set<RetentionHold>()
  /** The result of the last pass that was limited by a hold. */
  #held = { firstIndex: 0, expiredIndex: 0, bytes: 0 }
  #timer: { delayMs: number; cancel: () => void } | undefined
  #isStopped = false

  constructor(options: JetStreamRetentionOptions, config: RetentionConfig) {
    this.#options = options
    this.#config = config
  }

  start(): void {
    this.#schedule(BUSY_INTERVAL_MS)
  }

  hold(hold: RetentionHold): () => void {
    this.#holds.add(hold)
    return () => this.#holds.delete(hold)
  }

  /** An estimate based on the last pass. */
  heldBytes(name: string, heldFrom: number): number {
    const { firstIndex, expiredIndex, bytes } = this.#held
    if (!this.#holdsFor(name) || heldFrom >= expiredIndex) return 0
    return Math.round(bytes * Math.min(1, (expiredIndex - heldFrom) / (expiredIndex - firstIndex)))
  }

  /** Called after each commit or pause. Replaces only the idle timer, so frequent commits cannot postpone the pass. */
  checkSize(): void {
    if (this.#timer?.delayMs === IDLE_INTERVAL_MS && this.#isTooLarge) this.#schedule(BUSY_INTERVAL_MS)
  }

  stop(): void {
    this.#isStopped = true
    this.#timer?.cancel()
  }

  get #isTooLarge(): boolean {
    const { maxBytes = Infinity } = this.#options
    const { store, isPaused } = this.#config
    return store.usedBytes > maxBytes + (isPaused() ? 0 : Math.min(TOLERATED_EXCESS_BYTES, maxBytes / 8))
  }

  #schedule(delayMs: number): void {
    if (this.#isStopped) return
    this.#timer?.cancel()
    this.#timer = { delayMs, cancel: this.#config.clock.setTimer(() => void this.#run(), delayMs) }
  }

  async #run(): Promise<void> {
    const { logger, store } = this.#config
    this.#timer = undefined
    let hasRemoved = false
    try {
      hasRemoved = await this.#runPass()
    } catch (error) {
      // WAL_TRUNCATED only means that the application truncated the log during the pass.
      if (!this.#isStopped && (error as WalError).code !== 'WAL_TRUNCATED')
        logger.error({ log: store.stream.session.name, error }, 'retention failed, will retry')
    }
    if (this.#isTooLarge) this.#schedule(hasRemoved ? BUSY_INTERVAL_MS : BLOCKED_INTERVAL_MS)
    else this.#schedule(IDLE_INTERVAL_MS)
  }

  async #runPass(): Promise<boolean> {
    const { store, remove } = this.#config
    const { firstIndex } = store.state.control
    if (firstIndex === store.state.end.nextIndex) return false
    const expiredIndex = Math.max(await this.#firstWithinSize(), await this.#firstWithinAge())
    if (expiredIndex <= firstIndex) return false
    const index = await this.#applyHolds(expiredIndex)
    return index > firstIndex && !this.#isStopped && remove(index)
  }

  async #firstWithinSize(): Promise<number> {
    const { store, frames } = this.#config
    const { maxBytes = Infinity } = this.#options
    if (store.usedBytes <= maxBytes) return 0
    const last = await frames.find(store.state.end.nextIndex - 1)
    return Math.min(await frames.findCommitStart(last), await this.#indexAtOffset(last.offset - maxBytes))
  }

  async #firstWithinAge(): Promise<number> {
    const { store, frames, clock } = this.#config
    const { stream } = store
    const { control, end } = store.state
    const cutoff = clock.now() - (this.#options.maxAgeMs ?? Infinity)
    if (cutoff <= 0) return 0
    // An entry expires only if the leader returns it, or a later one, with an old enough time. The first probe is the
    // oldest entry, because usually nothing has expired.
    let low = control.firstIndex
    for (let high = end.nextIndex - 1, step = 1; low <= high; step *= 4) {
      const { seq, firstIndex, lastIndex } = await frames.find(low + Math.min(step - 1, Math.floor((high - low) / 2)))
      const message = await stream.session.retry('reading', () => stream.getFromLeader({ seq }))
      if (message !== undefined && message.time.getTime() < cutoff) low = lastIndex + 1
      else high = firstIndex - 1
    }
    return low
  }

  /** The first index whose frame starts at or after `offset`. */
  async #indexAtOffset(offset: number): Promise<number> {
    const { control, end } = this.#config.store.state
    let low = { index: control.firstIndex, offset: control.firstOffset }
    let high = { index: end.nextIndex, offset: end.offset }
    for (let step = 0; low.index < high.index && low.offset < offset; step++) {
      const fraction = (offset - low.offset) / (high.offset - low.offset)
      const frame = await this.#config.frames.find(interpolate(low.index, high.index - 1, fraction, step))
      if (frame.startOffset < offset) low = { index: frame.lastIndex + 1, offset: frame.offset }
      else high = { index: frame.firstIndex, offset: frame.startOffset }
    }
    return low.index
  }

  /** Lowers `expiredIndex` to the first entry that a reader needs, but keeps no more than maxHeldBytes. */
  async #applyHolds(expiredIndex: number): Promise<number> {
    const { store, frames, checkpoints, logger, publisher } = this.#config
    const { holdForConsumers, maxHeldBytes = 8 * 1024 ** 3 } = this.#options
    if (holdForConsumers !== false) await checkpoints.refresh({ exact: true })
    const readers = this.#readers().filter(({ from }) => from < expiredIndex)
    const neededIndex = readers.reduce((lowest, { from }) => Math.min(lowest, from), expiredIndex)
    const firstIndex = Math.max(neededIndex, store.state.control.firstIndex)
    if (firstIndex >= expiredIndex) {
      this.#held = { firstIndex: 0, expiredIndex: 0, bytes: 0 }
      return expiredIndex
    }
    const { offset } = await frames.find(expiredIndex - 1)
    const heldBytes = offset - (await frames.find(firstIndex)).startOffset
    const hasGrown = heldBytes > this.#held.bytes
    this.#held = { firstIndex, expiredIndex, bytes: heldBytes }
    for (const { name: consumer, hold } of hasGrown ? readers : []) {
      const held = { consumer, heldBytes, maxHeldBytes }
      const fields = { log: store.stream.session.name, ...held }
      if (heldBytes <= maxHeldBytes) logger.warn(fields, 'retention is delayed by a lagging consumer')
      else logger.warn(fields, 'retention is removing entries that a consumer has not read')
      publisher.publishEvent('held', held)
      hold?.onHeld?.({ heldBytes, maxHeldBytes })
    }
    return heldBytes <= maxHeldBytes
      ? firstIndex
      : Math.min(expiredIndex, await this.#indexAtOffset(offset - maxHeldBytes))
  }

  /**
   * A local consumer can need earlier entries than its stored checkpoint does, after a seek. Its hold is ignored once
   * another process has moved or deleted the checkpoint.
   */
  #readers(): Reader[] {
    const { checkpoints, store } = this.#config
    const stored = checkpoints.neededIndexes(store.state.control)
    const readers: Reader[] = []
    for (const hold of this.#holds) {
      const { name = '', always } = hold
      let from = hold.heldFrom() ?? Infinity
      if (!always) {
        from = Math.min(checkpoints.hasConflict(name) ? Infinity : from, stored.get(name) ?? Infinity)
        stored.delete(name)
      }
      readers.push({ name, from, hold })
    }
    for (const [name, from] of stored) readers.push({ name, from })
    return readers.filter(({ name, hold }) => hold?.always || this.#holdsFor(name))
  }

  #holdsFor(name: string): boolean {
    const { holdForConsumers = true } = this.#options
    return typeof holdForConsumers === 'boolean' ? holdForConsumers : holdForConsumers.includes(name)
  }
}
