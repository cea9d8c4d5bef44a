import { EntryPositions, type Memory, type ProducerRecord } from '../../codec/bytes/memory.js'
import type { ProducerChange } from '../../common/keys.js'
import { QueuedCommit } from '../../engine/writing/queued-commit.js'
import { releaseArena } from './arena.js'

/** A commit of the file backend, serialized exactly as it will be written to its segment. */
export class FileCommit extends QueuedCommit {
  /** Starts with the commit header, which is filled in just before the write. */
  readonly memory: Memory
  /** Offset after the last entry. */
  end: number
  /** An entry that would end after this offset starts a new commit. */
  readonly limit: number
  minTimestamp = Infinity
  maxTimestamp = -Infinity
  lastTerm = 0
  /** The most that the entries add to the key table of their segment. Counted only under `retention.maxBytes`. */
  keyTableBytes = 0
  /** What the entries or `change` do to the producers. Of consecutive changes of one producer, only the last is kept. */
  readonly producerChanges: ProducerRecord[] = []
  /** Makes this a producer record, which has no entries and is serialized when it is written. */
  change: ProducerChange | undefined
  /** Offsets of the entries in `memory`. */
  readonly offsets: EntryPositions
  /** Whether the commit starts a new segment. */
  readonly rotateBefore: boolean
  /** While a write reads from `memory`, the buffer must not be reused, even if the log has failed. */
  isInFlight = false
  #isReleased = false

  constructor(
    memory: Memory,
    layout: { prefix: number; limit: number; capacity: number },
    origin: { firstIndex: number; rotateBefore: boolean; acceptedAt: number },
  ) {
    super(origin.firstIndex, origin.acceptedAt)
    this.memory = memory
    this.end = layout.prefix
    this.limit = layout.limit
    this.offsets = new EntryPositions(layout.capacity)
    this.rotateBefore = origin.rotateBefore
  }

  get bytes(): number {
    return this.end
  }

  get hasProducer(): boolean {
    return this.producerChanges.length > 0
  }

  override release(): void {
    if (this.#isReleased || this.isInFlight) return
    this.#isReleased = true
    releaseArena(this.memory)
  }
}
