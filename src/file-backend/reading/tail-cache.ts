import { allocateMemory, type EntryPositions, type ScanState, type Window, windowOf } from '../../codec/bytes/memory.js'
import { sizes } from '../../common/tuning.js'
import type { Segment } from '../../segments/model/segment.js'
import { bisect } from '../../util/arrays.js'
import type { FileCommit } from '../writing/file-commit.js'

/** Verified entries in memory, from a segment file or the tail cache. */
export interface EntryBlock {
  window: Window
  found: EntryPositions
  /** Index of the entry in the first slot. */
  firstIndex: number
  /** Where the entries end in the window, if it also has the start of a batch that the next block will have. */
  endPosition?: number | undefined
  /** True for tail cache blocks, which all live cursors share. */
  isShared?: boolean
  /** In a follower's tail cache, where the scan that verified the block has stopped. */
  end?: ScanPosition
}

/** A scan that can be continued. Copy it first, because cursors share it. */
export interface ScanPosition {
  readonly segment: Segment
  readonly scan: Readonly<ScanState>
}

export function lastIndexOf(block: EntryBlock): number {
  return block.firstIndex + block.found.count - 1
}

/**
 * Keeps the latest commits in memory for live cursors. A cursor that lags beyond the cache reads from disk. Users get only
 * copies of its bytes, so cursors need not verify them again.
 */
export class TailCache {
  /** Incremented by `clear()`. A read from an earlier generation may hold truncated or erased entries. */
  generation = 0
  readonly #maxBytes: number
  /** Oldest first. */
  #blocks: EntryBlock[] = []
  #bytes = 0

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes
  }

  /** Copies a commit out of the writer's reusable buffer, for `add()`. `start` is its file offset. */
  copyCommit({ memory, offsets, firstIndex }: FileCommit, start: number, length: number): EntryBlock {
    const copy = allocateMemory(length)
    copy.bytes.set(memory.bytes.subarray(0, length))

    const found = offsets.compact()
    // The writer has just computed these checksums, so they need no verification.
    found.checkedIn = copy.bytes
    return { window: windowOf(copy, start, length), found, firstIndex, isShared: true }
  }

  /** Blocks with entries from `awaited` onward are not evicted, because a cursor is about to read them. */
  add(block: EntryBlock, awaited = Infinity): void {
    // Commits are not cached while there is no tail. find() needs consecutive blocks, so a gap starts the cache anew.
    const previous = this.#blocks.at(-1)
    const leavesGap = previous !== undefined && lastIndexOf(previous) + 1 !== block.firstIndex
    if (leavesGap) this.clear()

    this.#blocks.push(block)
    this.#bytes += block.window.length
    while (this.#isFull() && lastIndexOf(this.#blocks[0]!) < awaited) this.#dropFirst()
  }

  /** Evicts blocks that end before `index`. */
  dropBelow(index: number): void {
    while (this.#blocks.length > 0 && lastIndexOf(this.#blocks[0]!) < index) this.#dropFirst()
  }

  #dropFirst(): void {
    this.#bytes -= this.#blocks.shift()!.window.length
  }

  /** The newest block is retained regardless of its size. */
  #isFull(): boolean {
    const count = this.#blocks.length
    return count > 1 && (this.#bytes > this.#maxBytes || count > sizes.maxTailCacheBlocks)
  }

  /** Returns the block that contains the entry. */
  find(index: number): EntryBlock | undefined {
    const blocks = this.#blocks
    const isCached = blocks.length > 0 && index >= blocks[0]!.firstIndex && index <= lastIndexOf(blocks.at(-1)!)
    return isCached ? blocks[bisect(0, blocks.length, at => blocks[at]!.firstIndex > index) - 1] : undefined
  }

  clear(): void {
    this.generation++
    this.#blocks = []
    this.#bytes = 0
  }
}
