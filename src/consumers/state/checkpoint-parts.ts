import type { CheckpointStore } from '../../common/backend/checkpoint-store.js'
import type { Clock } from '../../util/clock.js'
import { Checkpoint } from './checkpoint.js'
import { CheckpointLoader } from './checkpoint-loader.js'
import { CheckpointWriter, type CheckpointWriterConfig } from './checkpoint-writer.js'
import { StoredRecord } from './stored-record.js'
import { WriteQueue } from './write-queue.js'

export interface CheckpointConfig extends CheckpointWriterConfig {
  store: CheckpointStore
  /** The consumer's name. */
  name: string
  clock: Clock
  /** Called when the in-memory position changes. */
  onChange: () => void
}

/** The parts of one consumer's checkpoint. Each knows only those above it. */
interface CheckpointParts {
  /** What the store has. */
  stored: StoredRecord
  /** When to write. */
  queue: WriteQueue
  /** What the store should have. */
  checkpoint: Checkpoint
  /** From memory to the store. */
  writer: CheckpointWriter
  /** From the store to memory. */
  loader: CheckpointLoader
}

/** Connects the parts, and reads the store. */
export function openCheckpoint(config: CheckpointConfig): CheckpointParts {
  const stored = new StoredRecord(config.store, config.name, config.history.logId)
  const queue: WriteQueue = new WriteQueue(config.clock, () => writer.writeAutomatically())
  const checkpoint = new Checkpoint(stored, queue, config.onChange)
  const writer = new CheckpointWriter(checkpoint, stored, queue, config)
  const loader = new CheckpointLoader(checkpoint, stored, queue, writer)
  loader.load()
  return { stored, queue, checkpoint, writer, loader }
}
