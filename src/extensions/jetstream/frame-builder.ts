import { type EntryFields, FLAG_HAS_KEY } from '../../codec/record/format.js'
import { SPLIT_ADVICE, WalError } from '../../common/errors.js'
import { MAX_LETTER_HEADER_BYTES } from '../../common/letter-headers.js'
import { CommitBuilder, type CommitBuilderConfig, type PreparedBatch } from '../../engine/writing/commit-builder.js'
import { QueuedCommit } from '../../engine/writing/queued-commit.js'
import type { Clock } from '../../util/clock.js'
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
/** A batch with keys is split into frames of at least this fraction of it, which keeps it within that limit. */
const MIN_FRAME_SHARE = 1 / 250
const MIN_SPLIT_BYTES = 4096
const INITIAL_FRAME_BYTES = 4096

export interface FrameLimits {
  logSeed: number
  /** A commit accepts further entries up to this size. */
  frameBytes: number
  /** The same for a commit with keys, which is also split at this size. Reading a key downloads whole frames. */
  keyedFrameBytes: number
  /** A batch that exceeds this size is split into several frames. A larger entry gets a frame of its own. */
  messageBytes: number
}

/** A commit of the JetStream backend: one frame, or several that are published as an atomic batch. */
export class PendingFrames extends QueuedCommit {
  readonly frames: FrameWriter[] = []
  hasKeys = false

  get bytes(): number {
    let bytes = 0
    for (const frame of this.frames) bytes += frame.length
    return bytes
  }

  /** Completes the frames for publishing after `previous`. Called again if the commit is resent after a pause. */
  seal(previous: LogEnd, epochId: string, revision: number, subject: string): { messages: Buffer[]; end: LogEnd } {
    const overheadBytes = MESSAGE_OVERHEAD_BYTES + Buffer.byteLength(subject)
    let end = previous
    const messages = this.frames.map((frame, part) => {
      const { count } = frame
      const firstIndex = end.nextIndex
      end = {
        nextIndex: firstIndex + count,
        lastTerm: frame.lastTerm,
        maxTimestamp: Math.max(end.maxTimestamp, frame.maxTimestamp),
        offset: end.offset + frame.length + overheadBytes,
      }
      const hasMore = part < this.frames.length - 1
      return frame.seal({ kind: KIND_ENTRIES, part, hasMore, epochId, revision, firstIndex, count, ...end })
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
    if ((flags & FLAG_HAS_KEY) !== 0) {
      // writeBatch() applies the smaller limit for frames with keys.
      const columns = { payloads: [payload], terms: [term], timestamps: [timestamp], flags: [flags] }
      return this.writeBatch({ firstIndex: index, ...columns, transactionId: undefined })
    }
    const commit = this.#reserve(index, frameEntryBytes(payload, false), false)
    this.#write(commit, { index, term, timestamp, flags, transactionId: undefined }, payload, this.#limits.messageBytes)
    return commit
  }

  protected writeBatch({ firstIndex, payloads, terms, timestamps, flags, transactionId }: PreparedBatch) {
    const { messageBytes, keyedFrameBytes } = this.#limits
    const bytes = this.#batchBytes(payloads, transactionId !== undefined)
    const hasKeys = flags.some(entryFlags => (entryFlags & FLAG_HAS_KEY) !== 0)
    const keyedBytes = Math.max(keyedFrameBytes, MIN_SPLIT_BYTES, Math.ceil(bytes * MIN_FRAME_SHARE))
    const splitBytes = hasKeys ? Math.min(messageBytes, keyedBytes) : messageBytes
    const commit = this.#reserve(firstIndex, bytes, hasKeys)
    for (let i = 0; i < payloads.length; i++) {
      const fields = {
        index: firstIndex + i,
        term: terms[i]!,
        timestamp: timestamps[i]!,
        flags: flags[i]!,
        transactionId,
      }
      this.#write(commit, fields, payloads[i]!, splitBytes)
    }
    return commit
  }

  /** A quarter of the server's limit, up to 1 KiB, is kept free for NATS headers, and those need only 160 bytes. */
  protected allowEntriesUpTo(): boolean {
    return this.#limits.messageBytes >= 4 * MAX_LETTER_HEADER_BYTES
  }

  protected assertStorable(payloads: readonly Uint8Array[]): void {
    this.#batchBytes(payloads, false)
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
    const message = `Batch needs ${messages} messages of ${messageBytes} bytes, but JetStream stores at most ${MAX_BATCH_MESSAGES} atomically. Raise max_payload. ${SPLIT_ADVICE}`
    throw new WalError('WAL_BATCH_TOO_LARGE', message)
  }

  #reserve(firstIndex: number, bytes: number, hasKeys: boolean): PendingFrames {
    const { frameBytes, keyedFrameBytes, logSeed } = this.#limits
    let commit = this.openCommit
    const maxBytes = hasKeys || commit?.hasKeys ? keyedFrameBytes : frameBytes
    if (commit === undefined || commit.bytes + bytes > maxBytes) {
      commit = new PendingFrames(firstIndex, this.#clock.monotonic())
      const capacity = Math.max(INITIAL_FRAME_BYTES, Math.min(maxBytes, FRAME_HEADER_BYTES + bytes))
      commit.frames.push(new FrameWriter(capacity, logSeed))
      this.startCommit(commit)
    }
    commit.hasKeys ||= hasKeys
    return commit
  }

  #write(commit: PendingFrames, fields: EntryFields, payload: Uint8Array, splitBytes: number): void {
    const { frames } = commit
    const bytes = frameEntryBytes(payload, fields.transactionId !== undefined)
    const { count, length } = frames.at(-1)!
    if (count > 0 && length + bytes > splitBytes) frames.push(new FrameWriter(splitBytes, this.#limits.logSeed))
    frames.at(-1)!.addEntry(fields, payload)
    commit.count++
  }
}
