import type { CursorOptions, LogCursor } from '../../common/backend/cursor.js'
import type { LogReader } from '../../common/backend/log.js'
import type { WalError } from '../../common/errors.js'
import { isLostBefore } from '../../common/position.js'
import type { Entry } from '../../common/types/entries.js'
import type { Chunk } from '../../common/types/reading.js'
import { asChunk } from './as-chunk.js'
import { BaseCursor, type CursorLog, type Step } from './base-cursor.js'
import { EntrySelector } from './entry-selector.js'

/** Blocks start small, so that reading the last few entries is cheap. */
const FIRST_BLOCK_ENTRIES = 64
/**
 * Within its first block, a page also verifies this much before its own entries, because only the links between commits
 * reveal a stale block. The bytes are too many for a short range, which is verified only entry by entry.
 */
const LEAD_IN = { bytes: 64 << 10, minEntries: 2 }
const MAX_BLOCK_ENTRIES = 8192
/** To bound memory, a block has at most this many chunks. If they are small, it may have up to `MAX_BLOCK_BYTES`. */
const MAX_BLOCK_CHUNKS = 8
const MAX_BLOCK_BYTES = 1 << 20

/**
 * Delivers entries from last to first. Entries can only be parsed forward, so it reads a block with a forward cursor,
 * reverses it and moves to the preceding block. A block that is too large or has an unreadable entry is retried at half
 * the size, so all later entries are delivered before the error.
 */
export class ReverseCursor<T> extends BaseCursor<T> {
  readonly #openForward: (options: CursorOptions<T>) => LogCursor<T>
  /** Only `filter` runs here, so that it sees the entries in delivery order. The forward cursor has done the rest. */
  readonly #selector = new EntrySelector<T>({ filter: this.options.filter, decode: undefined })
  #reading: LogCursor<T> | undefined
  /** Undelivered chunks in log order. */
  #ready: Chunk<T>[] = []
  #blockEntries: number
  /** How many entries of the next block are delivered. Only the first block of a page has others: its lead-in. */
  #wanted = this.options.limit ?? Infinity

  constructor(
    log: CursorLog<T> & Pick<LogReader<T>, 'cursor'>,
    options: CursorOptions<T>,
    openForward = (block: CursorOptions<T>) => log.cursor(block),
    typicalEntryBytes = 0,
  ) {
    super(log, options)
    this.#openForward = openForward
    const leadIn = Math.max(LEAD_IN.minEntries, Math.ceil(LEAD_IN.bytes / typicalEntryBytes))
    this.#blockEntries = Math.min(FIRST_BLOCK_ENTRIES, this.#wanted + leadIn)
  }

  protected discard(): void {
    this.#ready = []
    this.#reading?.close()
  }

  protected takeChunk(): Chunk<T> | undefined {
    const chunk = this.#ready.pop()
    if (chunk === undefined) return undefined
    const { entries, count, failure } = this.select(
      this.#selector,
      chunk.toReversed() as Entry<unknown>[] as Entry<Buffer>[],
    )
    return asChunk(entries, failure ? chunk.at(-count)!.index : chunk.firstIndex, chunk.lastIndex)
  }

  protected load(): Step<T> {
    return this.range.to < this.range.lowestIndex ? 'end' : this.#readBlock()
  }

  async #readBlock(): Promise<void> {
    const { generation } = this
    const last = this.range.to
    // The limit shortens only a block at the end of the log. Elsewhere, a short range is verified only entry by entry.
    // A follower needs the links to earlier commits even there, because it does not know the last one's checksum.
    const isVerifiedEnd = last === this.log.committedIndex && this.log.follower === undefined
    const limit = isVerifiedEnd ? (this.options.limit ?? Infinity) : Infinity
    const first = Math.max(this.range.lowestIndex, last - Math.min(this.#blockEntries, limit) + 1)
    const firstWanted = Math.max(first, last - this.#wanted + 1)
    try {
      const block = await this.#read(first, last, firstWanted)
      if (generation !== this.generation) return
      if (block === undefined) return this.#halve(first, last)
      const { chunks, bytes } = block
      // Grow only if twice the size fits, because an oversized block is decoded and then discarded.
      if (!isFull(2 * chunks.length, 2 * bytes))
        this.#blockEntries = Math.min(MAX_BLOCK_ENTRIES, this.#blockEntries * 2)
      this.#ready = chunks
        .filter(chunk => chunk.lastIndex >= firstWanted)
        .flatMap(chunk => this.#split(startingAt(firstWanted, chunk)))
      // If erased entries leave the page short, it can have to cross any number of them.
      this.#wanted = Infinity
    } catch (error) {
      const hasStartMoved = first < this.range.lowestIndex && isLostBefore(error)
      if (generation !== this.generation || hasStartMoved) return
      const { code } = error as WalError
      if (first === last || code === 'WAL_CLOSED') throw error
      // On a remote log, each halving would wait for another timeout.
      if (code === 'WAL_IO') this.#blockEntries = 1
      else this.#halve(first, last)
    }
  }

  #halve(first: number, last: number): void {
    this.#blockEntries = Math.max(1, Math.floor((last - first + 1) / 2))
  }

  /** Returns a block's chunks in log order, or undefined if the block is too large. */
  async #read(
    from: number,
    to: number,
    firstWanted: number,
  ): Promise<{ chunks: Chunk<T>[]; bytes: number } | undefined> {
    const { filter, chunkMaxEntries, limit, buffer, onLost, onCaughtUp, reverse, ...options } = this.options
    // The lead-in is verified, but not decoded.
    const { filterMetadata = () => true } = options
    if (firstWanted > from) options.filterMetadata = head => head.index >= firstWanted && filterMetadata(head)
    const cursor = this.context.runInAsyncScope(() => this.#openForward({ ...options, from, to }))
    this.#reading = cursor
    const chunks: Chunk<T>[] = []
    let bytes = 0
    try {
      for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
        // A lookup by key prefix does not measure its chunks, so each counts as a large one.
        bytes += cursor.chunkBytes || MAX_BLOCK_BYTES / MAX_BLOCK_CHUNKS
        if (isFull(chunks.push(chunk), bytes) && chunk.lastIndex < to && to > from) return undefined
      }
      return { chunks, bytes }
    } finally {
      this.#reading = undefined
      cursor.close()
    }
  }

  /** Splits a chunk by `chunkMaxEntries`, counting from its end. */
  #split(chunk: Chunk<T>): Chunk<T>[] {
    const { chunkMaxEntries = Infinity } = this.options
    if (chunk.length <= chunkMaxEntries) return [chunk]
    const parts: Chunk<T>[] = []
    let { lastIndex } = chunk
    for (let end = chunk.length; end > 0; end -= chunkMaxEntries) {
      const start = Math.max(0, end - chunkMaxEntries)
      const firstIndex = start === 0 ? chunk.firstIndex : chunk[start]!.index
      parts.unshift(asChunk(chunk.slice(start, end), firstIndex, lastIndex))
      lastIndex = firstIndex - 1
    }
    return parts
  }
}

function isFull(chunks: number, bytes: number): boolean {
  return chunks >= MAX_BLOCK_CHUNKS && bytes >= MAX_BLOCK_BYTES
}

function startingAt<T>(firstIndex: number, chunk: Chunk<T>): Chunk<T> {
  if (chunk.firstIndex >= firstIndex) return chunk
  const entries = chunk.filter(({ index }) => index >= firstIndex)
  return asChunk(entries, firstIndex, chunk.lastIndex)
}
