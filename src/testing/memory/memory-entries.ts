import { checkTerm, checkTimestamp, copyOfHeaders, encodeHeaders } from '../../core/entry.js'
import { WalError } from '../../core/errors.js'
import type { EntryInput, SegmentInfo } from '../../core/types.js'
import type { KeptEntry } from './memory-storage.js'

const LARGEST_INDEX = Number.MAX_SAFE_INTEGER - 1

/** What entries accepted together share. */
interface Acceptance {
  now: number
  transactionId: string | undefined
}

/** The entries of a log in memory, without gaps, and where its segments begin. */
export class MemoryEntries {
  #firstIndex: number
  /** `#kept[0]` is entry `firstIndex`. */
  #kept: KeptEntry[]
  /** The first index of each segment, the active one last. */
  #segmentStarts: number[]

  constructor(firstIndex: number, kept: readonly KeptEntry[], segmentStarts: readonly number[]) {
    this.#firstIndex = firstIndex
    this.#kept = [...kept]
    this.#segmentStarts = segmentStarts.length > 0 ? [...segmentStarts] : [firstIndex]
  }

  get firstIndex(): number {
    return this.#firstIndex
  }

  get lastIndex(): number {
    return this.#firstIndex + this.#kept.length - 1
  }

  get kept(): readonly KeptEntry[] {
    return this.#kept
  }

  get segmentStarts(): readonly number[] {
    return this.#segmentStarts
  }

  /** Takes them all, or, where one cannot be stored, none. Returns the last index. */
  add(entries: readonly EntryInput<Uint8Array>[], { now, transactionId }: Acceptance): number {
    let { lastIndex } = this
    if (lastIndex + entries.length > LARGEST_INDEX)
      throw new WalError('WAL_INDEX_OUT_OF_RANGE', `The log has reached the largest index, ${LARGEST_INDEX}.`)
    let term = this.#kept.at(-1)?.term ?? 0
    const kept: KeptEntry[] = []
    for (const [at, entry] of entries.entries()) {
      if (entry.term !== undefined) term = checkTerm(entry.term)
      const timestamp = entry.timestamp === undefined ? now : checkTimestamp(entry.timestamp)
      const headers = copyOfHeaders(encodeHeaders(entry.headers))
      const stored = { term, timestamp, bytes: Buffer.from(entry.data), transactionId, headers }
      kept.push({ index: ++lastIndex, ...stored, endsBatch: at === entries.length - 1 })
    }
    for (const entry of kept) this.#kept.push(entry)
    return lastIndex
  }

  cutAfter(index: number): void {
    this.#kept = this.#kept.slice(0, Math.max(0, index - this.#firstIndex + 1))
    this.#dropSegments()
  }

  cutBefore(index: number): void {
    this.#kept = this.#kept.slice(index - this.#firstIndex)
    this.#firstIndex = index
    this.#dropSegments()
  }

  /** Empties it; the next entry is `nextIndex`. */
  reset(nextIndex: number): void {
    this.#kept = []
    this.#firstIndex = nextIndex
    this.#segmentStarts = [nextIndex]
  }

  slice(from: number, to: number): KeptEntry[] {
    return this.#kept.slice(Math.max(0, from - this.#firstIndex), Math.max(0, to - this.#firstIndex + 1))
  }

  bytesOf(from: number, to: number): number {
    return this.slice(from, to).reduce((sum, { bytes }) => sum + bytes.length, 0)
  }

  endsBatch(index: number): boolean {
    return this.#kept[index - this.#firstIndex]?.endsBatch ?? false
  }

  /** The lowest index up to `last` whose timestamp is that or later; the one behind `last` when there is none. */
  indexAtTime(timestamp: number, last: number): number {
    return this.slice(this.#firstIndex, last).find(entry => entry.timestamp >= timestamp)?.index ?? last + 1
  }

  /** False where the active segment is empty: it goes on. */
  startSegment(): boolean {
    const next = this.lastIndex + 1
    if (this.#segmentStarts.at(-1) === next) return false
    this.#segmentStarts.push(next)
    return true
  }

  /** What the segments hold up to an index. */
  segmentInfos(committedIndex: number): SegmentInfo[] {
    return this.#segmentStarts.map((start, at) => {
      const next = this.#segmentStarts[at + 1]
      const lastIndex = (next ?? committedIndex + 1) - 1
      const entries = this.slice(start, lastIndex)
      const bytes = this.bytesOf(start, lastIndex)
      const sealed = next !== undefined
      const range = { firstIndex: start, lastIndex, entries: lastIndex - start + 1, bytes, sealed }
      const info: SegmentInfo = { id: at + 1, path: `memory/${start}`, ...range }
      if (entries.length === 0) return info
      const times = entries.map(({ timestamp }) => timestamp)
      return { ...info, firstTimestamp: Math.min(...times), lastTimestamp: Math.max(...times) }
    })
  }

  /** A segment goes once no entry of it is kept; there is always one. */
  #dropSegments(): void {
    const last = this.lastIndex
    const starts = this.#segmentStarts.filter((start, at) => {
      const end = this.#segmentStarts[at + 1] ?? Number.POSITIVE_INFINITY
      return end > this.#firstIndex && start <= last + 1
    })
    this.#segmentStarts = starts.length > 0 ? starts : [this.#firstIndex]
  }
}
