import type { EntryFields } from '../codec/record/format.js'
import { WalError } from '../core/errors.js'
import { CommitBuilder, type CommitBuilderConfig, type PreparedBatch } from '../log/writing/commit-builder.js'
import { QueuedCommit } from '../log/writing/queued-commit.js'
import type { Clock } from '../util/clock.js'
import {
  FRAME_HEADER_BYTES,
  FrameWriter,
  frameEntryBytes,
  KIND_ENTRIES,
  type LogEnd,
  MESSAGE_OVERHEAD_BYTES,
} from './frame.js'

/** The server's default limit for an atomic batch. */
const MAX_BATCH_MESSAGES = 1000
const INITIAL_FRAME_BYTES = 4096

export interface FrameLimits {
  logSeed: number
  /** A commit accepts further entries up to this size. */
  frameBytes: number
  /** A batch that exceeds this size is split into several frames. A larger entry gets a frame of its own. */
  messageBytes: number
}

/** A commit of the JetStream backend: one frame, or several that are published as an atomic batch. */
export class PendingFrames extends QueuedCommit {
  readonly frames: FrameWriter[] = []

  get bytes(): number {
    let bytes = 0
    for (const frame of this.frames) bytes += frame.length
    return bytes
  }

  /** Completes the frames for publishing after `previous`. Called again if the commit is resent after a pause. */
  seal(previous: LogEnd, epochId: string): { messages: Buffer[]; end: LogEnd } {
    let end = previous
    const messages = this.frames.map((frame, part) => {
      const { count } = frame
      const firstIndex = end.nextIndex
      end = {
        nextIndex: firstIndex + count,
        lastTerm: frame.resolveTerms(end.lastTerm),
        maxTimestamp: Math.max(end.maxTimestamp, frame.maxTimestamp),
        offset: end.offset + frame.length + MESSAGE_OVERHEAD_BYTES,
      }
      const hasMore = part < this.frames.length - 1
      return frame.seal({ kind: KIND_ENTRIES, part, hasMore, epochId, firstIndex, count, ...end })
    })
    return { messages, end }
  }
}

/** Serializes entries into frames. */
export class FrameBuilder extends CommitBuilder<PendingFrames> {
  readonly #limits: FrameLimits
  readonly #clock: Clock

  constructor(config: CommitBuilderConfig<PendingFrames>, lastTerm: number, limits: FrameLimits) {
    super(config, lastTerm)
    this.#limits = limits
    this.#clock = config.clock
  }

  protected writeEntry(index: number, payload: Uint8Array, term: number, timestamp: number, flags: number) {
    const commit = this.#reserve(index, frameEntryBytes(payload, false))
    this.#write(commit, { index, term, timestamp, flags, transactionId: undefined }, payload)
    return commit
  }

  protected writeBatch({ firstIndex, payloads, terms, timestamps, flags, transactionId }: PreparedBatch) {
    const commit = this.#reserve(firstIndex, this.#batchBytes(payloads, transactionId !== undefined))
    for (let i = 0; i < payloads.length; i++) {
      const fields = {
        index: firstIndex + i,
        term: terms[i]!,
        timestamp: timestamps[i]!,
        flags: flags[i]!,
        transactionId,
      }
      this.#write(commit, fields, payloads[i]!)
    }
    return commit
  }

  #batchBytes(payloads: readonly Uint8Array[], inTransaction: boolean): number {
    const { messageBytes } = this.#limits
    let total = 0
    let messages = 0
    let free = 0
    for (const payload of payloads) {
      const bytes = frameEntryBytes(payload, inTransaction)
      if (bytes > free) {
        messages++
        free = messageBytes - FRAME_HEADER_BYTES
      }
      free -= bytes
      total += bytes
    }
    if (messages <= MAX_BATCH_MESSAGES) return total
    const message = `Batch needs ${messages} messages of ${messageBytes} bytes, but JetStream stores at most ${MAX_BATCH_MESSAGES} atomically. Split the batch or raise max_payload.`
    throw new WalError('WAL_BATCH_TOO_LARGE', message)
  }

  #reserve(firstIndex: number, bytes: number): PendingFrames {
    const { frameBytes, messageBytes, logSeed } = this.#limits
    if (this.openCommit !== undefined && this.openCommit.bytes + bytes <= frameBytes) return this.openCommit
    const commit = new PendingFrames(firstIndex, this.#clock.monotonic())
    const capacity = Math.min(messageBytes, Math.max(INITIAL_FRAME_BYTES, FRAME_HEADER_BYTES + bytes))
    commit.frames.push(new FrameWriter(capacity, logSeed))
    return this.startCommit(commit)
  }

  #write(commit: PendingFrames, fields: EntryFields, payload: Uint8Array): void {
    const { messageBytes, logSeed } = this.#limits
    const { frames } = commit
    const bytes = frameEntryBytes(payload, fields.transactionId !== undefined)
    const { count, length } = frames.at(-1)!
    if (count > 0 && length + bytes > messageBytes) frames.push(new FrameWriter(messageBytes, logSeed))
    frames.at(-1)!.addEntry(fields, payload)
    commit.count++
  }
}
