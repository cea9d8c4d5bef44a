import type { ChunkRoom, CursorOptions } from '../../common/backend/cursor.js'
import { invariantViolation, type WalError } from '../../common/errors.js'
import { isFinished } from '../../common/status.js'
import type { Entry } from '../../common/types/entries.js'
import type { Chunk } from '../../common/types/reading.js'
import { asChunk } from './as-chunk.js'
import { BaseCursor, type CursorLog, type Step } from './base-cursor.js'
import { createSelector } from './entry-selector.js'
import type { KeyFeed } from './key-feed.js'
import { unsharePayloads } from './own-data.js'

/** Consecutive entries in memory. */
export interface LoadedEntries {
  readonly firstIndex: number
  readonly lastIndex: number
  bytesOf(index: number): number
  endsBatch(index: number): boolean
  /** Returns a new, undecoded entry. Throws if it is corrupt. */
  entry(index: number): Entry<Buffer>
}

/** Loads entries for one cursor. */
export interface EntrySource {
  /** Loads a range of entries that includes `index`. */
  load(index: number): LoadedEntries | Promise<LoadedEntries>
  /** Like load(), but only from memory. Also works once the log is closed. */
  findCached(index: number): LoadedEntries | undefined
  /** Discards buffered entries. */
  invalidate(): void
  /** Calls `callback` once, on the next change of the log. Returns a function that unsubscribes. */
  onceChanged(callback: () => void): () => void
}

const DEFAULT_CHUNK_BYTES = 1 << 18

/** Bounds the memory and latency of a chunk of very small commits. */
const MAX_MERGED_LOADS = 4096

/** Forward cursor for backends that fetch entries by index, such as JetStream. */
export class IndexedCursor<T> extends BaseCursor<T> {
  readonly #source: EntrySource
  readonly #selector = createSelector(this.log.encoding, this.options)
  #loaded: LoadedEntries | undefined

  constructor(log: CursorLog<T>, source: EntrySource, options: CursorOptions<T>, feed?: KeyFeed) {
    super(log, options, feed)
    this.#source = source
  }

  /** A log that is closing still commits its queue and can still be read. */
  protected override get isLogFinished(): boolean {
    return isFinished(this.log)
  }

  protected override watch(): () => void {
    return this.#source.onceChanged(this.wake)
  }

  protected discard(): void {
    this.#loaded = undefined
    this.#source.invalidate()
  }

  protected load(): Step<T> {
    if (!this.isLogFinished) return this.#read()

    // After close only the cache is readable, which lets a caught-up cursor finish.
    this.#loaded = this.#source.findCached(this.range.from)
    return this.#loaded === undefined ? 'end' : 'again'
  }

  get #limits(): ChunkRoom {
    const { chunkMaxEntries = Infinity, chunkMaxBytes = DEFAULT_CHUNK_BYTES } = this.options
    return this.room ?? { entries: chunkMaxEntries, bytes: chunkMaxBytes }
  }

  async #read(): Promise<void> {
    const { generation } = this
    const { from } = this.range
    let loaded = await this.#source.load(from)
    if (this.options.mergeCommits?.()) loaded = await this.#loadFollowing(loaded, from, generation)
    if (generation === this.generation) this.#loaded = loaded
  }

  /** Extends `first` with the committed entries that follow it, until there are enough for a chunk. */
  async #loadFollowing(first: LoadedEntries, from: number, generation: number): Promise<LoadedEntries> {
    const { entries: chunkMaxEntries, bytes: chunkMaxBytes } = this.#limits
    const last = Math.min(this.range.chunkLimit, from + chunkMaxEntries - 1)
    if (first.lastIndex >= last) return first
    const owners: LoadedEntries[] = []
    let current = first
    for (let index = from, bytes = 0, loads = 0; index <= last && bytes < chunkMaxBytes; index++) {
      if (index > current.lastIndex) {
        if (++loads === MAX_MERGED_LOADS || generation !== this.generation) break
        try {
          current = await this.#source.load(index)
        } catch {
          break // Deliver the preceding entries. The next read starts here and reports the error.
        }
      }
      if (index < current.firstIndex || index > current.lastIndex) throw wrongRange(index, current)
      owners.push(current)
      bytes += current.bytesOf(index)
    }
    const ownerOf = (index: number) => owners[index - from] ?? current
    return {
      firstIndex: from,
      lastIndex: current.lastIndex,
      bytesOf: index => ownerOf(index).bytesOf(index),
      endsBatch: index => ownerOf(index).endsBatch(index),
      entry: index => ownerOf(index).entry(index),
    }
  }

  protected takeChunk(): Chunk<T> | undefined {
    const { from } = this.range
    const loaded = this.#loaded
    this.#loaded = undefined
    if (loaded === undefined || from < this.log.firstIndex) return undefined
    if (from < loaded.firstIndex || from > loaded.lastIndex) throw wrongRange(from, loaded)
    const end = this.#chunkEnd(loaded, from)
    const fits = this.room === undefined || (loaded.endsBatch(end) && bytesIn(loaded, from, end) <= this.room.bytes)
    if (!fits) return asChunk([], from, from - 1)

    const stored = readRange(loaded, from, end)
    if (this.#selector.exposesPayloads) unsharePayloads(stored)
    const { entries, count } = this.select(this.#selector, stored)
    const to = from + count - 1
    this.chunkBytes = bytesIn(loaded, from, to)
    const { onBatchEnd } = this.options
    if (onBatchEnd) for (let index = from; index <= to; index++) if (loaded.endsBatch(index)) onBatchEnd(index)
    return asChunk(entries, from, to)
  }

  /** Ends the chunk at a batch boundary, unless one batch exceeds the chunk limits. */
  #chunkEnd(loaded: LoadedEntries, from: number): number {
    const { entries: chunkMaxEntries, bytes: chunkMaxBytes } = this.#limits
    const last = Math.min(this.range.chunkLimit, loaded.lastIndex)
    const limit = Math.min(last, from + chunkMaxEntries - 1)
    let to = from
    let bytes = loaded.bytesOf(from)
    let batchEnd = loaded.endsBatch(from) ? from : 0
    while (to < limit) {
      bytes += loaded.bytesOf(to + 1)
      if (bytes > chunkMaxBytes) return batchEnd || to
      to++
      if (loaded.endsBatch(to)) batchEnd = to
    }
    return to < last && batchEnd > 0 ? batchEnd : to
  }
}

function bytesIn(loaded: LoadedEntries, from: number, to: number): number {
  let bytes = 0
  for (let index = from; index <= to; index++) bytes += loaded.bytesOf(index)
  return bytes
}

/** Stops before a corrupt entry. The next read starts there and reports the error. */
function readRange(loaded: LoadedEntries, from: number, to: number): Entry<Buffer>[] {
  const stored: Entry<Buffer>[] = []
  try {
    for (let index = from; index <= to; index++) stored.push(loaded.entry(index))
  } catch (error) {
    if (stored.length === 0) throw error
  }
  return stored
}

function wrongRange(index: number, { firstIndex, lastIndex }: LoadedEntries): WalError {
  const message = `A cursor requested entry ${index} but received entries ${firstIndex} to ${lastIndex}.`
  return invariantViolation(message, { index, firstIndex, lastIndex })
}
