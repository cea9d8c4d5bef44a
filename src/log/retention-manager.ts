import type { RetentionHold } from '../core/backend.js'
import type { ResolvedRetention } from '../core/options.js'
import type { HeldInfo, Logger, WalStats } from '../core/types.js'
import type { Segment } from '../segments/model/segment.js'
import type { Clock } from '../util/clock.js'
import { decideRetention, expiredSegments, heldBytesOf, type RetentionDecision } from './retention.js'
import type { SegmentAgeTracker } from './segment-age.js'

export interface RetentionHost {
  clock: Clock
  logger: Logger
  directory: string
  segments: () => readonly Segment[]
  /**
   * Removes the segments up to the one that `choose` returns, which is asked when nothing else can change the chain any more.
   * Resolves with whether there was one.
   */
  remove: (choose: () => Segment | undefined) => Promise<boolean>
  /** Bytes that the disk has left; undefined where that cannot be told. */
  freeBytes?: () => Promise<number | undefined>
  /** Tells the world what a consumer is waited for, and before it is overtaken. */
  publishEvent?: (held: HeldInfo) => void
  /** Absent where nothing goes by age. */
  ages?: SegmentAgeTracker | undefined
}

/** Looked at this often when nothing is known to be due: consumers move on, and an archive comes back. */
const IDLE_MS = 5000
/** And at most this often. */
const SHORTEST_MS = 10

/**
 * Removes old segments by itself: at rotation and by its own timer. Holds what it knows of those who are to be waited for; what goes
 * is decided by log/retention.ts.
 */
export class RetentionManager {
  readonly #options: ResolvedRetention | undefined
  readonly #host: RetentionHost
  readonly #holds = new Map<RetentionHold, { toldBytes: number }>()
  readonly #pins = new Set<{ from: number }>()
  readonly #archived = new WeakSet<Segment>()
  #freeBytes = Number.POSITIVE_INFINITY
  #cancelTimer: (() => void) | undefined
  #running = false
  #again = false
  #stopped = false

  constructor(options: ResolvedRetention | undefined, host: RetentionHost) {
    this.#options = options
    this.#host = host
    if (options !== undefined) this.#wakeIn(SHORTEST_MS)
  }

  /** Waits for a reader from now on, until the function it returns is called. */
  hold(hold: RetentionHold): () => void {
    this.#holds.set(hold, { toldBytes: 0 })
    return () => this.#holds.delete(hold)
  }

  /** Keeps everything from `from` on, whatever it costs, until the function it returns is called. */
  pin(from: number): () => void {
    const pin = { from }
    this.#pins.add(pin)
    return () => {
      if (this.#pins.delete(pin)) this.check()
    }
  }

  /** A segment was sealed, and the next one begun. */
  sealed(segment: Segment): void {
    this.#host.ages?.sealed(segment, this.#host.segments().at(-1)!)
    this.check()
  }

  /** What is known of the clocks, where anything goes by age. */
  stats(): Pick<WalStats, 'clock'> {
    const clock = this.#host.ages?.stats()
    return clock === undefined ? {} : { clock }
  }

  /** Looks soon whether something has to go. */
  check(): void {
    if (this.#options === undefined || this.#stopped) return
    this.#again = true
    if (!this.#running) void this.#run()
  }

  stop(): void {
    this.#stopped = true
    this.#cancelTimer?.()
  }

  /** Notes for the next opening how far time has come. */
  async close(): Promise<void> {
    this.stop()
    await this.#host.ages?.close()
  }

  /** Never rejects: what goes wrong is reported and tried again. */
  async #run(): Promise<void> {
    this.#running = true
    this.#cancelTimer?.()
    while (this.#again && !this.#stopped) {
      this.#again = false
      try {
        await this.#pass()
      } catch (error) {
        if (this.#stopped) break
        const { logger, directory } = this.#host
        logger.error({ directory, error }, 'retention could not remove a segment; it stays and is tried again')
        break
      }
    }
    this.#again = false
    this.#running = false
    this.#sleep()
  }

  /** Removes what is due. With an archive one at a time: each goes as soon as it is safe elsewhere. */
  async #pass(): Promise<void> {
    const { archive } = this.#options!
    await this.#host.ages?.look()
    if (this.#holds.size > 0) this.#freeBytes = (await this.#host.freeBytes?.()) ?? Number.POSITIVE_INFINITY
    this.#warn(this.#decide())
    for (;;) {
      const oldest = this.#decide().remove[0]
      if (oldest === undefined || this.#stopped) return
      if (archive !== undefined && !this.#archived.has(oldest)) {
        await archive(oldest.info())
        this.#archived.add(oldest)
      }
      if (!(await this.#host.remove(() => this.#removable()))) return
    }
  }

  /** The last of the segments that may go now. */
  #removable(): Segment | undefined {
    if (this.#stopped) return undefined
    const due = this.#decide().remove
    if (this.#options?.archive === undefined) return due.at(-1)
    const kept = due.findIndex(segment => !this.#archived.has(segment))
    return due[kept === -1 ? due.length - 1 : kept - 1]
  }

  #decide(): RetentionDecision<Segment> {
    const { limits } = this.#options!
    return decideRetention({
      segments: this.#host.segments(),
      limits,
      ageOf: this.#ageReader(),
      heldFrom: this.#heldFrom(),
      maxHeldBytes: this.#maxHeldBytes,
      pinnedFrom: Math.min(...[...this.#pins].map(pin => pin.from)),
    })
  }

  #heldFrom(): number {
    const holds = [...this.#holds.keys()].filter(({ name, always }) => always === true || this.#isWaitedFor(name))
    return Math.min(...holds.map(hold => hold.heldFrom() ?? Number.POSITIVE_INFINITY))
  }

  #isWaitedFor(name = ''): boolean {
    const { holdForConsumers } = this.#options!
    return typeof holdForConsumers === 'boolean' ? holdForConsumers : holdForConsumers.includes(name)
  }

  /** Nobody is waited for until the disk is full: what is held is never more than what is left. */
  get #maxHeldBytes(): number {
    return Math.min(this.#options!.maxHeldBytes, this.#freeBytes)
  }

  /** Bytes that are there only because a reader has yet to read from `heldFrom` on; undefined where nothing goes by itself. */
  heldBytes(name: string, heldFrom: number): number | undefined {
    if (this.#options === undefined) return undefined
    if (!this.#isWaitedFor(name)) return 0
    return heldBytesOf(this.#expired(), heldFrom)
  }

  #expired(): Segment[] {
    const { limits } = this.#options!
    return expiredSegments({ segments: this.#host.segments(), limits, ageOf: this.#ageReader() })
  }

  /** Log/lived-time.ts has what an age is. */
  #ageReader(): (segment: Segment) => number | undefined {
    return this.#host.ages?.sinceSealed ?? (() => undefined)
  }

  /** Tells those who are waited for, before anything goes that they have not read. */
  #warn({ heldBytes }: RetentionDecision<Segment>): void {
    const expired = heldBytes === 0 ? [] : this.#expired()
    for (const [hold, state] of this.#holds) {
      if (hold.always !== true && !this.#isWaitedFor(hold.name)) continue
      const bytes = heldBytesOf(expired, hold.heldFrom() ?? Number.POSITIVE_INFINITY)
      const grew = bytes > state.toldBytes
      state.toldBytes = bytes
      if (grew) this.#tell(hold, bytes)
    }
  }

  #tell(hold: RetentionHold, heldBytes: number): void {
    const { logger, directory, publishEvent } = this.#host
    const held = { heldBytes, maxHeldBytes: this.#maxHeldBytes }
    const message =
      heldBytes > held.maxHeldBytes
        ? 'a consumer is overtaken by retention'
        : 'retention keeps segments that a consumer has yet to read'
    logger.warn({ directory, consumer: hold.name, ...held }, message)
    publishEvent?.({ consumer: hold.name ?? '', ...held })
    hold.onHeld?.(held)
  }

  /** Sleeps until the oldest sealed segment comes of age, or for a while. */
  #sleep(): void {
    if (this.#options === undefined || this.#stopped) return
    const { maxAgeMs } = this.#options.limits
    const oldest = this.#host.segments()[0]
    const age = oldest?.sealed ? this.#ageReader()(oldest) : undefined
    const untilDue = age === undefined ? (this.#host.ages?.waitMs ?? 0) : maxAgeMs - age + 1
    this.#wakeIn(untilDue <= 0 ? IDLE_MS : Math.min(IDLE_MS, Math.max(SHORTEST_MS, untilDue)))
  }

  #wakeIn(delayMs: number): void {
    this.#cancelTimer = this.#host.clock.setTimer(() => this.check(), delayMs)
  }
}
