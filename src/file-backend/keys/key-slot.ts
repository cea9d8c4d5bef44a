import type { KeyMemtable } from '../../codec/keys/key-memtable.js'
import type { MergedFilter } from '../../codec/keys/merged-filter.js'
import type { StoredKeyTable } from '../../codec/keys/stored-key-table.js'
import type { Segment } from '../../segments/model/segment.js'
import type { EntryScanner } from '../../segments/reading/entry-scanner.js'

/** The key table of one segment: not loaded yet, stored in a file, or being built in memory. */
export class Slot {
  segment: Segment
  stored: StoredKeyTable | undefined
  building: { memtable: KeyMemtable; scanner: EntryScanner; isSaving: boolean } | undefined
  /** Covers this sealed segment and `before` of its predecessors, which may be deleted by now. */
  merged: { filter: MergedFilter; before: number } | 'unloaded' | 'missing' | undefined
  /** The highest key of this sealed segment and all earlier ones. A rising id is above it, and needs no filter. */
  ceiling: Buffer | undefined
  /** The size of the table file, if this process has written it. */
  savedBytes: number | undefined

  constructor(segment: Segment) {
    this.segment = segment
  }
}
