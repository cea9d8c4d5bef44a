import { sizes } from '../../core/tuning.js'
import { bisect } from '../../util/arrays.js'
import type { Span } from './range.js'

/** A block that is not sorted is split at the median of at most this many of its keys. */
const SAMPLE_KEYS = 128

interface Keyed {
  readonly key: string
}

interface Block<Member> {
  /** No key of this block is lower, and every key of an earlier block is. */
  start: string
  readonly members: Map<string, Member>
  /** Set by the first ordered read of the block, so that keys which nobody reads in order are never sorted. */
  sorted: Member[] | undefined
}

/**
 * Objects by their key, with ordered reads. It is a B+ tree of two levels, whose leaves are hash tables. One `Map` for all
 * keys would stop the process each time it grows, hold at most 2^24 of them, and need a sort of all for an ordered read.
 */
export class SortedMap<Member extends Keyed> {
  /** In ascending order. The first starts at ''. A block is empty only if it is the only one. */
  readonly #blocks: Block<Member>[] = [{ start: '', members: new Map(), sorted: undefined }]
  /** The key of the last search, and what that has found. A step usually sets the key that it has just read. */
  #key: string | undefined
  #at = 0
  #member: Member | undefined

  get(key: string): Member | undefined {
    if (key !== this.#key) {
      this.#key = key
      this.#at = this.#blockOf(key)
      this.#member = this.#blocks[this.#at]!.members.get(key)
    }
    return this.#member
  }

  /** Adds the member, or replaces the one with its key. */
  set(member: Member): void {
    const at = this.#blockToChange(member.key)
    const { members, sorted } = this.#blocks[at]!
    const sizeBefore = members.size
    members.set(member.key, member)
    if (members.size === sizeBefore) {
      if (sorted !== undefined) sorted[countBelow(sorted, member.key)] = member
      return
    }

    sorted?.splice(countBelow(sorted, member.key), 0, member)
    if (members.size >= (sorted === undefined ? sizes.stateBlockKeys : sizes.stateSortedKeys)) this.#split(at)
  }

  delete(key: string): void {
    const at = this.#blockToChange(key)
    const { members, sorted } = this.#blocks[at]!
    if (!members.delete(key)) return

    sorted?.splice(countBelow(sorted, key), 1)
    if (members.size === 0 && this.#blocks.length > 1) this.#remove(at)
  }

  /** Visits the members in the span, until `visit` returns false. It must not change the map. */
  forEach({ start, end, reverse, isUnordered }: Span, visit: (member: Member) => boolean): void {
    const blocks = this.#blocks
    if (isUnordered) {
      for (const { members } of blocks) for (const member of members.values()) if (!visit(member)) return
      return
    }

    const from = reverse ? end : start
    for (let at = from === undefined ? blocks.length - 1 : this.#blockOf(from); ; at += reverse ? -1 : 1) {
      // Only the half in which the read begins is split again, so a short read sorts one small block.
      while (blocks[at]!.members.size >= sizes.stateSortedKeys) {
        this.#split(at)
        if (from === undefined || blocks[at + 1]!.start <= from) at++
      }

      const block = blocks[at]!
      block.sorted ??= [...block.members.values()].sort(byKey)
      const { sorted } = block
      const low = countBelow(sorted, start)
      const high = end === undefined ? sorted.length : countBelow(sorted, end)
      for (let i = 0; i < high - low; i++) if (!visit(sorted[reverse ? high - 1 - i : low + i]!)) return

      const isLast = reverse ? low > 0 || at === 0 : high < sorted.length || at === blocks.length - 1
      if (isLast) return
    }
  }

  /**
   * In no particular order. The map may change meanwhile, and a key that is added or deleted then may come up or not.
   * It yields no members, because those could have been replaced by the time they come up.
   */
  *keys(): Generator<string> {
    for (let start: string | undefined = ''; start !== undefined; ) {
      const at = this.#blockOf(start)
      start = this.#blocks[at + 1]?.start
      yield* [...this.#blocks[at]!.members.keys()]
    }
  }

  #blockToChange(key: string): number {
    const at = key === this.#key ? this.#at : this.#blockOf(key)
    this.#key = undefined
    return at
  }

  /** This runs for most calls of a step, and the callback of bisect() would double its cost. */
  #blockOf(key: string): number {
    const blocks = this.#blocks
    let low = 0
    for (let high = blocks.length - 1; low < high; ) {
      const middle = (low + high + 1) >> 1
      if (blocks[middle]!.start > key) high = middle - 1
      else low = middle
    }
    return low
  }

  #split(at: number): void {
    const { members, sorted } = this.#blocks[at]!
    const stride = Math.ceil(members.size / SAMPLE_KEYS)
    const sample = sorted ?? [...members.values()].filter((_, i) => i % stride === 0).sort(byKey)
    const middle = sample.length >> 1
    const upper = { start: sample[middle]!.key, members: new Map<string, Member>(), sorted: sorted?.splice(middle) }
    members.forEach((member, key) => {
      if (key < upper.start) return
      upper.members.set(key, member)
      members.delete(key)
    })
    this.#blocks.splice(at + 1, 0, upper)
    this.#key = undefined
  }

  #remove(at: number): void {
    this.#blocks.splice(at, 1)
    this.#blocks[0]!.start = ''
  }
}

function byKey(a: Keyed, b: Keyed): number {
  return a.key < b.key ? -1 : 1
}

function countBelow(sorted: readonly Keyed[], key: string): number {
  return bisect(0, sorted.length, i => sorted[i]!.key >= key)
}
