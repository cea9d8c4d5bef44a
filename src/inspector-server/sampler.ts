import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { WalEvents } from '../core/types.js'
import type { Clock } from '../util/clock.js'
import type { InspectedLog } from './source.js'

/** What happened within a second. */
export interface Sample {
  /** Milliseconds since the Unix epoch, at its end. */
  t: number
  seconds: number
  entries: number
  bytes: number
  commits: number
  syncs: number
  /** Durations in milliseconds, of the middle and of the slowest one; null where there was none, or where nobody here knows. */
  commitMs: { p50: number; max: number } | null
  syncMs: { p50: number; max: number } | null
  usedBytes: number
  pendingBytes: number
  /** Entries yet to be processed, by consumer. */
  lags: Record<string, number>
}

const EVERY_MS = 1000
const KEPT = 900
/** Without a question for so long nobody looks any more, and looking stops. */
const REST_AFTER_MS = 15 * 60_000
/** Durations that are kept of a second. */
const MOST_DURATIONS = 10_000

/** Looks at the log once a second while somebody looks at the page, so that a page has a past to show when it is opened again. */
export class Sampler {
  readonly #log: InspectedLog
  readonly #clock: Clock
  readonly #samples: Sample[] = []
  #entries = 0
  #bytes = 0
  #commits = 0
  #commitMs: number[] = []
  #syncMs: number[] = []
  #cancelTimer: (() => void) | undefined
  #askedAt = 0
  #lastAt = 0

  constructor(log: InspectedLog, clock: Clock) {
    this.#log = log
    this.#clock = clock
  }

  /** The samples after that time. Begins to look, if nobody has asked for long. */
  since(time: number): Sample[] {
    this.#askedAt = this.#clock.monotonic()
    if (this.#cancelTimer === undefined) this.#begin()
    return this.#samples.filter(({ t }) => t > time)
  }

  close(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#log.reader.off('commit', this.#onCommit)
    unsubscribe('walrus:sync', this.#onSync)
  }

  #begin(): void {
    this.#lastAt = this.#clock.monotonic()
    this.#log.reader.on('commit', this.#onCommit)
    subscribe('walrus:sync', this.#onSync)
    this.#wait()
  }

  #wait(): void {
    this.#cancelTimer = this.#clock.setTimer(() => void this.#look(), EVERY_MS)
  }

  readonly #onCommit = ({ firstIndex, lastIndex, bytes, durationMs }: WalEvents['commit'][0]) => {
    this.#commits++
    this.#entries += lastIndex - firstIndex + 1
    this.#bytes += bytes
    if (durationMs !== undefined && this.#commitMs.length < MOST_DURATIONS) this.#commitMs.push(durationMs)
  }

  readonly #onSync = (message: unknown) => {
    const { directory, durationMs } = message as { directory: string; durationMs: number }
    if (directory === this.#log.reader.directory && this.#syncMs.length < MOST_DURATIONS) this.#syncMs.push(durationMs)
  }

  async #look(): Promise<void> {
    const { reader } = this.#log
    const now = this.#clock.monotonic()
    if (reader.status === 'closed' || now - this.#askedAt > REST_AFTER_MS) return this.close()
    // What cannot be looked at just now is not shown for this second; the page tells of the reason.
    const consumers = await this.#log.consumers().catch(() => [])
    if (this.#cancelTimer === undefined) return
    const { usedBytes, pendingBytes } = reader.stats()
    this.#samples.push({
      ...this.#counted((now - this.#lastAt) / 1000),
      usedBytes,
      pendingBytes,
      lags: Object.fromEntries(consumers.map(({ name, lagEntries }) => [name, lagEntries])),
    })
    if (this.#samples.length > KEPT) this.#samples.shift()
    this.#lastAt = now
    this.#wait()
  }

  #counted(seconds: number): Omit<Sample, 'usedBytes' | 'pendingBytes' | 'lags'> {
    const counted = {
      t: this.#clock.now(),
      seconds,
      entries: this.#entries,
      bytes: this.#bytes,
      commits: this.#commits,
      syncs: this.#syncMs.length,
      commitMs: spreadOf(this.#commitMs),
      syncMs: spreadOf(this.#syncMs),
    }
    this.#entries = this.#bytes = this.#commits = 0
    this.#commitMs = []
    this.#syncMs = []
    return counted
  }
}

function spreadOf(values: number[]): { p50: number; max: number } | null {
  if (values.length === 0) return null
  const sorted = values.sort((a, b) => a - b)
  return { p50: sorted[sorted.length >> 1]!, max: sorted.at(-1)! }
}
