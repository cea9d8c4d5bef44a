import { systemClock } from '../../util/clock.js'
import { nextTick, setImmediate } from '../../util/timers.js'

/** How long calls are started before the event loop gets a turn to commit, answer and read. */
const SLICE_MS = 30
/** Calls start in groups of up to this size, for as long as a whole group takes less than CHEAP_GROUP_MS. */
const MAX_GROUP_SIZE = 16
const CHEAP_GROUP_MS = 2
/** A call is refused at once while the waiting calls have this size. */
const MAX_WAITING_BYTES = 64 << 20

const RESOLVED = /* @__PURE__ */ Promise.resolve()

export interface QueuedCall {
  /** The monotonic time after which the call must not start. */
  readonly startBy: number
  readonly bytes: number
  /** Belongs to the queue. */
  next: this | undefined
}

export interface StartQueueConfig<Call> {
  maxRunning: number
  /** Whether the call is still wanted, and may use the log. */
  mayStart(call: Call): boolean
  start(call: Call): void
  refuse(call: Call): void
}

/**
 * Starts calls in order, and refuses those that have waited too long.
 *
 * A function that computes blocks the event loop. If a whole burst started at once, nothing could be committed or
 * answered before its last call had run. The queue therefore starts a few calls, measures what they cost, and lets the
 * event loop turn in between. The first call of a burst starts inside add().
 */
export class StartQueue<Call extends QueuedCall> {
  readonly #config: StartQueueConfig<Call>
  #running = 0
  #first: Call | undefined
  #last: Call | undefined
  #waitingBytes = 0
  #groupSize = 1
  #startedInGroup = 0
  #groupStartedAt = 0
  #busyMs = 0

  constructor(config: StartQueueConfig<Call>) {
    this.#config = config
  }

  add(call: Call): void {
    if (this.#waitingBytes >= MAX_WAITING_BYTES) {
      this.#config.refuse(call)
      return
    }

    if (this.#first === undefined) this.#first = call
    else this.#last!.next = call
    this.#last = call
    this.#waitingBytes += call.bytes
    this.#advance()
  }

  /** Must be called when the function of a call has ended. */
  release(): void {
    this.#running--
    this.#advance()
  }

  /** Removes the calls that can no longer start from the front of the queue, even if no place is free. */
  dropRefused(): void {
    while (this.#first !== undefined && !this.#config.mayStart(this.#first)) this.#config.refuse(this.#shift())
  }

  #advance(): void {
    const { maxRunning, mayStart, start, refuse } = this.#config
    while (this.#first !== undefined && this.#running < maxRunning && this.#startedInGroup < this.#groupSize) {
      const call = this.#shift()
      const now = systemClock.monotonic()
      if (now > call.startBy || !mayStart(call)) {
        refuse(call)
        continue
      }

      if (this.#startedInGroup++ === 0) {
        this.#groupStartedAt = now
        void RESOLVED.then(this.#endGroupAfterMicrotasks)
      }
      this.#running++
      start(call)
    }
  }

  #shift(): Call {
    const call = this.#first!
    this.#first = call.next
    if (this.#first === undefined) this.#last = undefined
    call.next = undefined
    this.#waitingBytes -= call.bytes
    return call
  }

  /** A command does most of its work in microtasks. Only a tick that a microtask has requested comes after all of them. */
  readonly #endGroupAfterMicrotasks = () => nextTick(this.#endGroup)

  readonly #endGroup = () => {
    const elapsedMs = systemClock.monotonic() - this.#groupStartedAt
    // Each burst begins with one call, because it may cost far more than the last.
    const mayGrow = elapsedMs < CHEAP_GROUP_MS && this.#first !== undefined
    this.#groupSize = mayGrow ? Math.min(4 * this.#groupSize, MAX_GROUP_SIZE) : 1

    this.#busyMs += elapsedMs
    if (this.#busyMs < SLICE_MS) return this.#beginGroup()
    this.#busyMs = 0
    this.#startedInGroup = Infinity
    setImmediate(this.#beginGroup)
  }

  readonly #beginGroup = () => {
    this.#startedInGroup = 0
    this.#advance()
  }
}
