import { ENDS_BATCH, FIRST_OF_COMMIT } from '../../codec/bytes/memory.js'
import {
  type EntryFields,
  FLAG_ENDS_BATCH,
  FLAG_HAS_HEADERS,
  FLAG_IN_TRANSACTION,
  type Format,
} from '../../codec/record/format.js'
import { storedPayload } from '../../codec/record/stored-payload.js'
import { checkTerm, checkTimestamp, encodeHeaders, headersBytes } from '../../core/entry.js'
import { WalError } from '../../core/errors.js'
import { sizes } from '../../core/tuning.js'
import type { EntryOptions } from '../../core/types.js'
import { BLOCK_BYTES } from '../../file-system/block.js'
import type { Clock } from '../../util/clock.js'
import { setImmediate } from '../../util/timers.js'
import { acquireArena } from './arena.js'
import { breach } from './invariant.js'
import { PendingCommit } from './pending-commit.js'
import type { Watermarks } from './watermarks.js'

export interface CommitLimits {
  maxEntryBytes: number
  maxBatchBytes: number
  segmentMaxBytes: number
  /** Entries per segment; Infinity when nobody limits them. */
  segmentMaxEntries: number
  /** A commit is complete when the next entry would make it longer than this. */
  commitMaxBytes: number
  /** Commits lie in memory as they will lie in blocks, so that they can be written as they are. */
  isDirect: boolean
}

/** What the active segment will hold once everything accepted so far is written. */
interface Fill {
  bytes: number
  entries: number
}

/** What the entries of a batch say beside their data, by their places in it. */
interface Stamps {
  terms: readonly number[]
  timestamps: readonly number[]
  flagsOf: (place: number) => number
}

/** Where it stood. */
interface Before {
  fill: Fill
  openedAfter: number
  lastTerm: number | (() => number)
}

/** Where the admission of a log begins. */
export interface CommitBuilderStart {
  marks: Watermarks
  /** Named by errors. */
  directory: string
  lastTerm: number
  fill: Fill
  onOpen: (commit: PendingCommit) => void
}

/**
 * Lays accepted entries out for their commit: copies them, gives them index, term, timestamp and checksum, and decides at once in
 * which commit and which segment they belong, so that a segment ends where its limits say and not where a commit happened to.
 */
export class CommitBuilder {
  readonly #format: Format
  readonly #marks: Watermarks
  readonly #directory: string
  readonly #limits: CommitLimits
  readonly #now: () => number
  readonly #lookAtClock: () => void
  readonly #monotonic: () => number
  readonly #onOpen: (commit: PendingCommit) => void
  readonly #fields: EntryFields = { index: 0, term: 0, timestamp: 0, flags: 0, transactionId: undefined }
  #filling: PendingCommit | undefined
  #fill: Fill
  #rotateNext = false
  /** What comes goes to the active segment, however full that is: nobody can begin another one now. */
  #stays = false
  #isOverfull = false
  /** The last index when the last commit was opened: the next one gets room for as many positions as that came to hold. */
  #openedAfter: number
  /** A function as long as only reading the last entry tells: after a truncation, until somebody asks. */
  #lastTerm: number | (() => number)

  constructor(format: Format, limits: CommitLimits, clock: Clock, from: CommitBuilderStart) {
    this.#format = format
    this.#marks = from.marks
    this.#directory = from.directory
    this.#limits = limits
    const { now, look } = tickClock(clock)
    this.#now = now
    this.#lookAtClock = look
    this.#monotonic = () => clock.monotonic()
    this.#onOpen = from.onOpen
    this.#fill = from.fill
    this.#openedAfter = from.marks.lastIndex
    this.#lastTerm = from.lastTerm
  }

  /** What an entry gets that says nothing else. */
  get lastTerm(): number {
    if (typeof this.#lastTerm === 'function') this.#lastTerm = this.#lastTerm()
    return this.#lastTerm
  }

  /**
   * The log ends earlier now: `read` tells the term of its last entry. Returns a function that spares it the reading, for when the
   * term is known.
   */
  readLastTerm(read: () => number): (term: number) => void {
    this.#lastTerm = read
    return term => {
      if (this.#lastTerm === read) this.#lastTerm = term
    }
  }

  /** The active segment has got more than it is to hold. */
  get isOverfull(): boolean {
    return this.#isOverfull
  }

  /** The commit that further entries join. */
  get filling(): PendingCommit | undefined {
    return this.#filling
  }

  /** Ends the commit under way: what comes later goes into the next. */
  cut(): void {
    this.#filling = undefined
  }

  /** What comes later belongs into a new segment. */
  rotate(): void {
    this.cut()
    this.#rotateNext = true
  }

  /** Somebody else has opened a new, empty segment for what comes later. */
  startedSegment(): void {
    this.cut()
    this.#rotateNext = this.#isOverfull = false
    this.#fill = { bytes: 0, entries: 0 }
  }

  /** The log was cut at its end: what comes later goes on there, in a segment of its own. */
  restart(): void {
    this.startedSegment()
    this.#openedAfter = this.#marks.lastIndex
  }

  /** One entry, which is a batch of its own. */
  one(payload: Uint8Array, options: EntryOptions | undefined): PendingCommit {
    if (options !== undefined) return this.#stamped(payload, options)
    this.assertEntryFits(payload)
    const commit = this.#room(this.#format.entryBytes(payload, false), 1)
    this.#put(commit, payload, this.lastTerm, this.#now(), FLAG_ENDS_BATCH)
    return commit
  }

  #stamped(payload: Uint8Array, options: EntryOptions): PendingCommit {
    const { headers } = options
    const stored = headers === undefined ? payload : this.#withHeaders(payload, headers)
    if (stored === payload) this.assertEntryFits(payload)
    const term = options.term === undefined ? this.lastTerm : checkTerm(options.term)
    const timestamp = options.timestamp === undefined ? this.#now() : checkTimestamp(options.timestamp)
    const commit = this.#room(this.#format.entryBytes(stored, false), 1)
    this.#put(commit, stored, term, timestamp, FLAG_ENDS_BATCH | (stored === payload ? 0 : FLAG_HAS_HEADERS))
    return commit
  }

  /** As `one`, in a commit of its own for the active segment, however full that is. `takeBack`: as if it had never been accepted. */
  alone(payload: Uint8Array, options: EntryOptions | undefined): { commit: PendingCommit; takeBack: () => void } {
    const before = { fill: { ...this.#fill }, openedAfter: this.#openedAfter, lastTerm: this.#lastTerm }
    this.#stays = true
    // One turn may make many such calls, and last for minutes.
    this.#lookAtClock()
    try {
      const commit = this.one(payload, options)
      return { commit, takeBack: () => this.#takeBack(commit, before) }
    } finally {
      this.#stays = false
      this.cut()
    }
  }

  #takeBack({ firstIndex }: PendingCommit, { fill, openedAfter, lastTerm }: Before): void {
    this.#marks.takenBack(firstIndex)
    this.#fill = fill
    this.#openedAfter = openedAfter
    this.#lastTerm = lastTerm
  }

  /** Entries that become durable all or none. There is at least one. */
  batch(
    payloads: readonly Uint8Array[],
    options: readonly EntryOptions[],
    transactionId: string | undefined,
  ): PendingCommit {
    const { terms, timestamps } = this.#stamps(options)
    const stored = this.#allWithHeaders(payloads, options)
    const bytes = this.#assertBatchFits(stored, transactionId !== undefined)
    const commit = this.#room(bytes, payloads.length)
    const common = transactionId === undefined ? 0 : FLAG_IN_TRANSACTION
    const flagsOf = (i: number) => (stored[i] === payloads[i] ? common : common | FLAG_HAS_HEADERS)
    this.#fields.transactionId = transactionId
    this.#putAll(commit, stored, { terms, timestamps, flagsOf })
    this.#fields.transactionId = undefined
    return commit
  }

  /** The terms and timestamps of a batch, read once. Throws for those that cannot be stored, before anything is accepted. */
  #stamps(options: readonly EntryOptions[]): { terms: number[]; timestamps: number[] } {
    const terms: number[] = []
    const timestamps: number[] = []
    let previous: number | undefined
    for (let i = 0; i < options.length; i++) {
      const { term, timestamp } = options[i]!
      previous = term === undefined ? (previous ?? this.lastTerm) : checkTerm(term)
      terms.push(previous)
      timestamps.push(timestamp === undefined ? this.#now() : checkTimestamp(timestamp))
    }
    return { terms, timestamps }
  }

  /** `text`: that of its headers, as `headersText` gives it. */
  assertEntryFits(payload: Uint8Array, text?: Buffer): void {
    const { maxEntryBytes } = this.#limits
    const bytes = text === undefined ? payload.length : payload.length + headersBytes(text)
    if (bytes <= maxEntryBytes) return
    const what = text === undefined ? '' : `, ${headersBytes(text)} of them for its headers`
    const message = `An entry has ${bytes} bytes${what}, more than maxEntryBytes (${maxEntryBytes}). Raise the option or split the data.`
    throw new WalError('WAL_ENTRY_TOO_LARGE', message)
  }

  /** The headers as they are stored; undefined where there are none. Throws for those that cannot be stored. */
  headersText(headers: EntryOptions['headers']): Buffer | undefined {
    return encodeHeaders(headers)
  }

  /** What is stored of an entry with these headers: its data themselves where they are empty. */
  #withHeaders(payload: Uint8Array, headers: EntryOptions['headers']): Uint8Array {
    const text = this.headersText(headers)
    this.assertEntryFits(payload, text)
    return storedPayload(text, payload)
  }

  /** As `#withHeaders` for a batch: the same array where none has headers. */
  #allWithHeaders(payloads: readonly Uint8Array[], options: readonly EntryOptions[]): readonly Uint8Array[] {
    let stored: Uint8Array[] | undefined
    for (let i = 0; i < options.length; i++) {
      const { headers } = options[i]!
      if (headers === undefined) continue
      stored ??= payloads.slice()
      stored[i] = this.#withHeaders(payloads[i]!, headers)
    }
    return stored ?? payloads
  }

  #assertBatchFits(payloads: readonly Uint8Array[], inTransaction: boolean): number {
    let data = 0
    let framed = 0
    for (const payload of payloads) {
      this.assertEntryFits(payload)
      data += payload.length
      framed += this.#format.entryBytes(payload, inTransaction)
    }
    const { maxBatchBytes } = this.#limits
    // What one append may be, a batch of it may be too.
    if (payloads.length === 1) return framed
    if (data > maxBatchBytes) {
      const message = `A batch has ${data} bytes of data, more than maxBatchBytes (${maxBatchBytes}). Raise the option or split the batch.`
      throw new WalError('WAL_BATCH_TOO_LARGE', message)
    }
    // What stands in front of it takes less than these blocks.
    const most = sizes.places - 2 * BLOCK_BYTES
    if (framed <= most) return framed
    const message = `A batch takes ${framed} bytes as it is stored, more than one can (${most}). Split the batch.`
    throw new WalError('WAL_BATCH_TOO_LARGE', message)
  }

  /** The commit to lay `bytes` of `entries` entries into, opened when the one under way has no room or its segment none. */
  #room(bytes: number, entries: number): PendingCommit {
    if (this.#marks.lastIndex + entries > Number.MAX_SAFE_INTEGER - 1) {
      throw new WalError(
        'WAL_INDEX_OUT_OF_RANGE',
        `The log has reached the largest index, ${Number.MAX_SAFE_INTEGER - 1}.`,
      )
    }
    const { commitPrefixBytes: prefix, commitSuffixBytes: suffix } = this.#format
    const { segmentMaxBytes, segmentMaxEntries } = this.#limits
    const fill = this.#fill
    const segmentIsFull =
      fill.entries > 0 && (fill.bytes + bytes + prefix > segmentMaxBytes || fill.entries + entries > segmentMaxEntries)
    if (this.#stays) return this.#stay(prefix + bytes + suffix, segmentIsFull)
    if (segmentIsFull) this.rotate()
    let commit = this.#filling
    if (commit === undefined || commit.end + bytes + suffix > commit.limit)
      commit = this.#open(prefix, prefix + bytes + suffix)
    return commit
  }

  #stay(bytes: number, segmentIsFull: boolean): PendingCommit {
    const rotateNext = this.#rotateNext
    this.#rotateNext = false
    const commit = this.#open(this.#format.commitPrefixBytes, bytes)
    this.#rotateNext = rotateNext
    this.#isOverfull = segmentIsFull || rotateNext
    return commit
  }

  #open(prefix: number, bytes: number): PendingCommit {
    const { lastIndex } = this.#marks
    const rotateBefore = this.#rotateNext
    if (rotateBefore) this.startedSegment()
    // The content of a binary segment begins at a block, so what fills it says where in a block the commit will start.
    const start = this.#limits.isDirect ? this.#fill.bytes % BLOCK_BYTES : 0
    this.#fill.bytes += prefix
    const memory = acquireArena(start + bytes)
    const from = { firstIndex: lastIndex + 1, rotateBefore, acceptedAt: this.#monotonic() }
    const limit = Math.min(memory.bytes.length, start + this.#limits.commitMaxBytes)
    const capacity = Math.max(1, lastIndex - this.#openedAfter)
    this.#openedAfter = lastIndex
    this.#filling = new PendingCommit(memory, { start, prefix, limit, capacity }, from)
    this.#onOpen(this.#filling)
    return this.#filling
  }

  /** As `#put` of each entry of a batch. */
  #putAll(commit: PendingCommit, payloads: readonly Uint8Array[], { terms, timestamps, flagsOf }: Stamps): void {
    const format = this.#format
    const fields = this.#fields
    const { memory, offsets, end: from } = commit
    const firstIndex = this.#marks.lastIndex + 1
    if (firstIndex !== commit.firstIndex + commit.count) this.#misplaced(commit, firstIndex)
    const last = payloads.length - 1
    let first = commit.count === 0 ? FIRST_OF_COMMIT : 0
    let { minTimestamp, maxTimestamp } = commit
    let position = from
    for (let i = 0; i <= last; i++) {
      const timestamp = timestamps[i]!
      fields.index = firstIndex + i
      fields.term = terms[i]!
      fields.timestamp = timestamp
      fields.flags = i === last ? flagsOf(i) | FLAG_ENDS_BATCH : flagsOf(i)
      const end = format.placeEntry(memory, position, fields, payloads[i]!)
      if (end <= position || end > memory.bytes.length) {
        commit.end = end
        this.#misplaced(commit, fields.index)
      }
      offsets.push(position | first | ((fields.flags & FLAG_ENDS_BATCH) === 0 ? 0 : ENDS_BATCH))
      first = 0
      if (timestamp < minTimestamp) minTimestamp = timestamp
      if (timestamp > maxTimestamp) maxTimestamp = timestamp
      position = end
    }
    format.sealEntries(memory, from, position, firstIndex)
    commit.end = position
    commit.count += payloads.length
    commit.minTimestamp = minTimestamp
    commit.maxTimestamp = maxTimestamp
    commit.lastTerm = this.#lastTerm = fields.term
    this.#fill.bytes += position - from
    this.#fill.entries += payloads.length
    this.#marks.accepted(firstIndex, firstIndex + last)
  }

  #put(commit: PendingCommit, payload: Uint8Array, term: number, timestamp: number, flags: number): void {
    const fields = this.#fields
    const index = this.#marks.lastIndex + 1
    if (index !== commit.firstIndex + commit.count) this.#misplaced(commit, index)
    fields.index = index
    fields.term = term
    fields.timestamp = timestamp
    fields.flags = flags
    const { memory, end: position } = commit
    const end = this.#format.writeEntry(memory, position, fields, payload)
    commit.end = end
    if (end <= position || end > memory.bytes.length) this.#misplaced(commit, index)
    const fill = this.#fill
    fill.bytes += end - position
    fill.entries++
    const first = commit.count === 0 ? FIRST_OF_COMMIT : 0
    commit.offsets.push(position | first | ((flags & FLAG_ENDS_BATCH) === 0 ? 0 : ENDS_BATCH))
    commit.count++
    // Stored for each entry, though few move them: what the optimizing compiler has not seen done it compiles anew once it is.
    commit.minTimestamp = timestamp < commit.minTimestamp ? timestamp : commit.minTimestamp
    commit.maxTimestamp = timestamp > commit.maxTimestamp ? timestamp : commit.maxTimestamp
    commit.lastTerm = term
    this.#lastTerm = term
    this.#marks.accepted(index)
  }

  #misplaced(commit: PendingCommit, index: number): never {
    const { firstIndex, count, end, memory } = commit
    const found = `entry ${index} was laid out up to byte ${end} of ${memory.bytes.length}, as number ${count + 1} of a commit that begins at ${firstIndex}`
    throw breach(this.#directory, found, { index, offset: end })
  }
}

/**
 * The time, read once per turn of the event loop: entries accepted in one go share it, and it costs nothing per entry. `look`: reads it
 * anew, in the midst of a turn.
 */
function tickClock(clock: Clock): { now: () => number; look: () => void } {
  let stamp = Number.NaN
  const forget = () => {
    stamp = Number.NaN
  }
  const now = () => {
    if (Number.isNaN(stamp)) {
      stamp = clock.now()
      setImmediate(forget)
    }
    return stamp
  }
  const look = () => {
    if (!Number.isNaN(stamp)) stamp = clock.now()
  }
  return { now, look }
}
