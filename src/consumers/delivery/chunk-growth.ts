import type { ChunkRoom } from '../../core/backend.js'
import { sizes } from '../../core/tuning.js'
import type { RunOptions } from '../../core/types/consumers.js'
import type { Chunk } from '../../core/types/reading.js'
import type { ConsumerState } from '../state/state.js'

type Limits = Pick<RunOptions<unknown>, 'chunkMaxBytes' | 'chunkMaxEntries' | 'handlerTimeoutMs'>

interface LastChunk {
  /** The number of indexes that it covers, and their stored size. Both include filtered entries. */
  readonly entries: number
  readonly bytes: number
  readonly wasCaughtUp: boolean
}

/**
 * Decides how large the chunks of a sequential run must be, so that its backlog shrinks.
 *
 * A cursor delivers a backlog in small chunks, which end with their segment. That saves memory, but a sink with a fixed
 * cost per call could then be slower than the writer, although it had kept up before. So if more than half a chunk
 * arrives while one is delivered, the reader extends the next one to twice its size.
 *
 * The size stays until the run has caught up, because a source that writes in bursts is idle during most calls.
 */
export class ChunkGrowth<T> {
  readonly #state: ConsumerState<T>
  readonly #limits: Limits
  /** The size up to which a chunk is extended. One that the cursor delivers larger stays as it is. */
  #bytes = 0
  #last: LastChunk | undefined
  /**
   * The end of the log when the last read started. Entries that arrive during a read count too, because nothing can be
   * committed, or noticed by a follower, while a synchronous handler blocks the event loop.
   */
  #countedIndex = 0
  /** Monotonic time at which the last call started, or at which the last chunk was read if it had no call. */
  #calledAt = 0

  constructor(state: ConsumerState<T>, limits: Limits) {
    this.#state = state
    this.#limits = limits
  }

  /** Adjusts the size to what has happened since the last read. */
  beforeRead(): void {
    const { log, clock } = this.#state
    const arrived = log.committedIndex - this.#countedIndex
    this.#countedIndex = log.committedIndex
    const last = this.#last
    if (last === undefined) return
    this.#last = undefined

    const { chunkMaxBytes = sizes.chunkBytes, handlerTimeoutMs = Infinity } = this.#limits
    if (last.wasCaughtUp) this.#bytes = 0
    if (arrived > last.entries / 2) this.#bytes = Math.min(Math.max(this.#bytes, 2 * last.bytes), chunkMaxBytes)

    // On a slow link, the time of a call grows with its size. At the last speed, it must end within half its timeout.
    const callMs = clock.monotonic() - this.#calledAt
    if (last.bytes > 0) this.#bytes = Math.min(this.#bytes, last.bytes * (handlerTimeoutMs / 2 / callMs))
  }

  /** Called for the chunk that the cursor has delivered, and for each one that extends it. */
  afterRead({ firstIndex, lastIndex }: Chunk<T>, bytes: number): void {
    const { log, clock } = this.#state
    // The entries that an idle run has waited for say nothing about its speed.
    const hasWaited = this.#last === undefined && firstIndex > this.#countedIndex
    if (hasWaited) this.#countedIndex = log.committedIndex
    this.#last = {
      entries: (this.#last?.entries ?? 0) + lastIndex - firstIndex + 1,
      bytes: (this.#last?.bytes ?? 0) + bytes,
      wasCaughtUp: lastIndex >= log.committedIndex,
    }
    this.#calledAt = clock.monotonic()
  }

  /** How much the reader should add to the chunk that it has just read, if anything. */
  get room(): ChunkRoom | undefined {
    const { entries, bytes, wasCaughtUp } = this.#last!
    const { chunkMaxEntries = Infinity } = this.#limits
    if (wasCaughtUp || bytes >= this.#bytes || entries >= chunkMaxEntries) return undefined
    return { entries: chunkMaxEntries - entries, bytes: this.#bytes - bytes }
  }

  onCall(): void {
    this.#calledAt = this.#state.clock.monotonic()
  }
}
