import type { CursorOptions, LogCursor, LogReader } from '../../core/backend.js'
import { WalError } from '../../core/errors.js'
import type { Chunk, Entry } from '../../core/types.js'
import { asChunk } from './as-chunk.js'
import { deliveredEntriesTruncated } from './errors.js'

/** Entries of the first block; each block that fits is followed by one twice as large, up to the most. */
const FIRST_BLOCK_ENTRIES = 64
const MAX_BLOCK_ENTRIES = 8192
/** Chunks of which a block consists at most: what is held in memory at a time. Small ones are more, for each block is read anew. */
const MAX_BLOCK_CHUNKS = 4
const MAX_BLOCK_BYTES = 1 << 18

/**
 * Hands a log's entries out from the last to the first. They are found forwards only, so it reads one block after the other, each in
 * front of the one before, and turns them round. A block that is larger than it should be, or holds an entry that cannot be read, is
 * tried again with half the entries: so everything behind that entry is handed out before its error.
 */
export class ReverseCursor<T> implements LogCursor<T> {
  caughtUp = false
  readonly #log: LogReader<T>
  readonly #options: CursorOptions<T>
  /** Reads nothing: it is told when entries are removed at the end. */
  readonly #anchor: LogCursor<T>
  /** Where it ends: an index, or undefined for the log's first entry, whichever that is when it gets there. */
  #from: number | undefined
  /** Set while a `{ timestamp }` has to be found first: the cursor that begins there. */
  #seeker: LogCursor<T> | undefined
  #reading: LogCursor<T> | undefined
  /** Index of the next entry to be read. */
  #next: number
  /** The highest index that was handed out. */
  #top = 0
  /** What was read and not handed out, the next one last. */
  #ready: Chunk<T>[] = []
  #blockEntries = FIRST_BLOCK_ENTRIES
  /** How often the log was cut: a read that was under way meanwhile is stale. */
  #cuts = 0
  #failure: { readonly error: unknown } | undefined
  #closed = false

  constructor(log: LogReader<T>, options: CursorOptions<T>) {
    const { from = 'start', to = Infinity } = options
    this.#log = log
    this.#options = options
    const start = log.cursor({ from, live: false, chunkMaxEntries: 1, filterMetadata: () => false })
    this.#next = Math.min(to, log.committedIndex)
    if (typeof from === 'object') this.#seeker = start
    else start.close()
    if (from !== 'start') this.#from = from === 'end' ? log.committedIndex + 1 : Number(from)
    this.#anchor = log.cursor({ from: 'end', live: false, onTakenBack: kept => this.#takenBack(kept) })
  }

  get nextIndex(): number {
    return this.#ready.at(-1)?.lastIndex ?? this.#next
  }

  async next(): Promise<Chunk<T> | undefined> {
    for (;;) {
      if (this.#failure !== undefined) throw this.#failure.error
      if (this.#closed) return undefined
      const chunk = this.#ready.pop()
      if (chunk !== undefined) return this.#handOut(chunk)
      if (this.#seeker !== undefined) await this.#find(this.#seeker)
      else if (this.#next < this.#end) return this.#finish()
      else await this.#readBlock()
    }
  }

  close(reason?: unknown): void {
    if (this.#closed) return
    this.#closed = true
    if (reason !== undefined) this.#failure ??= { error: reason }
    this.#ready = []
    for (const cursor of [this.#anchor, this.#seeker, this.#reading]) cursor?.close()
  }

  get #end(): number {
    return this.#from ?? this.#log.firstIndex
  }

  #finish(): undefined {
    this.caughtUp = true
    this.close()
  }

  #fail(error: unknown): never {
    this.#failure = { error }
    this.close()
    throw error
  }

  /** Nothing above `kept` is left. What was handed out of it cannot be taken back, as little as by a reader forwards. */
  #takenBack(kept: number): number {
    this.#cuts++
    this.#ready = []
    if (this.#top <= kept) this.#next = Math.min(this.#next, kept)
    else {
      this.#failure = { error: deliveredEntriesTruncated(kept, this.#top) }
      this.#options.onTakenBack?.(kept, this.#next)
    }
    return 0
  }

  async #find(seeker: LogCursor<T>): Promise<void> {
    const found = await seeker.next()
    this.#seeker = undefined
    seeker.close()
    this.#from = found?.firstIndex ?? Infinity
  }

  async #readBlock(): Promise<void> {
    const cuts = this.#cuts
    const last = this.#next
    const first = Math.max(this.#end, last - this.#blockEntries + 1)
    try {
      const chunks = await this.#read(first, last)
      if (this.#closed || cuts !== this.#cuts) return
      if (chunks === undefined) return this.#halve(first, last)
      this.#blockEntries = Math.min(MAX_BLOCK_ENTRIES, this.#blockEntries * 2)
      this.#ready = chunks.flatMap(chunk => this.#cut(chunk))
      this.#next = first - 1
    } catch (error) {
      if (this.#closed || cuts !== this.#cuts || (this.#from === undefined && isRemoved(error))) return
      if (first === last || (error as WalError).code === 'WAL_CLOSED') this.#fail(error)
      this.#halve(first, last)
    }
  }

  #halve(first: number, last: number): void {
    this.#blockEntries = Math.max(1, Math.floor((last - first + 1) / 2))
  }

  /** The chunks of a block in the order of the log; undefined where they are too many. */
  async #read(from: number, to: number): Promise<Chunk<T>[] | undefined> {
    const { filter, chunkMaxEntries, onTakenBack, reverse, mayShare, ...options } = this.#options
    const cursor = this.#log.cursor({ ...options, from, to })
    this.#reading = cursor
    const maxChunks = Math.max(MAX_BLOCK_CHUNKS, Math.floor(MAX_BLOCK_BYTES / (options.chunkMaxBytes ?? Infinity)))
    const chunks: Chunk<T>[] = []
    try {
      for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
        if (chunks.push(chunk) >= maxChunks && chunk.lastIndex < to && to > from) return undefined
      }
      return chunks
    } finally {
      this.#reading = undefined
      cursor.close()
    }
  }

  /** A chunk in parts of no more entries than were asked for, its last ones last and full. */
  #cut(chunk: Chunk<T>): Chunk<T>[] {
    const { chunkMaxEntries = Infinity } = this.#options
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

  /** Up to the entry whose filter throws: its error is that of the next read, unless nothing comes before it. */
  #handOut(chunk: Chunk<T>): Chunk<T> {
    const { firstIndex, lastIndex } = chunk
    const { filter } = this.#options
    this.#top = Math.max(this.#top, lastIndex)
    const kept: Entry<T>[] = []
    for (const entry of [...chunk].reverse()) {
      try {
        if (filter === undefined || filter(entry)) kept.push(entry)
      } catch (error) {
        if (entry.index === lastIndex) this.#fail(error)
        this.#failure = { error }
        return asChunk(kept, entry.index + 1, lastIndex)
      }
    }
    return asChunk(kept, firstIndex, lastIndex)
  }
}

function isRemoved(error: unknown): boolean {
  return error instanceof WalError && error.code === 'WAL_TRUNCATED' && error.lost === 'before'
}
