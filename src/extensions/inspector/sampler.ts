import { randomUUID } from 'node:crypto'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { WalEvents } from '../../common/types/events.js'
import { systemClock } from '../../util/clock.js'
import type { SavedStates } from './saved-states.js'
import type { InspectedLog } from './source.js'

/** Activity during one sampling interval. */
export interface Sample {
  /** End of the interval in Unix milliseconds. */
  t: number
  seconds: number
  entries: number
  bytes: number
  commits: number
  syncs: number
  /** Latencies are null for an idle interval and on a follower. */
  commitMs: { p50: number; p99: number; max: number } | null
  syncMs: { p50: number; p99: number; max: number } | null
  usedBytes: number
  pendingBytes: number
  /** Lag in entries, by consumer name. */
  lags: Record<string, number>
}

const INTERVAL_MS = 1000
const MAX_SAMPLES = 900
/** Sampling stops after this long without a request. */
const IDLE_TIMEOUT_MS = 15 * 60_000
/** Bounds the memory used by one interval. */
const MAX_DURATIONS = 10_000

/** Samples the log once per second while the inspector is in use, so that charts survive a page reload. */
export class Sampler {
  /** Changes whenever indexes may have been reused, so that the page discards its cached entries. */
  generation = ''
  readonly #log: InspectedLog
  readonly #savedStates: SavedStates
  readonly #samples: Sample[] = []
  #counters = emptyCounters()
  #cancelTimer: (() => void) | undefined
  #requestedAt = 0
  #lastAt = 0

  constructor(log: InspectedLog, savedStates: SavedStates) {
    this.#log = log
    this.#savedStates = savedStates
  }

  /** Returns the samples after `time` and starts sampling if it is stopped. */
  since(time: number): Sample[] {
    this.#requestedAt = systemClock.monotonic()
    if (this.#cancelTimer === undefined) this.#begin()
    return this.#samples.filter(({ t }) => t > time)
  }

  close(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#log.reader.off('commit', this.#onCommit)
    this.#log.reader.off('truncate', this.#onTruncate)
    unsubscribe('walrus:sync', this.#onSync)
  }

  #begin(): void {
    this.#lastAt = systemClock.monotonic()
    this.#log.reader.on('commit', this.#onCommit)
    this.#log.reader.on('truncate', this.#onTruncate)
    this.generation = randomUUID()
    if (this.#log.isWriter) subscribe('walrus:sync', this.#onSync)
    this.#wait()
  }

  #wait(): void {
    this.#cancelTimer = systemClock.setTimer(() => void this.#sample(), INTERVAL_MS)
  }

  readonly #onCommit = ({ firstIndex, lastIndex, bytes, durationMs }: WalEvents['commit'][0]) => {
    const counters = this.#counters
    counters.commits++
    counters.entries += lastIndex - firstIndex + 1
    counters.bytes += bytes
    if (durationMs !== undefined && counters.commitMs.length < MAX_DURATIONS) counters.commitMs.push(durationMs)
  }

  readonly #onTruncate = ({ side }: WalEvents['truncate'][0]) => {
    if (side !== 'before') this.generation = randomUUID()
  }

  readonly #onSync = (message: unknown) => {
    const { directory, durationMs } = message as { directory: string; durationMs: number }
    const { syncMs } = this.#counters
    if (directory === this.#log.reader.directory && syncMs.length < MAX_DURATIONS) syncMs.push(durationMs)
  }

  async #sample(): Promise<void> {
    const { reader } = this.#log
    const now = systemClock.monotonic()
    if (reader.status === 'closed' || now - this.#requestedAt > IDLE_TIMEOUT_MS) return this.close()
    // The state endpoint makes the same call and reports its error.
    const consumers = await this.#savedStates.rows().catch(() => [])
    if (this.#cancelTimer === undefined) return
    const { usedBytes, pendingBytes } = reader.stats()
    const { commitMs, syncMs, ...counts } = this.#counters
    this.#counters = emptyCounters()
    this.#samples.push({
      t: systemClock.now(),
      seconds: (now - this.#lastAt) / 1000,
      ...counts,
      syncs: syncMs.length,
      commitMs: percentiles(commitMs),
      syncMs: percentiles(syncMs),
      usedBytes,
      pendingBytes,
      lags: Object.fromEntries(consumers.map(({ name, lagEntries }) => [name, lagEntries])),
    })
    if (this.#samples.length > MAX_SAMPLES) this.#samples.shift()
    this.#lastAt = now
    this.#wait()
  }
}

function percentiles(values: number[]): { p50: number; p99: number; max: number } | null {
  if (values.length === 0) return null
  const sorted = values.sort((a, b) => a - b)
  return { p50: sorted[sorted.length >> 1]!, p99: sorted[Math.ceil(sorted.length * 0.99) - 1]!, max: sorted.at(-1)! }
}

function emptyCounters() {
  return { entries: 0, bytes: 0, commits: 0, commitMs: [] as number[], syncMs: [] as number[] }
}
