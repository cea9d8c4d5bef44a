import type { EventEmitter } from 'node:events'
import { SUPPORTS_ALL } from '../../core/capabilities.js'
import type { Encoding, WalEvents } from '../../core/types.js'
import type { Clock } from '../../util/clock.js'
import type { MemoryStorage } from './memory-storage.js'

export interface MemoryLogOptions<T, In> {
  encoding: Encoding<In, T>
  highWaterMark?: number
  maxEntryBytes?: number
  maxBatchBytes?: number
  startIndex?: number
  storage?: MemoryStorage
  clock?: Clock
  events?: EventEmitter<WalEvents>
  /** Ends what stands on the log: consumers store their positions. */
  release?: () => Promise<void>
}

/** What the disk of a log in memory does from now on: as it should, commit nothing, have no space, fail the next commit. */
export type MemoryDisk = 'ok' | 'held' | 'full' | 'broken'

/** Everything but what needs a directory. */
export const MEMORY_SUPPORT = Object.freeze({ ...SUPPORTS_ALL, backup: false })
