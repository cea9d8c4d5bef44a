import { randomBytes } from 'node:crypto'
import type { LogEpoch } from '../../core/backend.js'
import { WalError } from '../../core/errors.js'
import { MemoryCheckpoints } from './memory-checkpoints.js'

/** An entry as it is kept. */
export interface KeptEntry {
  readonly index: number
  readonly term: number
  readonly timestamp: number
  readonly bytes: Buffer
  readonly transactionId: string | undefined
  readonly headers: Readonly<Record<string, string>> | undefined
  /** It is the last of the batch it was written in. */
  readonly endsBatch: boolean
}

/**
 * What is left of a log in memory once it is closed: give it to the next `openMemoryWal`, and entries, epochs and the checkpoints of
 * consumers are there again, as a directory would have them.
 */
export class MemoryStorage {
  /** 32 hex digits, random. */
  readonly logId = randomBytes(16).toString('hex')
  readonly checkpoints = new MemoryCheckpoints()
  epochs: readonly LogEpoch[] = []
  /** Entry `firstIndex` is the first of them. */
  entries: readonly KeptEntry[] = []
  /** Undefined as long as no log was opened on it. */
  firstIndex: number | undefined
  /** The first index of each segment, the active one last. */
  segmentStarts: readonly number[] = []
  #encoding: string | undefined
  #isOpen = false

  /** Throws WAL_LOCKED while another log is open on it, and WAL_MISMATCH for another encoding than that of its entries. */
  acquire(encoding: string): void {
    if (this.#isOpen)
      throw new WalError(
        'WAL_LOCKED',
        'This MemoryStorage is open in another log of this process. Close that one first.',
      )
    this.#encoding ??= encoding
    if (this.#encoding !== encoding) {
      const message = `The entries of this MemoryStorage were written with encoding '${this.#encoding}', not '${encoding}'.`
      throw new WalError('WAL_MISMATCH', message)
    }
    this.#isOpen = true
  }

  /** The log on it is closed, and this is what it leaves. */
  keep(
    entries: Pick<this, 'segmentStarts'> & { firstIndex: number; kept: readonly KeptEntry[] },
    epochs: this['epochs'],
  ): void {
    this.entries = entries.kept
    this.firstIndex = entries.firstIndex
    this.segmentStarts = entries.segmentStarts
    this.epochs = epochs
    this.#isOpen = false
  }
}

/** The epoch after those, which begins at an index. */
export function beginEpoch(epochs: readonly LogEpoch[], startIndex: number): readonly LogEpoch[] {
  const counter = (epochs.at(-1)?.counter ?? 0) + 1
  return [...epochs, { counter, id: randomBytes(8).toString('hex'), startIndex }]
}
