import type { ReadableLog } from '../../common/backend/log.js'
import type { WalError } from '../../common/errors.js'
import type { History } from '../../common/history.js'
import { firstUnprocessed, type Position } from '../../common/position.js'
import type { Checkpoint } from './checkpoint.js'
import type { CheckpointWriter } from './checkpoint-writer.js'
import type { ReadPosition } from './position.js'
import type { StoredRecord } from './stored-record.js'

interface BacklogConfig {
  log: ReadableLog<unknown>
  history: History
  checkpoint: Pick<Checkpoint, 'current'>
  checkpointWriter: Pick<CheckpointWriter, 'lacksSyncedPosition'>
  stored: Pick<StoredRecord, 'position' | 'unconfirmed' | 'error'>
  position: Pick<ReadPosition<unknown>, 'processedIndex'>
}

/** Computes which entries a consumer still needs, from its positions in memory and in the store. */
export class Backlog {
  readonly #config: BacklogConfig
  #isHistoryReadable = true

  constructor(config: BacklogConfig) {
    this.#config = config
  }

  /** The first index that may be delivered, now or after a crash. */
  heldFrom(): number {
    const { log, stored, checkpointWriter } = this.#config
    if (stored.error !== undefined || checkpointWriter.lacksSyncedPosition) return log.firstIndex
    return Math.min(
      this.pendingFrom(),
      this.firstUnprocessed(stored.position),
      this.firstUnprocessed(stored.unconfirmed),
    )
  }

  /** See `RetentionHold.pendingFrom`. */
  pendingFrom(): number {
    const { position, checkpoint } = this.#config
    return Math.min(position.processedIndex() + 1, this.firstUnprocessed(checkpoint.current))
  }

  /** Total size of the segments that contain unprocessed entries. */
  heldBytes(): number {
    const { log } = this.#config
    const from = this.heldFrom()
    if (log.bytesFrom !== undefined) return log.bytesFrom(from)
    return log.segmentInfos().reduce((sum, { lastIndex, bytes }) => sum + (lastIndex >= from ? bytes : 0), 0)
  }

  /** The first entry that a reader at `position` has yet to process. Never throws. */
  firstUnprocessed(position: Position | undefined): number {
    const { log, history } = this.#config
    if (position === undefined) return Infinity
    try {
      if (this.#isHistoryReadable) return firstUnprocessed(position, history.epochs)
    } catch (error) {
      // Old epochs are read from segments. Until such a read succeeds, the position is unknown.
      if ((error as WalError).code !== 'WAL_CORRUPT') return log.firstIndex
      // A corrupt segment must not stop retention, and the next read reports it.
      this.#isHistoryReadable = false
    }
    return position.index + 1
  }
}
