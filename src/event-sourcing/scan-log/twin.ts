import { decodeData } from '../../codec/encodings/encoding.js'
import type { Log } from '../../common/backend/log.js'
import { assertBatchEntries, BatchSize } from '../../common/batch-limits.js'
import { isErased } from '../../common/erased.js'
import type { Entry } from '../../common/types/entries.js'
import type { IndexRange } from '../../common/types/reports.js'
import { assertExpected } from '../../engine/errors.js'
import { systemClock } from '../../util/clock.js'
import { applyEntry, type StateAt } from './fold.js'
import type { View } from './options.js'

/** Limits the memory of the committed entries that wait for a view that is behind. */
const MAX_COLLECTED_BYTES = 16 << 20
/** About what an entry takes in memory, besides its payload. */
const ENTRY_OVERHEAD_BYTES = 200
/** The later entries of a batch are decoded one at a time, because a million at once could exhaust the heap. */
const MAX_DECODED_AHEAD = 10_000
/** The share of the time for which copies may block the event loop, after a first allowance. */
const MAX_COPYING_SHARE = 0.25
const COPYING_ALLOWANCE_MS = 200

/** The entries that the log has accepted after `startsAfter`, and that the copy lacks. */
interface Feed {
  startsAfter: number
  entries: Entry<Buffer>[]
  /** Added since the committed entries were last dropped. */
  bytes: number
  stop(): void
}

/**
 * A private copy of a view's state that also includes the uncommitted entries. Only `decide` sees it, and it is never saved.
 * So discarding it is always safe, and is the one remedy for whatever goes wrong. Another is made in three steps:
 *
 * 1. Start to collect the entries that the log accepts.
 * 2. Once the view has applied all earlier ones, copy its state.
 * 3. Apply the collected entries, and every later one.
 *
 * Invariant: when catchUp() returns true, the copy includes exactly the entries up to the log's `lastIndex`.
 */
export class Twin<T, State> {
  readonly #log: Log<T, unknown>
  readonly #view: View<T, State>
  #feed: Feed | undefined
  #copy: { state: State; index: number } | undefined
  #restsUntil = -Infinity

  constructor(log: Log<T, unknown>, view: View<T, State>) {
    this.#log = log
    this.#view = view
  }

  /** Valid once catchUp() has returned true. */
  get copy(): Readonly<{ state: State; index: number }> {
    return this.#copy!
  }

  /** How long to wait before the next copy. A client whose requests make `evolve` throw could otherwise block the process. */
  get restMs(): number {
    return Math.max(0, this.#restsUntil - systemClock.monotonic())
  }

  /** Returns false only if the log has entries after `index`, so the view will emit again, or fail. */
  copyFrom({ state, index }: StateAt<State>): boolean {
    this.#feed ??= this.#startFeed()
    if (index < this.#feed.startsAfter) return false

    const startedAt = systemClock.monotonic()
    this.#copy = { state: this.#view.snapshots.roundTrip(state, index), index }
    const cycleMs = (systemClock.monotonic() - startedAt) / MAX_COPYING_SHARE
    this.#restsUntil = Math.max(this.#restsUntil, startedAt - COPYING_ALLOWANCE_MS) + cycleMs
    return this.catchUp()
  }

  /** Returns whether there is a copy, which then includes every accepted entry. */
  catchUp(): boolean {
    if (this.#copy === undefined) return false
    const { entries } = this.#feed!
    try {
      if (entries.length > 0) for (const entry of entries.splice(0)) this.#apply(this.#decode(entry))
      return true
    } catch {
      this.discard() // The view fails at the same entry, and reports the error.
      return false
    }
  }

  /** `evolve` gets the entries before the log does, so one at which it throws is not stored, and cannot stop the view. */
  append(values: readonly unknown[]): IndexRange {
    const log = this.#log
    const { index } = this.copy

    // Whatever the encoding or a limit refuses leaves the copy unchanged, so it must not cost another one.
    assertBatchEntries(values.length)
    const size = new BatchSize(log.writer.builder)
    const payloads = Array.from(values, data => size.add(log.writer.admission.encode(data)))
    const preview = log.writer.accepted.preview(payloads)
    const decoded = payloads.slice(0, MAX_DECODED_AHEAD).map((_, i) => this.#decode(preview(i)))
    // The program's callbacks may have appended.
    assertExpected(index, log.lastIndex)

    try {
      for (let i = 0; i < payloads.length; i++) this.#apply(decoded[i] ?? this.#decode(preview(i)))
      assertExpected(index, log.lastIndex)
      return log.writer.admission.acceptPayloads(payloads)
    } catch (error) {
      this.discard()
      throw error
    }
  }

  discard(): void {
    this.#feed?.stop()
    this.#feed = this.#copy = undefined
  }

  #startFeed(): Feed {
    const { lastIndex, writer } = this.#log
    const stop = writer.accepted.listen({
      wants: index => index > (this.#copy?.index ?? 0),
      receive: entry => this.#collect(entry),
    })
    return { startsAfter: lastIndex, entries: [], bytes: 0, stop }
  }

  /** This runs inside an append, so it must not call `evolve`. */
  #collect(entry: Entry<Buffer>): void {
    const feed = this.#feed!
    feed.entries.push(entry)
    if (this.#copy !== undefined) {
      if (feed.entries.length === 1) queueMicrotask(() => this.catchUp())
      return
    }

    feed.bytes += entry.data.length + ENTRY_OVERHEAD_BYTES
    if (feed.bytes < MAX_COLLECTED_BYTES) return
    // The view reads the committed entries anyway, so the copy can wait for it to pass them.
    feed.startsAfter = Math.max(feed.startsAfter, this.#log.committedIndex)
    feed.entries = feed.entries.filter(({ index }) => index > feed.startsAfter)
    feed.bytes = 0
  }

  /** Replaces the payload in place. An erased entry has none, and `evolve` never gets it. */
  #decode(entry: Entry<unknown>): Entry<T> {
    if (!isErased(entry)) entry.data = decodeData(this.#log.encoding, entry.data as Buffer, entry.index, entry)
    return entry as Entry<T>
  }

  #apply(entry: Entry<T>): void {
    const copy = this.#copy!
    if (entry.index > copy.index && !isErased(entry)) copy.state = applyEntry(this.#view, copy.state, entry, this.#log)
    copy.index = Math.max(copy.index, entry.index)
  }
}
