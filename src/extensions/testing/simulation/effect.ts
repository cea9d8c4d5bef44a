import type { Disk } from './disk.js'
import type { SimulatedOperation } from './operation.js'
import type { Random } from './random.js'

/** The effect of an operation on the disk when it completes, and when it is interrupted or fails. */
export interface Effect<T = unknown> {
  apply(disk: Disk): T
  /** Applies it as unsynced changes, of which a power loss keeps any part. Defaults to `apply`. */
  powerLoss?(disk: Disk): void
  /** The effect if the process is killed during it. Default: all or nothing. */
  kill?(disk: Disk, random: Random): void
  /** The effect if it fails. Default: none. */
  fail?(disk: Disk, random: Random): void
  /** Like `apply`, but transfers at most `length` bytes. */
  short?(disk: Disk, length: number): T
  /** The byte range that it modifies, to detect overlapping concurrent writes. */
  range?: { file: number; from: number; to: number }
}

/** An operation that has not been numbered yet. */
export type Call = Omit<SimulatedOperation, 'number'>

/** The parts of the file system that an open file uses. */
export interface FileHost {
  perform<T>(call: Call, effect: Effect<T>): Promise<T>
  performSync<T>(call: Call, effect: Effect<T>): T
  nextSequence(): number
  freeBytes(disk: Disk): number
}
