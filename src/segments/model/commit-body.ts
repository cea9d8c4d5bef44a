import type { EntryPositions, Memory } from '../../codec/bytes/memory.js'

/** A commit as it lies in memory, ready but for its frame. */
export interface CommitBody {
  memory: Memory
  /** Position of the commit in `memory`; `end` is behind its last entry. */
  start: number
  end: number
  firstIndex: number
  count: number
  minTimestamp: number
  maxTimestamp: number
  lastTerm: number
  /** Positions of its entries in `memory`. */
  offsets: EntryPositions
}
