import { filterBlocksFor } from '../../codec/keys/bloom-filter.js'
import { HashedKey, isHigherKey } from '../../codec/keys/hashed-key.js'
import { MergedFilter } from '../../codec/keys/merged-filter.js'
import type { StoredKeyTable } from '../../codec/keys/stored-key-table.js'
import { sizes } from '../../common/tuning.js'
import { isOutOfDescriptors } from '../../file-system/errno.js'
import type { Segment } from '../../segments/model/segment.js'
import { nextTurn } from '../../util/timers.js'
import type { KeyFiles } from './key-files.js'
import type { Slot } from './key-slot.js'

/** Bounds the time that close() waits for a merge. */
const MAX_MERGED_KEYS = 1 << 22

interface KeyFiltersHost {
  readonly files: KeyFiles
  readonly logId: string
  readonly isWriter: boolean
  slots(): readonly Slot[]
  /** Makes the next lookup rebuild a table whose file is corrupt. */
  rebuild(slot: Slot, error: unknown): void
}

/**
 * Rules out the segments that lack a key, so that the cost of a new key hardly grows with the log. Each table has a Bloom
 * filter. Once lookups have asked many of those, they get two shortcuts:
 *
 * - A *ceiling* is the highest key so far. A rising id is above it, and needs no filter.
 * - A *merged filter* stands for several segments. Every 8th segment has one for the last 8, every 64th for the last 64,
 *   and so on. A writer stores it, because a short job would never earn back the time of a merge.
 *
 * Both stay true while a log is open, because a sealed segment can only lose keys. The exception is a restore under a
 * follower, which calls reset().
 */
export class KeyFilters {
  readonly #host: KeyFiltersHost
  readonly #mergeKey: HashedKey
  #probes = 0
  /** Never rejects. */
  #merging: Promise<void> | undefined
  #isClosing = false

  constructor(host: KeyFiltersHost) {
    this.#host = host
    this.#mergeKey = new HashedKey(host.logId)
  }

  /** The position of the newest slot up to `last` that may have the key, or -1. */
  findCandidate(slots: readonly Slot[], last: number, key: HashedKey): number {
    if (this.#probes > sizes.probesPerMerge) this.#shortenLookups(slots, key)
    let isBelowCeiling = false
    for (let i = last; i >= 0; i--) {
      const slot = slots[i]!
      const { ceiling } = slot
      if (ceiling !== undefined && !isBelowCeiling) {
        if (isHigherKey(key.bytes, 0, ceiling, 0)) return -1
        isBelowCeiling = true
      }

      if (slot.merged === 'unloaded') this.#load(slot)
      const { segment, merged, stored, building } = slot
      if (typeof merged === 'object' && merged.filter.lacks(key)) i -= merged.before
      else if (stored !== undefined) {
        this.#probes++
        if (!stored.lacks(key)) return i
      } else if (!segment.isEmpty) {
        // The caller completes a table, and saves that of a sealed segment.
        const isReady = building !== undefined && building.scanner.nextIndex > segment.lastIndex
        if (!isReady || (segment.sealed && !building.isSaving) || !building.memtable.lacks(key)) return i
      }
    }
    return -1
  }

  /** Ceilings cost one small read for each table. If the keys are rising, they make a merge needless. */
  #shortenLookups(slots: readonly Slot[], key: HashedKey): void {
    this.#probes = 0
    let ceiling: Buffer = Buffer.alloc(1)
    try {
      for (const slot of slots) {
        slot.ceiling ??= slot.stored?.highestKey(ceiling)
        if (slot.ceiling === undefined) break
        ceiling = slot.ceiling
      }
    } catch {
      // A lookup that needs the unreadable table rebuilds it.
    }
    if (ceiling.length > 1 && isHigherKey(key.bytes, 0, ceiling, 0)) return
    this.#merging ??= this.#mergeMissing().finally(() => (this.#merging = undefined))
  }

  /** Call this when the segments from position `from` on have changed. */
  update(slots: readonly Slot[], from = 0): void {
    for (const slot of slots.slice(from)) {
      if (!slot.segment.sealed) slot.merged = slot.ceiling = undefined
      else if (tierOf(slot.segment) > 1) slot.merged ??= 'unloaded'
    }
  }

  reset(slots: readonly Slot[]): void {
    for (const slot of slots) slot.merged = slot.ceiling = undefined
    this.update(slots)
  }

  /** A writer completes one filter, or a short job would never store any. */
  async close(): Promise<void> {
    this.#isClosing = true
    await this.#merging
  }

  // ---- Merged filters

  #load(slot: Slot): void {
    slot.merged = 'missing'
    const filter = this.#host.files.readFilter(slot)
    if (filter !== undefined) this.#adopt(slot, filter)
  }

  /** Returns false unless the filter was built from the tables that the segments have now. */
  #adopt(slot: Slot, filter: MergedFilter): boolean {
    const parts = this.#slotsFrom(slot, filter.segmentCount)
    if (!filter.covers(parts.map(part => this.#host.files.tableOf(part)))) return false
    slot.merged = { filter, before: parts.length - 1 }
    return true
  }

  /** The slot and its predecessors, newest first. Empty if the log no longer has the slot. */
  #slotsFrom(slot: Slot, count: number): Slot[] {
    const slots = this.#host.slots()
    const end = slots.indexOf(slot) + 1
    return slots.slice(Math.max(0, end - count), end).reverse()
  }

  /** Starts with the highest tier, which saves the most. */
  async #mergeMissing(): Promise<void> {
    await nextTurn()
    const missing = this.#host.slots().filter(({ merged }) => merged === 'missing')
    for (const slot of missing.sort((a, b) => tierOf(b.segment) - tierOf(a.segment))) {
      // The writer may have stored it for a follower, or its tables may have been rebuilt.
      this.#load(slot)
      if (slot.merged !== 'missing') continue

      const parts = this.#partsOf(slot)
      if (parts.length < 2) continue
      const filter = await this.#merge(parts)
      if (filter !== undefined && this.#adopt(slot, filter)) this.#host.files.saveFilter(slot, filter)
      if (this.#isClosing) return
    }
  }

  /** Empty unless all have a stored table. That is not so until an erasure is durable. */
  #partsOf(slot: Slot): Part[] {
    const parts: Part[] = []
    let keyCount = 0
    for (const part of this.#slotsFrom(slot, tierOf(slot.segment))) {
      const table = this.#host.files.tableOf(part)
      if (table === undefined) return []
      keyCount += table.maxKeyCount
      if (keyCount > MAX_MERGED_KEYS) break
      parts.push({ slot: part, table })
    }
    return parts
  }

  async #merge(parts: readonly Part[]): Promise<MergedFilter | undefined> {
    const host = this.#host
    const filter = new MergedFilter(filterBlocksFor(parts.reduce((sum, { table }) => sum + table.maxKeyCount, 0)))
    for (const { slot, table } of parts) {
      try {
        for (const _ of filter.add(table, this.#mergeKey)) {
          await nextTurn()
          if (this.#isClosing && !host.isWriter) return undefined
          // Retention has deleted this segment and the older ones.
          if (!host.slots().includes(slot)) return filter
          if (slot.stored !== table) return undefined
        }
      } catch (error) {
        if (!isOutOfDescriptors(error)) host.rebuild(slot, error)
        return undefined
      }
    }
    return filter
  }
}

interface Part {
  readonly slot: Slot
  readonly table: StoredKeyTable
}

/** The most segments that the merged filter of this one covers. 1 if it has none. */
function tierOf({ id }: Segment): number {
  let count = 1
  while (id > 0 && id % (count * sizes.filterTierFactor) === 0) count *= sizes.filterTierFactor
  return count
}
