import type { Loss } from '../../common/position.js'
import { LANE_ENTRIES, type Lane, type Task } from './lane.js'

/** Where lanes get the entries of which they have only the indexes. */
export interface BacklogSource {
  /** The log's first index. */
  firstIndex(): number
  /**
   * Reads the first few of `indexes`, and returns a task for each, or undefined for one that was erased. Returns none if
   * the first was deleted in the meantime, and undefined if the run has ended.
   */
  read(indexes: readonly number[]): Promise<(Task | undefined)[] | undefined>
  /** Returns a task that reports deleted entries, or throws if the run does not accept a loss. */
  reportTask(lost: Loss, key: Task['key']): Task
}

interface LaneRefillConfig {
  source: BacklogSource
  /** Whether there is memory for entries that no lane is waiting for yet. */
  mayReadAhead: () => boolean
  /** Called when a lane that was passed to wait() has a task, or has no entries left. */
  onReady: (lane: Lane) => void
  onError: (error: unknown) => void
}

/**
 * Reads the backlogs of lanes. Once a lane has no task left, one pass in log order refills all that are half empty.
 *
 * The entries of many keys share a JetStream message or a compressed block. If each lane read for itself, it would
 * fetch all of those again whenever they exceed the cache.
 */
export class LaneRefill {
  readonly #config: LaneRefillConfig
  /** The lanes for the next pass. */
  readonly #low = new Set<Lane>()
  /** The lanes without a task. */
  readonly #waiting = new Set<Lane>()
  #isReading = false
  #isStopped = false

  constructor(config: LaneRefillConfig) {
    this.#config = config
  }

  /** Includes a lane in the next pass, if it has room. */
  offer(lane: Lane): void {
    if (lane.needsRefill) this.#low.add(lane)
  }

  /** Takes a lane that has only unread entries, and returns it through `onReady`. */
  wait(lane: Lane): void {
    this.#waiting.add(lane)
    if (!this.#isReading) void this.#readWhileNeeded()
  }

  stop(): void {
    this.#isStopped = true
  }

  async #readWhileNeeded(): Promise<void> {
    this.#isReading = true
    try {
      // Lanes that run empty together, as after a restart, share the first pass.
      await undefined
      while (this.#waiting.size > 0 && !this.#isStopped) await this.#pass()
    } catch (error) {
      this.#config.onError(error)
    }
    this.#isReading = false
  }

  async #pass(): Promise<void> {
    const { source, mayReadAhead } = this.#config
    const wanted = this.#plan()
    const full = new Set<Lane>()

    for (let at = 0; at < wanted.length && !this.#isStopped; ) {
      // Sizes are unknown until the entries are read, so a lane can fill up before its planned entries end.
      const batch: Wanted[] = []
      for (let i = at; i < wanted.length && batch.length < LANE_ENTRIES; i++) {
        const { lane } = wanted[i]!
        if (!this.#waiting.has(lane) && (lane.isFull || !mayReadAhead())) full.add(lane)
        if (!full.has(lane)) batch.push(wanted[i]!)
      }
      if (batch.length === 0) return

      const tasks = await source.read(batch.map(({ index }) => index))
      if (tasks === undefined) this.stop()
      if (tasks === undefined || tasks.length === 0) return

      // An entry is out of turn if its lane has unloaded its tasks since the pass began.
      const read = batch.slice(0, tasks.length)
      for (const [i, { lane, index }] of read.entries()) if (lane.firstUnread === index) lane.load(index, tasks[i])
      for (const { lane } of read) this.#release(lane)
      at = wanted.indexOf(read.at(-1)!, at) + 1
    }
  }

  /** Lists the entries to read, in log order. */
  #plan(): Wanted[] {
    const { source } = this.#config
    const firstIndex = source.firstIndex()
    const lanes = new Set([...this.#waiting, ...this.#low])
    this.#low.clear()

    const wanted: Wanted[] = []
    for (const lane of lanes) {
      const { firstUnread } = lane
      if (firstUnread === undefined) continue
      if (firstUnread >= firstIndex) {
        for (const index of lane.nextUnread()) wanted.push({ lane, index })
      } else if (this.#waiting.has(lane)) {
        const lastIndex = lane.lastUnreadBelow(firstIndex)
        lane.load(lastIndex, source.reportTask({ firstIndex: firstUnread, lastIndex }, lane.key))
        this.#release(lane)
      }
    }
    return wanted.sort((a, b) => a.index - b.index)
  }

  #release(lane: Lane): void {
    const isReady = lane.task !== undefined || lane.head === undefined
    if (isReady && this.#waiting.delete(lane)) this.#config.onReady(lane)
  }
}

interface Wanted {
  readonly lane: Lane
  readonly index: number
}
