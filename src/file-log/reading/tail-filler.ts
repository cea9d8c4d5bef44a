import { ENDS_BATCH } from '../../codec/bytes/memory.js'
import { sizes } from '../../core/tuning.js'
import { findSegment, type Segment } from '../../segments/model/segment.js'
import { BlockSource } from './block-source.js'
import type { ReadSide } from './read-side.js'
import { type EntryBlock, lastIndexOf } from './tail-cache.js'

/**
 * Fills the tail cache of a follower, so that its tails read and verify each commit once. It reports no errors. After one,
 * and for stubs, truncated entries or a partial batch, each cursor reads for itself.
 */
export class TailFiller {
  readonly #side: ReadSide
  readonly #source: BlockSource
  /** Earlier entries have been cached or declined. */
  #next = 0
  /** The value of `TailCache.clears` that `#next` and `#source` belong to. */
  #clears = 0
  #reading: Promise<void> | undefined
  /** Only a cursor can get past corruption. Another attempt would scan up to it again, for every commit. */
  #unreadable: Segment | undefined

  constructor(side: ReadSide) {
    const { windowBytes, liveWindowBytes: targetBytes } = sizes
    this.#side = side
    this.#source = new BlockSource(side, { windowBytes, targetBytes, reusesBuffers: false })
  }

  /** Works toward caching the committed entry `index`. Returns undefined if the cursor must read it. */
  load(index: number, isCaughtUp: boolean): 'again' | Promise<void> | undefined {
    const { state, tailCache, liveCursors } = this.#side
    if (this.#reading !== undefined) return index === this.#next ? this.#reading : undefined
    if (this.#clears !== tailCache.clears) this.#next = 0
    const isLeading = index === this.#next || (index > this.#next && isCaughtUp)
    const segment = isLeading && liveCursors.size > 1 ? findSegment(state.segments, index) : undefined
    if (segment === undefined || segment === this.#unreadable) return undefined

    if (index !== this.#next) this.#source.restart()
    this.#next = index
    this.#clears = tailCache.clears
    const block = this.#source.nextInline(index, false)
    if (block !== undefined) return this.#add(block, segment.lastIndex) ? 'again' : undefined

    const read = this.#source.next({ segment, index, lastIndex: Infinity }).catch(() => undefined)
    this.#reading = read.then(block => {
      this.#reading = undefined
      this.#source.release()
      if (block === undefined) this.#unreadable = segment
      if (this.#clears === tailCache.clears) this.#add(block, segment.lastIndex)
    })
    return this.#reading
  }

  #add(block: EntryBlock | undefined, segmentEnd: number): boolean {
    const { state, tailCache, liveCursors } = this.#side
    const isUsable =
      block !== undefined &&
      !state.isClosed &&
      lastIndexOf(block) <= Math.min(segmentEnd, state.committedIndex) &&
      (block.found.slots[block.found.count - 1]! & ENDS_BATCH) !== 0 &&
      !state.format.hasStubs?.(block.window, block.found)
    if (!isUsable) {
      this.#source.restart()
      this.#next = state.committedIndex + 1
      return false
    }

    let unread = Infinity
    liveCursors.forEach(({ nextIndex }) => {
      if (nextIndex < unread) unread = nextIndex
    })
    tailCache.dropBelow(unread)
    tailCache.add({ window: block.window, found: block.found, firstIndex: block.firstIndex, isShared: true })
    this.#next = lastIndexOf(block) + 1
    this.#clears = tailCache.clears
    return true
  }
}
