import type { RetentionHold } from '../core/backend.js'
import type { HeldInfo, Logger } from '../core/types.js'
import type { Clock } from '../util/clock.js'
import type { StreamApi } from './api.js'
import type { JetStreamCheckpoints } from './checkpoints.js'
import type { Frames } from './frames.js'

export interface JetStreamRetentionLimits {
  maxBytes: number
  maxAgeMs: number
  holdForConsumers: boolean | readonly string[]
  maxHeldBytes: number
}

/** The log that is kept short. */
interface RetainedLog {
  readonly name: string
  readonly firstIndex: number
  readonly committedIndex: number
  readonly frames: Frames
  truncateBefore(index: number): Promise<void>
}

export interface RetentionConfig {
  log: RetainedLog
  api: StreamApi
  clock: Clock
  logger: Logger
  limits: JetStreamRetentionLimits
  checkpoints: JetStreamCheckpoints
  publishEvent: (held: HeldInfo) => void
}

const CHECK_MS = 5000
const SHORTEST_MS = 50
/** Of what is to go is removed at a time; what is left is measured anew, because messages differ in size. */
const STEP = 0.9

/** Removes the oldest entries of a log on a cluster by itself, and waits for consumers, wherever they run, before it does. */
export class JetStreamRetention {
  readonly #config: RetentionConfig
  readonly #holds = new Set<RetentionHold>()
  #usedBytes = 0
  #bytesPerEntry = 0
  #newBytes = 0
  #told = 0
  #running = false
  #stopped = false
  #cancelTimer: (() => void) | undefined

  constructor(config: RetentionConfig) {
    this.#config = config
    this.#wakeIn(SHORTEST_MS)
  }

  /** Bytes that the stream takes, as it was last looked at. */
  get usedBytes(): number {
    return this.#usedBytes + this.#newBytes
  }

  hold(hold: RetentionHold): () => void {
    this.#holds.add(hold)
    return () => this.#holds.delete(hold)
  }

  heldBytes(name: string, heldFrom: number): number {
    if (!this.#isWaitedFor(name)) return 0
    const { firstIndex, committedIndex } = this.#config.log
    const over = this.usedBytes - this.#config.limits.maxBytes
    const unread = Math.max(0, committedIndex - Math.max(heldFrom, firstIndex) + 1) * this.#bytesPerEntry
    return Math.max(0, Math.min(over, Math.round(unread)))
  }

  committed(bytes: number): void {
    this.#newBytes += bytes
    if (this.usedBytes > this.#config.limits.maxBytes) this.#wakeIn(SHORTEST_MS)
  }

  stop(): void {
    this.#stopped = true
    this.#cancelTimer?.()
  }

  #wakeIn(delayMs: number): void {
    if (this.#stopped || this.#running) return
    this.#cancelTimer?.()
    this.#cancelTimer = this.#config.clock.setTimer(() => void this.#run(), delayMs)
  }

  /** Never rejects: what goes wrong is reported and tried again. */
  async #run(): Promise<void> {
    this.#running = true
    try {
      while (!this.#stopped && (await this.#pass()));
    } catch (error) {
      const { logger, log } = this.#config
      if (!this.#stopped)
        logger.error({ log: log.name, error }, 'retention could not remove entries; they stay and are tried again')
    } finally {
      this.#running = false
      this.#wakeIn(CHECK_MS)
    }
  }

  /** Removes some of what is due; whether there may be more. */
  async #pass(): Promise<boolean> {
    const { log } = this.#config
    const { firstIndex } = log
    const due = Math.max(await this.#dueByBytes(), await this.#dueByAge())
    if (due <= firstIndex) return false
    const index = await this.#heldBack(due)
    if (index <= firstIndex || this.#stopped) return false
    await log.truncateBefore(index)
    return index === due
  }

  /** The index below which entries are too many. */
  async #dueByBytes(): Promise<number> {
    const { api, log, limits } = this.#config
    const { state } = await api.info()
    const entries = log.committedIndex - log.firstIndex + 1
    this.#usedBytes = state.bytes
    this.#newBytes = 0
    this.#bytesPerEntry = entries > 0 ? state.bytes / entries : 0
    const over = state.bytes - limits.maxBytes
    if (over <= 0 || entries <= 1) return 0
    const index = log.firstIndex + Math.max(1, Math.floor((over / this.#bytesPerEntry) * STEP))
    // Whole messages go: one that the index lies in goes on being kept.
    const frame = await log.frames.holding(Math.min(index, log.committedIndex))
    return frame.firstIndex > log.firstIndex ? frame.firstIndex : Math.min(frame.lastIndex + 1, log.committedIndex)
  }

  /** The index below which entries are too old, by the time at which the servers have stored them. */
  async #dueByAge(): Promise<number> {
    const { api, log, limits, clock } = this.#config
    if (limits.maxAgeMs === Number.POSITIVE_INFINITY) return 0
    const start_time = new Date(clock.now() - limits.maxAgeMs).toISOString()
    // What is committed while the server is asked is young.
    const next = log.committedIndex + 1
    const [first] = await api.directBatch({ start_time, batch: 1 })
    if (first === undefined) return next
    return Math.min((await log.frames.firstIndexAt(first.seq)) ?? next, next)
  }

  /** As much of it as no consumer has yet to read, and what is beyond `maxHeldBytes`. */
  async #heldBack(due: number): Promise<number> {
    const { checkpoints, limits, log } = this.#config
    if (limits.holdForConsumers === false) return due
    await checkpoints.refresh()
    const waiting = this.#waiting().filter(({ from }) => from < due)
    if (waiting.length === 0) return due
    const from = Math.min(...waiting.map(one => one.from))
    const heldBytes = Math.round((due - Math.max(from, log.firstIndex)) * this.#bytesPerEntry)
    this.#tell(waiting, heldBytes)
    if (heldBytes <= limits.maxHeldBytes) return from
    return due - Math.floor(limits.maxHeldBytes / this.#bytesPerEntry)
  }

  /** Who has yet to read from where on. What is stored is newer than what a consumer that rests here has last noted. */
  #waiting(): { name: string; from: number; hold: RetentionHold | undefined }[] {
    const stored = this.#config.checkpoints
      .positions()
      .map(({ name, index }) => ({ name, from: index + 1, hold: this.#holdOf(name) }))
    const names = new Set(stored.map(({ name }) => name))
    const others = [...this.#holds].filter(({ name = '' }) => !names.has(name))
    const unstored = others.map(hold => ({
      name: hold.name ?? '',
      from: hold.heldFrom() ?? Number.POSITIVE_INFINITY,
      hold,
    }))
    return [...stored, ...unstored].filter(({ name }) => this.#isWaitedFor(name))
  }

  #holdOf(name: string): RetentionHold | undefined {
    return [...this.#holds].find(hold => hold.name === name)
  }

  #isWaitedFor(name: string): boolean {
    const { holdForConsumers } = this.#config.limits
    return typeof holdForConsumers === 'boolean' ? holdForConsumers : holdForConsumers.includes(name)
  }

  #tell(waiting: { name: string; hold: RetentionHold | undefined }[], heldBytes: number): void {
    if (heldBytes <= this.#told) return
    this.#told = heldBytes
    const { limits, logger, log, publishEvent } = this.#config
    const held = { heldBytes, maxHeldBytes: limits.maxHeldBytes }
    for (const { name, hold } of waiting) {
      logger.warn({ log: log.name, consumer: name, ...held }, 'retention keeps entries that a consumer has yet to read')
      publishEvent({ consumer: name, ...held })
      hold?.onHeld?.(held)
    }
  }
}
