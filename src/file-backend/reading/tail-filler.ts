import { ENDS_BATCH } from '../../codec/bytes/memory.js'
import type { Segment } from '../../segments/model/segment.js'
import { deferred } from '../../util/waiters.js'
import type { BlockSource, ReadRequest } from './block-source.js'
import type { ReadSide } from './read-side.js'
import { type EntryBlock, lastIndexOf } from './tail-cache.js'

/**
 * Fills the tail cache of a follower, so that its tails read and verify each commit once.
 *
 * The first tail that needs a new commit *leads*: it reads as it would alone, and its block is cached. Other tails that
 * need the same entry wait for that one read, but never for the leader's retries or for its reader. If the read fails
 * or its block cannot be shared, each tail reads for itself and handles its own errors, until the next commit.
 */
export class TailFiller {
  readonly #side: ReadSide
  /** Earlier entries have been cached or left to each tail. It applies only to this generation of the cache. */
  #next = { index: 0, generation: 0 }
  #pending: { index: number; done: Promise<void> } | undefined

  constructor(side: ReadSide) {
    this.#side = side
  }

  /** If a leader is reading from `index`, returns a promise for the end of that read. It never rejects. */
  pendingRead(index: number): Promise<void> | undefined {
    return this.#pending?.index === index ? this.#pending.done : undefined
  }

  /** Any tail can continue the cache. Only one that has caught up can start it, because a backlog is rarely shared. */
  mayLead(index: number, isCaughtUp: boolean): boolean {
    const { liveCursors, tailCache } = this.#side
    if (liveCursors.size < 2 || this.#pending !== undefined) return false
    const next = this.#next.generation === tailCache.generation ? this.#next.index : 0
    return index === next || (index > next && isCaughtUp)
  }

  /** Like `source.next(request)`, and caches the block if possible. */
  async read(source: BlockSource, request: ReadRequest): Promise<EntryBlock | undefined> {
    const { state, tailCache } = this.#side
    const { generation } = tailCache
    const done = deferred<void>()
    this.#pending = { index: request.index, done: done.promise }
    // Otherwise, after a failure, the waiting tails would lead one at a time, and each would wait for all before it.
    this.#next = { index: state.committedIndex + 1, generation }
    try {
      const block = await source.next(request)
      const isCurrent = generation === tailCache.generation
      return block !== undefined && isCurrent ? this.#add(source, block) : block
    } finally {
      this.#pending = undefined
      done.resolve()
    }
  }

  /** Caches the block that `source` has just read, if possible. Returns the block that the leader should use. */
  #add(source: BlockSource, block: EntryBlock): EntryBlock {
    const { tailCache, liveCursors } = this.#side
    const end = source.copyPosition()
    if (end === undefined || !this.#canShare(block, end.segment)) return block

    let unread = Infinity
    liveCursors.forEach(({ nextIndex }) => {
      if (nextIndex < unread) unread = nextIndex
    })
    tailCache.dropBelow(unread)

    const shared = { ...block, isShared: true, end }
    tailCache.add(shared)
    this.#next = { index: lastIndexOf(block) + 1, generation: tailCache.generation }
    return shared
  }

  /** Readers expect a cached block to be like a writer's: whole batches, all of whose entries belong to the log. */
  #canShare(block: EntryBlock, segment: Segment): boolean {
    const { format, committedIndex } = this.#side.state
    const { window, found } = block
    // Truncated entries remain in the file.
    if (lastIndexOf(block) > Math.min(segment.lastIndex, committedIndex)) return false
    if (lastIndexOf(block) >= this.#side.corruptSegments.nextCorruptIndex(segment, block.firstIndex)) return false
    // A tail with a larger `chunkMaxBytes` may be able to deliver the batch in one chunk.
    if ((found.slots[found.count - 1]! & ENDS_BATCH) === 0) return false
    // A follower must refresh its state before it trusts a stub.
    return !format.hasStubs?.(window, found)
  }
}
