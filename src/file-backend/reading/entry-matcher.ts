import { allocateMemory, type Window } from '../../codec/bytes/memory.js'
import type { StoredEntries } from '../../common/backend/log.js'
import type { Entry } from '../../common/types/entries.js'
import { readWindowSync } from '../../segments/reading/window.js'
import { skipEntries } from './offset-tables.js'
import type { ReadSide } from './read-side.js'

/** A match within this many entries of the previous one counts as reading on. */
const NEARBY_ENTRIES = 64
const MAX_AHEAD_BYTES = 128 << 10

/**
 * Compares records with stored entries in place. A match needs no checksum, because it has compared every byte of the key
 * and the data. Whatever does not match is left to get(), which verifies the entry and reports errors.
 */
export class EntryMatcher implements StoredEntries {
  readonly #side: ReadSide
  readonly #getQueued: (index: number) => Entry<Buffer>
  #memory = allocateMemory(0)
  #window: Window | undefined
  #binding = 0
  /** The entry at `#position`, and the last one that the window may be used for. */
  #index = 0
  #lastIndex = -1
  #position = 0
  #aheadBytes = 0

  constructor(side: ReadSide, getQueued: (index: number) => Entry<Buffer>) {
    this.#side = side
    this.#getQueued = getQueued
  }

  get(index: number): Entry<Buffer> {
    const { format, committedIndex } = this.#side.state
    if (index > committedIndex) return this.#getQueued(index)

    // A correction asks for the entry that match() has just refused, and the next record is likely to follow that one.
    const entry = this.#isAt(index) ? format.readEntry(this.#window!, this.#position, index) : undefined
    if (entry === undefined) return this.#side.getSync(index)
    entry.data = Buffer.from(entry.data)
    this.#advance()
    return entry
  }

  matchNext(key: string, data: Uint8Array): number | undefined {
    if (this.#index > this.#lastIndex) return undefined
    if (!this.#side.state.format.holdsRecord!(this.#window!, this.#position, key, data)) return undefined
    const index = this.#index
    this.#advance()
    return index
  }

  match(index: number, key: string, data: Uint8Array): boolean {
    const { format, committedIndex } = this.#side.state
    if (format.holdsRecord === undefined || index > committedIndex) return false

    const isNearby = index >= this.#index && index < this.#index + NEARBY_ENTRIES
    while (isNearby && this.#index < index && this.#index <= this.#lastIndex) this.#advance()
    if (!this.#isAt(index)) {
      this.#aheadBytes = isNearby ? Math.min(4 * this.#aheadBytes + 1024, MAX_AHEAD_BYTES) : 0
      this.#read(index)
    }
    return this.matchNext(key, data) !== undefined
  }

  /** Whether the window has all of this entry at `#position`. */
  #isAt(index: number): boolean {
    if (index !== this.#index || index > this.#lastIndex) return false
    const span = this.#side.state.format.entrySpan(this.#window!, this.#position)
    return span !== undefined && this.#position + span <= this.#window!.length
  }

  #advance(): void {
    const { format } = this.#side.state
    const window = this.#window!
    const end = this.#position + (format.entrySpan(window, this.#position) ?? window.length)
    this.#index++
    if (end >= window.length) this.#lastIndex = -1
    else this.#position = format.skipFrames(window, end, this.#binding)
  }

  #read(index: number): void {
    const { files, tables, state } = this.#side
    this.#index = index
    this.#lastIndex = -1
    try {
      const segment = this.#side.segmentOf(index)
      files.usingSync(segment, file => {
        const { offset, length: entryBytes, skip } = tables.findSync(file, segment, index)
        const length = Math.min(entryBytes + this.#aheadBytes, segment.end.offset - offset)
        if (length > this.#memory.bytes.length) this.#memory = allocateMemory(length)
        this.#window = readWindowSync(file, { offset, length }, this.#memory)
        const position = skipEntries(state.format, segment, this.#window, skip)
        if (position === undefined) return
        this.#position = position
        this.#binding = state.format.bind(segment.header)
        this.#lastIndex = Math.min(segment.lastIndex, state.committedIndex)
      })
    } catch {
      // get() reports it.
    }
  }
}
