import { SharedWait } from '../../util/waiters.js'

/** A commit has its own buffer, and often its own rotation, however few bytes it holds. So their number is limited too. */
const BYTES_PER_COMMIT = 16 << 10
const MIN_COMMITS = 64

/** Counts accepted but uncommitted entries, and applies backpressure when they take too many bytes or commits. */
export class Backlog {
  readonly #highWaterMark: number
  readonly #maxCommits: number
  readonly #onDrain: () => void
  /** Each resolves once some calls have appended. Their size is unknown until then. */
  readonly #expected = new Set<Promise<void>>()
  #drained: SharedWait | undefined
  #owesDrainEvent = false
  #commits = 0
  bytes = 0
  entries = 0
  /** Applies backpressure regardless of `bytes`, while a tail truncation runs. */
  isBlocked = false

  constructor(highWaterMark: number, onDrain: () => void) {
    this.#highWaterMark = highWaterMark
    this.#maxCommits = Math.max(MIN_COMMITS, highWaterMark / BYTES_PER_COMMIT)
    this.#onDrain = onDrain
  }

  /** Whether submit() throws. Its caller can count its bytes, but not the commits that other calls cause. */
  get isFull(): boolean {
    return this.bytes > this.#highWaterMark || this.isBlocked
  }

  get needsDrain(): boolean {
    return this.isFull || this.#commits > this.#maxCommits || this.#expected.size > 0
  }

  /** Whether backpressure has begun, and has not ended yet. */
  get isAwaited(): boolean {
    return this.#owesDrainEvent
  }

  get expected(): Promise<unknown> | undefined {
    return this.#expected.size === 0 ? undefined : Promise.all(this.#expected)
  }

  expect(ready: Promise<void>): void {
    this.#expected.add(ready)
    this.#owesDrainEvent = true
    void ready.then(() => this.#expected.delete(ready))
  }

  block(): void {
    this.isBlocked = this.#owesDrainEvent = true
  }

  add(bytes: number, entries: number): void {
    this.bytes += bytes
    this.entries += entries
    if (this.needsDrain) this.#owesDrainEvent = true
  }

  /** Counts a commit that was queued. add() must follow with its content. */
  addCommit(): void {
    this.#commits++
  }

  removeCommit(bytes: number, entries: number): void {
    this.bytes -= bytes
    this.entries -= entries
    this.#commits--
  }

  wait(signal?: AbortSignal): Promise<void> {
    this.#drained ??= new SharedWait()
    return this.#drained.wait(signal)
  }

  /** Ends backpressure at half of both limits, so that producers are not paused again by their next append. */
  notifyIfDrained(): void {
    if (this.bytes > this.#highWaterMark / 2 || this.#commits > this.#maxCommits / 2 || this.isBlocked) return
    if (this.#expected.size > 0) return
    this.#drained?.resolve()
    this.#drained = undefined
    if (!this.#owesDrainEvent) return
    this.#owesDrainEvent = false
    this.#onDrain()
  }

  rejectWaiters(reason: unknown): void {
    this.#drained?.reject(reason)
    this.#drained = undefined
  }

  clear(): void {
    this.bytes = this.entries = this.#commits = 0
  }
}
