/*
 * The oracle for the rule of readers, which the fuzzer and the simulator share:
 *
 *   A reader delivers every selected entry from its start on, once and in order, or it fails. 'start' and a timestamp may
 *   pass only entries that the log had at the call, and that were deleted before the first delivery (in reverse, the last).
 *   A read with an end does not pass what truncateBefore() has deleted after an append that the read lacks.
 *   A read whose last entry existed at the call delivers no entry that reuses an index.
 *
 * The expected entries come from the test's own history. The log supplies only the timing that no model can predict: how
 * far it had committed at the call, and how far it had deleted at a delivery. Callers check both against their models.
 */
import { internalsOf } from '../../../src/common/internals.js'
import type { ReadableWal, WalError, WalFollower } from '../../../src/index.js'
import type { Random } from '../random.js'
import { type Delivered, newConsumer, type Request, viewIn, WAY_NAMES, WAYS, type WayName } from './ways.js'

export interface Appended {
  /** Grows with each entry that the test creates. Unlike an index, it is never used again. */
  serial: number
  index: number
  key: string | undefined
  timestamp: number
  mayBeErased: boolean
  /** It may be deleted, which hides it from the reads of its key. */
  mayBeHidden: boolean
  /** Set if truncateBefore() deletes it, and retention cannot have come first. The log then reaches at least this index. */
  endAtTruncation?: number | undefined
}

/** What the test knows about a log, for one read. */
export interface History<T> {
  /** The entries that are created after the call have at least this serial. */
  nextSerial: number
  /** In log order. Includes those that were deleted from the start, but not those that were cut off the end. */
  entries(): Appended[]
  /** Undefined if the test has not appended this payload at this index. */
  serialOf(entry: Delivered<T>): number | undefined
  /** The lowest index after which the log may have been cut since the call: 0 for reset(), and Infinity if none. */
  keptIndex(): number
}

export interface ReadPlan {
  way: WayName | { consumer: string; directory: string | undefined } | { viewIn: string }
  request: Request
  /** A later moment counts as the call, and the test cannot observe it. */
  isCallDeferred?: boolean
}

/** The current indexes of the log. A shared log does not show them itself. */
type Bounds = Pick<WalFollower<unknown>, 'firstIndex' | 'committedIndex'>

export interface Pace {
  ready?: Promise<unknown> | undefined
  afterDelivery?(isFirst: boolean): unknown
}

export interface Fault {
  kind: 'wrong-entry' | 'reused-index' | 'skipped-entry' | 'missed-replacement' | 'empty-replay' | 'needless-failure'
  detail: string
}

/** Picks a read that is valid for the log as it is now. */
export function planRead(
  random: Random,
  { firstIndex, committedIndex }: Bounds,
  { key, timestamp }: { key: string; timestamp: number },
): ReadPlan {
  const way = random.pick(...WAY_NAMES)
  const live = way !== 'reverse' && random.chance(0.55)
  const index = firstIndex + random.below(Math.max(0, committedIndex + 2 - firstIndex))
  const request: Request = {
    live,
    from: random.pick('start', 'start', live ? 'end' : 'start', index, { timestamp: random.pick(0, timestamp) }),
    ...random.pick({}, {}, { key }, { keyPrefix: key }),
    ...(random.chance(0.4) && { chunkMaxEntries: 1 + random.below(5) }),
    ...(random.chance(0.1) && { to: index + random.below(10) }),
  }
  return { way, request }
}

function wayOf(way: ReadPlan['way']) {
  if (typeof way === 'string') return WAYS[way]
  return 'viewIn' in way ? viewIn(way.viewIn) : newConsumer(way.consumer, way.directory)
}

const firstIndexesByLog = new WeakMap<object, number[]>()

/** The result lists the first indexes that the log has had since this call. All reads of a log share two listeners. */
function watchFirstIndex(log: ReadableWal<unknown>): () => number[] {
  const indexes = firstIndexesByLog.get(log) ?? []
  if (!firstIndexesByLog.has(log)) {
    firstIndexesByLog.set(log, indexes)
    const { events } = internalsOf(log)!.log
    events.on('truncate', ({ firstIndex }) => indexes.push(firstIndex))
    events.on('remove', ({ segment, reason }) => reason === 'retention' && indexes.push(segment.lastIndex + 1))
  }
  const { length } = indexes
  return () => indexes.slice(length)
}

/** Calls `onEnd` when a cursor that `read` opens synchronously reports its end. The reader's own timing does not change. */
function watchCursorEnd<R>(log: ReadableWal<unknown>, onEnd: () => void, read: () => R): R {
  const backend = internalsOf(log)!.log
  const { cursor: open } = backend
  backend.cursor = options => {
    const cursor = open.call(backend, options)
    const next = cursor.next.bind(cursor)
    cursor.next = () => {
      const pending = next()
      // The reader receives the error.
      pending.then(chunk => chunk ?? onEnd()).catch(() => undefined)
      return pending
    }
    return cursor
  }
  try {
    return read()
  } finally {
    backend.cursor = open
  }
}

/** Starts a read, and records what it delivers. */
export class Reading<T> {
  /** Never rejects. */
  readonly ended: Promise<void>
  /** `fault()` judges WAL_TRUNCATED. Only the caller knows the causes of other errors. */
  error: WalError | undefined
  /** A read is 'stopped' by `stop()`, and a live one also when its log closes. */
  #state: 'running' | 'complete' | 'failed' | 'stopped' = 'running'
  readonly #log: ReadableWal<T>
  readonly #bounds: Bounds
  readonly #way: ReadPlan['way']
  readonly #request: Request
  readonly #history: History<T>
  readonly #abort = new AbortController()
  /** In log order, also for a reverse read. */
  readonly #delivered: { index: number; serial: number | undefined }[] = []
  readonly #firstAtCall: number
  readonly #firstIndexesSinceCall: () => number[]
  readonly #endAtCall: number
  /** The highest end that the read may have taken for the one at its call. */
  #latestEnd: number
  #firstAtDelivery: number | undefined
  #firstAtEnd: number | undefined

  constructor(log: ReadableWal<T>, bounds: Bounds, plan: ReadPlan, history: History<T>, pace: Pace = {}) {
    this.#log = log
    this.#bounds = bounds
    this.#way = plan.way
    this.#request = plan.request
    this.#history = history
    this.#firstAtCall = bounds.firstIndex
    this.#firstIndexesSinceCall = watchFirstIndex(log)
    this.#endAtCall = bounds.committedIndex
    this.#latestEnd = plan.isCallDeferred ? Infinity : this.#endAtCall
    this.ended = this.#read(pace)
  }

  stop(): void {
    this.#abort.abort()
  }

  /** Whether the read has yet to deliver an entry, or to end. On a log at rest, that must not last. */
  get isBehind(): boolean {
    if (this.#state !== 'running') return false
    const { live, to = Infinity } = this.#request
    const entries = this.#history.entries()
    return !live || entries.some(({ index }) => index >= to) || this.#missing(entries).length > 0
  }

  /** Judges the read so far. */
  fault(): Fault | undefined {
    const entries = this.#history.entries()
    const wrong = this.#wrongIndex(entries)
    if (wrong !== undefined) return { kind: 'wrong-entry', detail: `entry ${wrong} in ${this}` }
    const reused = this.#reusedIndex()
    if (reused !== undefined) return { kind: 'reused-index', detail: `entry ${reused} in ${this}` }
    const skipped = this.#missing(entries).find(entry => this.#hasPassed(entry))
    if (skipped !== undefined) return { kind: 'skipped-entry', detail: `entry ${skipped.index} in ${this}` }
    if (this.#wasCut) return undefined
    if (this.#isEmptyReplay(entries)) return { kind: 'empty-replay', detail: `${this}` }
    const replaced = this.#passedAtStart(entries).find(entry => this.#lacksReplacement(entry, entries))
    if (replaced !== undefined) return { kind: 'missed-replacement', detail: `entry ${replaced.index} in ${this}` }
    if (this.#hasFailedNeedlessly(entries)) return { kind: 'needless-failure', detail: `${this}: ${this.error}` }
    return undefined
  }

  toString(): string {
    const call = `${JSON.stringify(this.#way)} ${JSON.stringify(this.#request)} of ${this.#firstAtCall}..${this.#endAtCall}`
    return `${call}, ${this.#state} with [${this.#delivered.map(({ index }) => index)}]`
  }

  get #isReverse(): boolean {
    return this.#way === 'reverse'
  }

  get #wasCut(): boolean {
    return this.#history.keptIndex() < Infinity
  }

  async #read({ ready, afterDelivery }: Pace): Promise<void> {
    const { signal } = this.#abort
    const take = (entries: readonly Delivered<T>[]) => {
      if (entries.length === 0) return undefined
      const isFirst = this.#delivered.length === 0
      if (isFirst && !this.#isReverse) this.#firstAtDelivery = this.#bounds.firstIndex
      for (const entry of entries) {
        const delivery = { index: entry.index, serial: this.#history.serialOf(entry) }
        if (this.#isReverse) this.#delivered.unshift(delivery)
        else this.#delivered.push(delivery)
      }
      return afterDelivery?.(isFirst)
    }
    const calledAgain = () => {
      this.#latestEnd = this.#bounds.committedIndex
    }

    const read = () => wayOf(this.#way)(this.#log, { ...this.#request, signal }, { ready, take, calledAgain })
    const noteEnd = () => {
      this.#firstAtEnd ??= this.#bounds.firstIndex
    }

    try {
      // A stream ends some ticks after its cursor. What is deleted in between cannot fail a replay any more.
      await (this.#request.live ? read() : watchCursorEnd(this.#log, noteEnd, read))
      const isClosed = ['closing', 'closed'].includes(this.#log.status)
      this.#state = signal.aborted || (this.#request.live && isClosed) ? 'stopped' : 'complete'
    } catch (error) {
      this.#state = signal.aborted ? 'stopped' : 'failed'
      if (!signal.aborted) this.error = error as WalError
    }
    noteEnd()
  }

  #existedAtCall({ index, serial }: Appended): boolean {
    return index <= this.#latestEnd && serial < this.#history.nextSerial
  }

  #selects(entry: Appended, end = this.#request.live ? Infinity : this.#endAtCall): boolean {
    const { key = entry.key, keyPrefix = '', to = Infinity } = this.#request
    return entry.index <= Math.min(to, end) && entry.key === key && (key ?? '').startsWith(keyPrefix)
  }

  #mayOmit({ mayBeErased, mayBeHidden }: Appended): boolean {
    return mayBeErased || (mayBeHidden && this.#request.key !== undefined)
  }

  /** Where the read starts if it may pass the entries below `firstIndex`. */
  #startIndex(entries: Appended[], firstIndex: number): number {
    const { from } = this.#request
    if (typeof from === 'number') return from
    const matches = ({ index, timestamp }: Appended) =>
      from !== 'end' && index >= firstIndex && (from === 'start' || timestamp >= from.timestamp)
    return entries.find(entry => !this.#existedAtCall(entry) || matches(entry))?.index ?? this.#latestEnd + 1
  }

  #earliestStart(entries: Appended[]): number {
    if (this.#request.from === 'start') return this.#firstAtCall
    return Math.min(this.#startIndex(entries, this.#firstAtCall), this.#endAtCall + 1)
  }

  /** The entries that the read owes, and has not delivered. */
  #missing(entries: Appended[]): Appended[] {
    const firstIndex = this.#firstAtDelivery ?? this.#firstAtEnd ?? this.#bounds.firstIndex
    const start = Math.min(this.#startIndex(entries, firstIndex), this.#delivered[0]?.index ?? Infinity)
    const serials = new Set(this.#delivered.map(({ serial }) => serial))
    const owed = entries.filter(entry => entry.index >= start && this.#selects(entry) && !this.#mayOmit(entry))
    return owed.filter(({ serial }) => !serials.has(serial))
  }

  /** The selected entries that the log had at the call, and that the read has passed at its start. */
  #passedAtStart(entries: Appended[]): Appended[] {
    const start = this.#startIndex(entries, this.#firstAtCall)
    const firstDelivered = this.#delivered[0]?.index ?? Infinity
    const omitted = entries.filter(({ index }) => index >= start && index < firstDelivered)
    return omitted.filter(entry => this.#selects(entry) && !this.#mayOmit(entry) && this.#hasPassed(entry))
  }

  /** Whether truncateBefore() deleted this entry after an append that follows both the call and the end of the read. */
  #lacksReplacement({ index, endAtTruncation = 0 }: Appended, entries: Appended[]): boolean {
    const { live, from, to = Infinity, key } = this.#request
    // If timestamps are out of order, the log cannot tell that the read would have started earlier. This entry itself can
    // be the older one that remained at the start of the read, and that a second truncation has deleted since.
    const isOlder = (later: Appended) => typeof from === 'object' && later.timestamp < from.timestamp
    if (entries.some(later => later.index >= index && isOlder(later))) return false

    // The replay of a replaced key goes on to the new value, and so beyond its end at the call.
    const horizon = Math.max(this.#latestEnd, live ? to : 0, this.#delivered.at(-1)?.index ?? 0)
    const tooNew = entries.filter(entry => entry.index > horizon && entry.index <= endAtTruncation)
    return tooNew.some(entry => key === undefined || entry.key === key)
  }

  /** Whether it is too late to deliver this entry. */
  #hasPassed({ index, serial }: Appended): boolean {
    // A read can deliver or end just before a cut. It has passed a later entry only if it has delivered an even later one.
    if (index > this.#history.keptIndex())
      return !this.#isReverse && this.#delivered.some(other => other.index > index && other.serial! > serial)
    if (this.#state === 'complete') return true
    return this.#delivered.some(other => (this.#isReverse ? other.index < index : other.index > index))
  }

  /** Finds a delivery that is altered, repeated, out of order, not selected or before the start. */
  #wrongIndex(entries: Appended[]): number | undefined {
    const bySerial = new Map(entries.map(entry => [entry.serial, entry]))
    const earliest = Math.min(this.#earliestStart(entries), this.#history.keptIndex() + 1)
    // If a key is replaced before the first delivery, its replay goes on to the new value.
    const { key, live } = this.#request
    const mayPassEnd = key !== undefined && entries.some(entry => entry.key === key && entry.mayBeHidden)
    const end = live || mayPassEnd ? Infinity : this.#latestEnd
    let previous = 0
    for (const { index, serial } of this.#delivered) {
      if (serial === undefined || index <= previous) return index
      // The history lacks the entries that were cut off, and can lack the newest ones for a moment.
      const entry = bySerial.get(serial)
      if (entry && (index < earliest || !this.#selects(entry, end))) return index
      previous = index
    }
    return undefined
  }

  /** Finds a delivery that was appended after the call, at an index that the log had at the call. */
  #reusedIndex(): number | undefined {
    const { live, to = Infinity } = this.#request
    if ((live && to > this.#endAtCall) || this.#latestEnd !== this.#endAtCall) return undefined
    const { nextSerial } = this.#history
    return this.#delivered.find(({ index, serial }) => index <= this.#endAtCall && serial! >= nextSerial)?.index
  }

  /** A replay whose whole range was deleted, and later entries too, must not report that the log was empty. */
  #isEmptyReplay(entries: Appended[]): boolean {
    // A tail with `to` is no replay: the rule lets it pass a range that the log had at the call.
    if (this.#request.live || this.#state !== 'complete' || this.#delivered.length > 0) return false
    const start = this.#startIndex(entries, this.#firstAtCall)
    const lastMatch = entries.findLast(entry => entry.index >= start && this.#selects(entry) && !this.#mayOmit(entry))
    if (lastMatch === undefined || this.#firstAtEnd! <= this.#latestEnd + 1) return false
    // A scan may have started after its last match was deleted, and have read the rest before that was deleted too.
    const { keyPrefix, to = Infinity } = this.#request
    const leavesRest = (firstIndex: number) =>
      firstIndex > lastMatch.index && firstIndex <= Math.min(to, this.#latestEnd)
    return keyPrefix === undefined || !this.#firstIndexesSinceCall().some(leavesRest)
  }

  #hasFailedNeedlessly(entries: Appended[]): boolean {
    if (this.error?.code !== 'WAL_TRUNCATED') return false
    const { live, to, key } = this.#request
    const last = this.#isReverse ? undefined : this.#delivered.at(-1)
    const needed = last ? last.index + 1 : this.#earliestStart(entries)
    const isPlainTail = live && to === undefined && key === undefined
    const mayMeetDeletion = !isPlainTail && entries.some(entry => this.#mayOmit(entry))
    const mayDoubtStart = last === undefined && needed === this.#firstAtEnd && this.#hasUnknownStart(entries)
    return needed >= this.#firstAtEnd! && !mayMeetDeletion && !mayDoubtStart
  }

  /** Once the entries before a timestamp are deleted, a read with an end cannot tell that it needed none of them. */
  #hasUnknownStart(entries: Appended[]): boolean {
    const { live, from, to = Infinity } = this.#request
    const hasNewerEntries = entries.some(({ index }) => index > (live ? to : this.#endAtCall))
    return typeof from === 'object' && this.#firstAtEnd! > this.#firstAtCall && hasNewerEntries
  }
}
