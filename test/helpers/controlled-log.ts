import type { Log } from '../../src/common/backend/log.js'
import type { Encoding } from '../../src/common/types/entries.js'

/** An empty log whose backend is exposed, with fault injection. */
export interface ControlledLog<T, In> {
  readonly log: Log<T, In>
  setDisk(disk: 'ok' | 'held' | 'full' | 'broken'): void
  resume(): Promise<void>
  truncateAfter(index: number): Promise<void>
  truncateBefore(index: number): Promise<void>
  close(): Promise<void>
}

export interface ControlledLogOptions<T, In> {
  encoding: Encoding<In, T>
  highWaterMark?: number
  maxEntryBytes?: number
  maxBatchBytes?: number
  startIndex?: number
}

export type OpenLog = <T, In>(options: ControlledLogOptions<T, In>) => Promise<ControlledLog<T, In>>
