import assert from 'node:assert/strict'
import type { Entry } from '../../../src/common/types/entries.js'
import type { WalFollower } from '../../../src/common/types/log.js'
import {
  type Change,
  deletedEntries,
  erasableIndexes,
  firstVersionOf,
  isIndexed,
  isSame,
  type LogState,
  type ModelEntry,
  nextIndexAfter,
  Oracle,
} from '../../helpers/model/oracle.js'
import { KEYS, readState, toModelEntry } from '../../helpers/model/read-state.js'
import type { History } from '../../helpers/readers/reading.js'
import { payloadName } from './data.js'

/** An appended entry and when it stopped being readable, in ticks of {@link Model.now}. */
interface Lifetime {
  entry: ModelEntry
  createdAt: number
  /** A read that starts after this must not return the entry. */
  removedAt: number
  /** A cursor that yielded the entry must fail after this, because its index can be reused. */
  replacedAt: number
  /** See `Appended`. */
  endAtTruncation?: number
}

/**
 * The expected state of a log, assuming that changes take effect in call order. Reads overlap with changes, so the
 * model also records the lifetime of each entry: a read may return any entry that existed while it ran.
 */
export class Model {
  readonly oracle: Oracle
  readonly #lifetimes = new Map<string, Lifetime>()
  /** The indexes at which a read may have met a stub. */
  readonly #erasable = new Set<number>()
  /** The indexes that a deletion has hidden, even if it was truncated since. */
  readonly #hidden = new Set<number>()
  /** Each truncateAfter() and reset(). */
  readonly #cuts: { keptIndex: number; settledAt: number }[] = []
  /** The entries that truncateBefore() has removed. A reader that needed one must fail. */
  #trimmed: readonly ModelEntry[] = []
  /** The entries whose append has resolved. */
  readonly #acknowledged = new Set<ModelEntry>()
  #runningCompactions = 0
  #ticks = 0
  #pendingTruncations = 0
  #lastTruncationAt = 0

  constructor(state: LogState, headMayAdvance: boolean) {
    this.oracle = new Oracle(state, headMayAdvance)
    this.register(state.entries)
    for (const { index, erased } of state.entries) if (erased) this.#erasable.add(index)
  }

  get firstIndex(): number {
    return this.oracle.current.firstIndex
  }

  get lastIndex(): number {
    return nextIndexAfter(this.oracle.current) - 1
  }

  get entries(): readonly ModelEntry[] {
    return this.oracle.current.entries
  }

  /** The last entry that must be committed, or 0. */
  get acknowledgedIndex(): number {
    return this.entries.findLast(entry => this.#acknowledged.has(entry))?.index ?? 0
  }

  acknowledge(entries: readonly ModelEntry[]): void {
    for (const entry of entries) this.#acknowledged.add(entry)
  }

  /** The entries that the key index lists under a key. */
  entriesOf(key: string): ModelEntry[] {
    return this.entries.filter(entry => entry.key === key && isIndexed(entry))
  }

  /** A logical clock that advances with each call. */
  now(): number {
    return ++this.#ticks
  }

  /** Makes entries valid results of reads. */
  register(entries: readonly ModelEntry[]): void {
    // The entries of a stream are registered again when the log has accepted them.
    for (const entry of entries.filter(({ data }) => !this.#lifetimes.has(payloadName(data))))
      this.#lifetimes.set(payloadName(entry.data), {
        entry,
        createdAt: this.now(),
        removedAt: Infinity,
        replacedAt: Infinity,
      })
    const all = [...this.#trimmed, ...this.entries, ...entries]
    for (const { index, key, version } of all)
      if (version && version < firstVersionOf(entries, key)) this.#hidden.add(index)
  }

  lifetime({ index, data }: Pick<ModelEntry, 'index' | 'data'>): Lifetime {
    return (
      this.#lifetimes.get(payloadName(data)) ?? assert.fail(`entry ${index} was never appended: ${data.slice(0, 40)}`)
    )
  }

  /** Applies a change that the log accepted, and returns its number in the oracle. */
  apply(change: Change, done?: Promise<unknown>): number {
    const before = this.entries
    const number = this.oracle.accept(change)
    if (change.kind === 'deleteProducer' || change.kind === 'emptyBatch') return number
    if (change.kind === 'append') {
      this.register(change.entries)
      if (this.#runningCompactions > 0) this.#allowErasure()
      return number
    }
    const removed = before.filter(entry => !this.entries.includes(entry)).map(entry => this.lifetime(entry))
    const { lastIndex } = this
    // The entries may stay readable until the call resolves.
    const markRemoved = () => {
      for (const lifetime of removed) {
        lifetime.removedAt = Math.min(lifetime.removedAt, this.now())
        if (lifetime.entry.index > lastIndex) lifetime.replacedAt = this.now()
      }
    }
    const cut = { keptIndex: change.kind === 'reset' ? 0 : lastIndex, settledAt: Infinity }
    if (change.kind === 'truncateBefore') this.#trimmed = [...this.#trimmed, ...removed.map(({ entry }) => entry)]
    else this.#cuts.push(cut)
    if (change.kind === 'truncateBefore' && !this.oracle.headMayAdvance)
      for (const lifetime of removed) lifetime.endAtTruncation = lastIndex
    if (change.kind === 'reset') this.#trimmed = []
    this.#pendingTruncations++
    void Promise.allSettled([done?.then(markRemoved)]).then(() => {
      this.#pendingTruncations--
      this.#lastTruncationAt = this.now()
      cut.settledAt = this.now()
    })
    return number
  }

  /** Records a compaction from its call on. Reads that start after it has resolved must not return what it erased. */
  async compact(call: () => Promise<{ compactedIndex: number }>): Promise<number> {
    this.#runningCompactions++
    this.#allowErasure()
    const { compactedIndex } = await call().finally(() => this.#runningCompactions--)
    this.oracle.compacted(compactedIndex)
    for (const lifetime of deletedEntries(this.entries, compactedIndex).map(entry => this.lifetime(entry)))
      lifetime.removedAt = Math.min(lifetime.removedAt, this.now())
    return compactedIndex
  }

  #allowErasure(): void {
    for (const index of erasableIndexes(this.oracle.current)) this.#erasable.add(index)
  }

  mayBeErased(index: number): boolean {
    return this.#erasable.has(index)
  }

  /** Checks that a reader that expected `from` may continue at `to`. */
  checkSkipped(from: number, to: number): void {
    assert(to >= from, `a reader went back from ${from} to ${to}`)
    for (let index = from; index < to; index++) assert(this.mayBeErased(index), `a reader skipped entry ${index}`)
  }

  /** Whether a key may have lost entries to a deletion that was truncated afterward. Its reads then fail or start late. */
  hasErasedOrphans(key: string): boolean {
    const deleted = new Set(deletedEntries(this.entries))
    return this.entries.some(entry => entry.key === key && this.mayBeErased(entry.index) && !deleted.has(entry))
  }

  /** The payloads of all deleted, truncated and rejected entries. */
  get deadPayloads(): string[] {
    const deleted = new Set(deletedEntries(this.entries))
    const live = new Set(this.entries.filter(entry => !deleted.has(entry)).map(({ data }) => data))
    return Array.from(this.#lifetimes.values(), ({ entry }) => entry.data).filter(data => !live.has(data))
  }

  /** Whether entries may have been removed at some point after `time`. */
  truncatedSince(time: number): boolean {
    return this.oracle.headMayAdvance || this.#pendingTruncations > 0 || this.#lastTruncationAt > time
  }

  /** The lowest index after which the log may have been cut after `time`. Retention has no effect on this. */
  keptIndexSince(time: number): number {
    return Math.min(...this.#cuts.filter(({ settledAt }) => settledAt > time).map(({ keptIndex }) => keptIndex))
  }

  /** For a read that starts now. */
  history(): History<string> {
    const since = this.now()
    return {
      nextSerial: since,
      keptIndex: () => this.keptIndexSince(since),
      entries: () =>
        [...this.#trimmed, ...this.entries].map(entry => ({
          serial: this.lifetime(entry).createdAt,
          index: entry.index,
          key: entry.key,
          timestamp: entry.timestamp,
          mayBeErased: this.mayBeErased(entry.index),
          mayBeHidden: this.#hidden.has(entry.index),
          endAtTruncation: this.lifetime(entry).endAtTruncation,
        })),
      serialOf: ({ index, data }) => {
        const known = this.#lifetimes.get(payloadName(data))
        return known?.entry.index === index && known.entry.data === data ? known.createdAt : undefined
      },
    }
  }

  /** Checks an entry returned by a read that started at `since`. */
  checkEntry(actual: Entry<string>, since: number): void {
    const { entry, removedAt } = this.lifetime(actual)
    const [expected, found] = [entry, toModelEntry(actual)]
    if (!isSame({ firstIndex: 1, entries: [expected] }, { firstIndex: 1, entries: [found] })) {
      assert.fail(`read ${describeEntry(found)}, expected ${describeEntry(expected)}`)
    }
    assert(removedAt > since, `read entry ${actual.index}, which was removed before the read started`)
  }

  /** Checks that a log with no pending changes matches the model. */
  async checkLog(wal: WalFollower<string>): Promise<void> {
    new Oracle(this.oracle.current, this.oracle.headMayAdvance).recover(await readState(wal))
    assert.deepEqual([wal.lastIndex, wal.committedIndex], [this.lastIndex, this.lastIndex])
  }

  /** Checks a copy of `wal`. It omits deleted entries, except for the deletion that hides them. */
  async checkCopy(copy: WalFollower<string>, wal: WalFollower<string>): Promise<void> {
    await this.checkLog(wal)
    const { entries } = await readState(wal)
    const kept = entries.filter(entry => {
      if (entry.erased) return false
      const { key, version = Infinity } = entry
      const first = firstVersionOf(entries, key)
      return version >= first || entry === entries.findLast(other => other.key === key && other.firstVersion === first)
    })
    assert.deepEqual((await copy.replay().toArray()).map(toModelEntry), kept)
    assert.deepEqual([copy.firstIndex, copy.lastIndex], [wal.firstIndex, wal.lastIndex])
    assert.deepEqual(await copy.producers(), await wal.producers())
    assert.deepEqual(await copy.keys().toArray(), await wal.keys().toArray())
    for (const key of KEYS) assert.deepEqual(await copy.versions(key), await wal.versions(key))
  }
}

function describeEntry(entry: ModelEntry): string {
  return JSON.stringify({ ...entry, data: `${payloadName(entry.data)}${entry.data.length}` })
}
