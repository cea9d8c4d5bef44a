import { allocateMemory, ENDS_BATCH, FIRST_OF_COMMIT } from '../../codec/bytes/memory.js'
import { maxTableGrowth } from '../../codec/keys/key-table.js'
import { type EntryFields, FLAG_ENDS_BATCH, type Format } from '../../codec/record/format.js'
import { splitPayload } from '../../codec/record/stored-payload.js'
import type { SizeLimits } from '../../common/backend/admission.js'
import { copyOfHeaders } from '../../common/entry.js'
import { SPLIT_ADVICE, WalError } from '../../common/errors.js'
import type { ProducerChange } from '../../common/keys.js'
import { uncountedBytes } from '../../common/letter-headers.js'
import { sizes } from '../../common/tuning.js'
import type { Assignment } from '../../engine/writing/append-conditions.js'
import { CommitBuilder, type CommitBuilderConfig, type PreparedBatch } from '../../engine/writing/commit-builder.js'
import { writerViolation } from '../../engine/writing/errors.js'
import { BLOCK_BYTES } from '../../file-system/block.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import type { Clock } from '../../util/clock.js'
import { acquireArena } from './arena.js'
import { FileCommit } from './file-commit.js'

/** A commit has room for this many times the entries of the previous one, so a burst soon reaches full arenas. */
const COMMIT_GROWTH = 4

const NO_MEMORY = /* @__PURE__ */ allocateMemory(0)

interface SegmentLimits {
  segmentMaxBytes: number
  segmentMaxEntries: number
  commitMaxBytes: number
  /** `retention.maxBytes`, or Infinity. */
  retentionMaxBytes: number
}

/**
 * Serializes entries into commits for segment files. Each entry is assigned to a segment when it is accepted, so
 * segment boundaries depend only on the limits and not on the timing of group commits.
 */
export class FileCommitBuilder extends CommitBuilder<FileCommit> {
  readonly #store: SegmentStore
  readonly #format: Format
  readonly #limits: SegmentLimits
  readonly #clock: Clock
  /** Reused for every entry. */
  readonly #fields: EntryFields = { index: 0, term: 0, timestamp: 0, flags: 0, transactionId: undefined }
  /** The size that the newest segment will have once all accepted entries are written. */
  #segment: { bytes: number; entries: number }
  #rotateNext = false
  /** The last index before the previous commit. Its entry count is the initial capacity of the next commit. */
  #openedAfter: number

  constructor(config: CommitBuilderConfig<FileCommit>, store: SegmentStore, limits: SegmentLimits) {
    const { active } = store
    super(config, active.end.lastTerm)
    this.#store = store
    this.#format = store.format
    this.#limits = limits
    this.#clock = config.clock
    this.#openedAfter = active.lastIndex
    this.#segment = {
      bytes: active.end.offset - active.contentStart + store.epochRecordBytes,
      entries: active.lastIndex - active.firstIndex + 1,
    }
    // Readers treat an entry that exceeds the limits in its segment's header as corruption.
    if (store.limitsGrew) this.requestRotation()
    if (store.needsNewSegment) this.startSegment()
  }

  override get sizeLimits(): SizeLimits {
    const { maxEntryBytes, maxBatchBytes } = super.sizeLimits
    const maxBytes = this.#limits.retentionMaxBytes
    const diskBytes = (stored: Uint8Array, flags: number) => this.#format.entryBytes(stored, flags)
    return { maxEntryBytes, maxBatchBytes, retention: maxBytes === Infinity ? undefined : { maxBytes, diskBytes } }
  }

  /** The writer starts a new segment before a commit that exceeds the limit in the header of the active one. */
  protected allowEntriesUpTo(bytes: number): boolean {
    this.#store.raiseEntryLimit(bytes)
    return true
  }

  get isRotationRequested(): boolean {
    return this.#rotateNext
  }

  /** Makes the next commit rotate before it is written. */
  requestRotation(): void {
    this.closeCommit()
    this.#rotateNext = true
  }

  /** Records that the next commit will be written to an empty segment. */
  startSegment(): void {
    this.closeCommit()
    this.#rotateNext = false
    this.#segment = { bytes: 0, entries: 0 }
  }

  override restart(term: number): void {
    super.restart(term)
    this.startSegment()
    this.#openedAfter = this.watermarks.lastIndex
  }

  protected override assigned(commit: FileCommit, { lastIndex, keys, producer }: Assignment): void {
    if (this.#store.hasKeys && this.#limits.retentionMaxBytes < Infinity) commit.keyTableBytes += maxTableGrowth(keys)
    if (producer === undefined) return

    // Of consecutive states of one producer, a commit keeps only the last.
    const { producerChanges } = commit
    const last = producerChanges.length - 1
    const isSuperseded = last >= 0 && producerChanges[last]!.change.id === producer.id
    producerChanges[isSuperseded ? last : last + 1] = { index: lastIndex, change: producer }
  }

  /** Queues a producer record after the accepted entries. */
  addProducerChange(change: ProducerChange): FileCommit {
    const firstIndex = this.watermarks.lastIndex + 1
    // Only the size is used, and the framing changes that by a few digits at most.
    const framing = { binding: 0, offset: 0, provenEnd: 0, previousCrc: 0 }
    const bytes = this.#format.encodeProducerRecord(change, firstIndex, framing).bytes.length
    const rotateBefore = this.#rotateNext || this.#segment.bytes + bytes > this.#limits.segmentMaxBytes
    if (rotateBefore) this.startSegment()
    this.#segment.bytes += bytes
    const origin = { firstIndex, rotateBefore, acceptedAt: this.#clock.monotonic() }
    const commit = new FileCommit(NO_MEMORY, { prefix: bytes, limit: 0, capacity: 0 }, origin)
    commit.change = change
    commit.producerChanges.push({ index: firstIndex - 1, change })
    this.startCommit(commit)
    this.closeCommit()
    return commit
  }

  protected writeEntry(index: number, payload: Uint8Array, term: number, timestamp: number, flags: number) {
    const bytes = this.#format.entryBytes(payload, flags)
    if (bytes > this.#limits.retentionMaxBytes / 2) this.#assertRetainable(bytes, [payload], [flags])
    const commit = this.#reserve(bytes, 1)
    if (index !== commit.firstIndex + commit.count) this.#misplaced(commit, index)
    const fields = this.#fields
    fields.index = index
    fields.term = term
    fields.timestamp = timestamp
    fields.flags = flags
    const { memory, end: offset } = commit
    const end = this.#format.writeEntry(memory, offset, fields, payload)
    commit.end = end
    if (end <= offset || end > memory.bytes.length) this.#misplaced(commit, index)
    const segment = this.#segment
    segment.bytes += end - offset
    segment.entries++
    commit.offsets.push(offset | (commit.count === 0 ? FIRST_OF_COMMIT : 0) | ENDS_BATCH)
    commit.count++
    // This is always assigned, because V8 deoptimizes a function when a rarely executed store runs for the first time.
    commit.minTimestamp = Math.min(commit.minTimestamp, timestamp)
    commit.maxTimestamp = Math.max(commit.maxTimestamp, timestamp)
    commit.lastTerm = term
    return commit
  }

  /** Unlike repeated writeEntry() calls, computes all checksums in one pass. */
  protected writeBatch({ firstIndex, payloads, terms, timestamps, flags, transactionId }: PreparedBatch) {
    const bytes = this.#batchBytes(payloads, flags)
    this.#assertRetainable(bytes, payloads, flags)
    const commit = this.#reserve(bytes, payloads.length)
    if (firstIndex !== commit.firstIndex + commit.count) this.#misplaced(commit, firstIndex)
    const format = this.#format
    const fields = this.#fields
    const { memory, offsets, end: start } = commit
    let { minTimestamp, maxTimestamp } = commit
    let first = commit.count === 0 ? FIRST_OF_COMMIT : 0
    let offset = start
    fields.transactionId = transactionId
    for (let i = 0; i < payloads.length; i++) {
      const timestamp = timestamps[i]!
      fields.index = firstIndex + i
      fields.term = terms[i]!
      fields.timestamp = timestamp
      fields.flags = flags[i]!
      const end = format.writeEntryDeferringChecksum(memory, offset, fields, payloads[i]!)
      if (end <= offset || end > memory.bytes.length) {
        commit.end = end
        this.#misplaced(commit, fields.index)
      }
      offsets.push(offset | first | ((fields.flags & FLAG_ENDS_BATCH) === 0 ? 0 : ENDS_BATCH))
      first = 0
      if (timestamp < minTimestamp) minTimestamp = timestamp
      if (timestamp > maxTimestamp) maxTimestamp = timestamp
      offset = end
    }
    fields.transactionId = undefined
    format.checksumEntries(memory, start, offset, firstIndex)
    commit.end = offset
    commit.count += payloads.length
    commit.minTimestamp = minTimestamp
    commit.maxTimestamp = maxTimestamp
    commit.lastTerm = fields.term
    this.#segment.bytes += offset - start
    this.#segment.entries += payloads.length
    return commit
  }

  protected assertStorable(payloads: readonly Uint8Array[], flags: readonly number[]): void {
    this.#assertRetainable(this.#batchBytes(payloads, flags), payloads, flags)
  }

  #batchBytes(payloads: readonly Uint8Array[], flags: readonly number[]): number {
    let bytes = 0
    for (let i = 0; i < payloads.length; i++) bytes += this.#format.entryBytes(payloads[i]!, flags[i]!)
    // Two blocks leave room for the segment header and the commit header.
    const maxBytes = sizes.maxOffsets - 2 * BLOCK_BYTES
    if (bytes <= maxBytes || payloads.length === 1) return bytes
    throw exceedsCommit(bytes, maxBytes)
  }

  /** The other half of `retention.maxBytes` is for the key table, or for the copy that crash recovery makes. */
  #assertRetainable(bytes: number, payloads: readonly Uint8Array[], flags: readonly number[]): void {
    const { retentionMaxBytes } = this.#limits
    const excess = bytes - retentionMaxBytes / 2
    if (excess <= 0) return

    // The headers of a dead letter take more on disk than in a payload: padding, or base64 in the NDJSON format.
    const { headers } = splitPayload(Buffer.from(payloads[0]!), flags[0]!)!
    const uncounted = uncountedBytes(copyOfHeaders(headers))
    if (excess > 2 * uncounted) throw neverFits(bytes, payloads.length, retentionMaxBytes)
  }

  /** Returns a commit with room for the entries. Starts a new one if the open commit or its segment is full. */
  #reserve(bytes: number, entries: number): FileCommit {
    const { commitPrefixBytes: prefix, commitSuffixBytes: suffix } = this.#format
    const { segmentMaxBytes, segmentMaxEntries } = this.#limits
    const segment = this.#segment
    const isSegmentFull =
      segment.entries > 0 &&
      (segment.bytes + bytes + prefix > segmentMaxBytes || segment.entries + entries > segmentMaxEntries)
    if (isSegmentFull) this.requestRotation()
    const commit = this.openCommit
    if (commit !== undefined && commit.end + bytes + suffix <= commit.limit) return commit
    return this.#createCommit(prefix + bytes + suffix, this.#rotateNext)
  }

  #createCommit(bytes: number, rotateBefore: boolean): FileCommit {
    const { lastIndex } = this.watermarks
    const prefix = this.#format.commitPrefixBytes
    if (rotateBefore) this.startSegment()
    this.#segment.bytes += prefix
    const capacity = Math.max(1, lastIndex - this.#openedAfter)
    const memory = acquireArena(bytes, BLOCK_BYTES + (rotateBefore ? 1 : COMMIT_GROWTH) * capacity * bytes)
    const origin = { firstIndex: lastIndex + 1, rotateBefore, acceptedAt: this.#clock.monotonic() }
    const limit = Math.min(memory.bytes.length, this.#limits.commitMaxBytes)
    this.#openedAfter = lastIndex
    return this.startCommit(new FileCommit(memory, { prefix, limit, capacity }, origin))
  }

  #misplaced({ firstIndex, count, end, memory }: FileCommit, index: number): never {
    const problem = `entry ${index} was serialized up to byte ${end} of ${memory.bytes.length}, as number ${count + 1} of a commit that begins at ${firstIndex}`
    throw writerViolation(this.#store.directory, problem, { index, offset: end })
  }
}

function neverFits(bytes: number, entries: number, maxBytes: number): WalError {
  const problem = `needs ${bytes} bytes on disk, more than half of retention.maxBytes (${maxBytes}). Raise the option. ${SPLIT_ADVICE}`
  return entries === 1
    ? new WalError('WAL_ENTRY_TOO_LARGE', `Entry ${problem}`)
    : new WalError('WAL_BATCH_TOO_LARGE', `Batch ${problem}`)
}

function exceedsCommit(bytes: number, maxBytes: number): WalError {
  const message = `Batch needs ${bytes} bytes on disk, but a commit is limited to ${maxBytes}. Send less data in one batch. ${SPLIT_ADVICE}`
  return new WalError('WAL_BATCH_TOO_LARGE', message)
}
