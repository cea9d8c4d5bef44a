import { monotonic, nextTick, nextTurn } from '../../util/timers.js'
import type { ReaderScheduler, ScheduledReader } from './reader-scheduler.js'

/** Up to this many busy feeds of a group run without a limit, so that they keep up with a bulk load. */
export const MAX_UNLIMITED_FEEDS = 16

/** Well below 1, because the feeds' own disk reads and garbage collection count as other work. */
const SHARE_OF_OTHER_WORK = 1 / 4
/** An idle turn takes microseconds, so feeds get nearly all the time of an idle process. */
const MIN_SHARE_MS = 0.1
const MAX_SHARE_MS = 10
/** If the process is suspended during a chunk, the feeds must not rest for as long again. */
const MAX_EXCESS_MS = 100

/** Stands for a feed in the scheduler's Sets, which would otherwise keep a finished feed until a major GC. See Roster. */
interface Slot {
  /** Set while the feed is queued or has run in this turn. Idle feeds and stalled clients are not busy. */
  busy: { feed: ScheduledReader; group: string } | undefined
}

/**
 * Keeps a large number of feeds (Server-Sent Events) from starving the writers of their process. Node.js accepts one
 * connection in each turn of the event loop. If each commit went to every feed at once, requests would wait in the
 * kernel, where group commit cannot combine them, and each would pay for a write to every feed.
 *
 * So the feeds wait in one queue, and read one chunk each. In every turn, the queue gets a share of the time that the
 * rest of the process has just used. A chunk cannot be interrupted, so any excess is deducted from the following turns.
 * A feed waits before it reads, and then gets the commits that it has missed together.
 */
export class FeedScheduler {
  readonly #unlimited: ReaderScheduler
  readonly #now: () => number
  readonly #slots = new WeakMap<ScheduledReader, Slot>()
  /** By group. */
  readonly #busyCounts = new Map<string, number>()
  readonly #queued = new Set<Slot>()
  readonly #served = new Set<Slot>()
  #isRunning = false

  constructor(unlimited: ReaderScheduler, now = monotonic) {
    this.#unlimited = unlimited
    this.#now = now
  }

  /** Queues a feed that has entries to read. It never runs synchronously. Returns whether it must wait for its turn. */
  schedule(feed: ScheduledReader, group: string): boolean {
    const slot = this.#slots.get(feed) ?? { busy: undefined }
    this.#slots.set(feed, slot)
    this.#forget(slot) // It may have been in another group.
    const count = (this.#busyCounts.get(group) ?? 0) + 1
    this.#busyCounts.set(group, count)
    slot.busy = { feed, group }

    const mustWait = count > MAX_UNLIMITED_FEEDS
    if (mustWait) {
      this.#queued.add(slot)
    } else {
      this.#served.add(slot)
      this.#unlimited.schedule(feed)
    }
    if (!this.#isRunning) void this.#runTurns()
    return mustWait
  }

  async #runTurns(): Promise<void> {
    this.#isRunning = true
    let excessMs = 0
    while (this.#busyCounts.size > 0) {
      const yieldedAt = this.#now()
      await nextTurn()
      const startedAt = this.#now()
      const shareMs = Math.min(Math.max((startedAt - yieldedAt) * SHARE_OF_OTHER_WORK, MIN_SHARE_MS), MAX_SHARE_MS)
      const deadline = startedAt + shareMs - excessMs

      await this.#serveUntil(deadline)
      excessMs = Math.min(Math.max(this.#now() - deadline, 0), MAX_EXCESS_MS)

      for (const slot of this.#served) if (!this.#queued.has(slot)) this.#forget(slot)
      this.#served.clear()
    }
    this.#isRunning = false
  }

  async #serveUntil(deadline: number): Promise<void> {
    for (const slot of this.#queued) {
      if (this.#now() >= deadline) return
      this.#queued.delete(slot)
      this.#served.add(slot)
      slot.busy!.feed.run()
      // Most of the cost is in the microtasks and ticks that format the chunk and write it to the socket.
      await new Promise(resolve => nextTick(resolve))
    }
  }

  #forget(slot: Slot): void {
    if (slot.busy === undefined) return
    const { group } = slot.busy
    slot.busy = undefined
    const count = this.#busyCounts.get(group)! - 1
    if (count === 0) this.#busyCounts.delete(group)
    else this.#busyCounts.set(group, count)
  }
}
