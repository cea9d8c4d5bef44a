export interface Payload {
  id: number
  filler: string
}

export interface Item {
  /** Unlike an index, it is never used again. */
  readonly id: number
  readonly index: number
  readonly key: string
  /** The entry that it was appended after. */
  readonly previous: Item | undefined
  mayBeErased: boolean
  isDeletion?: boolean
}

/**
 * Everything that was ever appended, as a tree: each truncation and each restore starts a branch. A tail must stay on
 * one path, so the oracles need not know when the follower has noticed a change.
 */
export class History {
  readonly byId: Item[] = []
  /** The path that the log is on, by index minus one. Includes the entries that were deleted from the start. */
  items: Item[] = []
  /** What a completed compaction has erased from the current log. */
  erased = new Set<Item>()

  add(key: string): Item {
    const { byId, items } = this
    const item = { id: byId.length, index: items.length + 1, key, previous: items.at(-1), mayBeErased: false }
    byId.push(item)
    items.push(item)
    return item
  }
}
