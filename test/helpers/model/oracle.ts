import { Violation } from './violation.js'

export interface ModelEntry {
  readonly index: number
  readonly term: number
  readonly timestamp: number
  readonly data: string
  readonly transactionId: string | undefined
  /** Serialized as JSON. */
  readonly headers?: string | undefined
  readonly key?: string | undefined
  readonly version?: number | undefined
  readonly firstVersion?: number | undefined
  /** What the append passes. Without it, the log adds `firstVersion` after a deletion of the key. */
  readonly deletes?: 'earlier' | 'key' | undefined
  /** The entry is a stub. The model keeps its content, because a power loss can undo an unfinished compaction. */
  readonly erased?: true
}

/** Whether the key index lists the entry. A stub keeps its key only if it was a deletion. */
export function isIndexed({ key, erased, firstVersion }: ModelEntry): boolean {
  return key !== undefined && (!erased || firstVersion !== undefined)
}

/** The entries that a later deletion, at index `upTo` or below, hides. A compaction up to there must erase them. */
export function deletedEntries(entries: readonly ModelEntry[], upTo = Infinity): ModelEntry[] {
  const firstVersions = new Map<string | undefined, number>()
  return entries.toReversed().filter(({ index, key, version, firstVersion = 0 }) => {
    const first = firstVersions.get(key) ?? 0
    if (index <= upTo && firstVersion > first) firstVersions.set(key, firstVersion)
    return version !== UNKNOWN_VERSION && version! < first
  })
}

/** The indexes that may be stubs. An entry of unknown version may be a deletion, which the log adds by itself. */
export function erasableIndexes({ entries, orphans = [] }: LogState): Set<number> {
  const lastUnknown = new Map(entries.filter(({ version }) => version === UNKNOWN_VERSION).map(e => [e.key, e.index]))
  const others = entries.filter(({ erased, key, index }) => erased || index < (lastUnknown.get(key) ?? 0))
  return new Set([...orphans, ...[...deletedEntries(entries), ...others].map(({ index }) => index)])
}

/** The lowest version of a key that these entries do not delete. */
export function firstVersionOf(entries: readonly ModelEntry[], key: string | undefined): number {
  return entries.reduce((first, entry) => (entry.key === key ? Math.max(first, entry.firstVersion ?? 1) : first), 1)
}

/** Matches any version. Used when retention may or may not have removed the key's earlier entries. */
const UNKNOWN_VERSION = 0

/** The sequence of a producer from `index` on, in decimal. Undefined records a deleteProducer(). */
interface ProducerUpdate {
  readonly index: number
  readonly id: string
  readonly sequence?: string
  /** An empty batch stored the sequence. */
  readonly isEmpty?: boolean
}

/** The contents of a log. `entries` is contiguous from `firstIndex`. */
export interface LogState {
  readonly firstIndex: number
  readonly entries: readonly ModelEntry[]
  /** Oldest first. The history is needed because truncateAfter() rolls sequences back. */
  readonly producers?: readonly ProducerUpdate[]
  /** Entries whose deletion was truncated. They are live again, unless a compaction erased them first. */
  readonly orphans?: readonly number[]
}

/** An atomic change to the log. */
export type Change =
  | { kind: 'append'; entries: readonly ModelEntry[]; producer?: { id: string; sequence: string } | undefined }
  | { kind: 'emptyBatch'; id: string; sequence: string }
  | { kind: 'deleteProducer'; id: string }
  | { kind: 'truncateAfter'; index: number }
  | { kind: 'truncateBefore'; index: number }
  | { kind: 'reset'; nextIndex: number }

/** Bounds for the recovered position of a consumer. */
interface Checkpoint {
  /** The highest checkpoint whose promise resolved. */
  stored: number
  requested: number
}

export interface Backup {
  /** The expected contents, if the backup exists. */
  state: LogState
  /** Whether backup() resolved, in which case the backup must exist. */
  isDone: boolean
}

export function nextIndexAfter(state: LogState): number {
  return state.firstIndex + state.entries.length
}

/**
 * Decides which contents are valid after a crash. It records the accepted changes in order. A recovered log must be the
 * result of a prefix of them that includes every acknowledged change.
 */
export class Oracle {
  /** `#states[k]` is the log after the first k changes. */
  #states: LogState[]
  /** The number of the change that appended each entry. */
  #changeByEntry = new Map<ModelEntry, number>()
  /** Number of changes that must survive a power loss. */
  #durable = 0
  /** Number of changes that must survive a process kill. */
  #committed = 0

  /** How far firstIndex may advance without a recorded change. With retention, there is no limit. */
  #headLimit: number
  #checkpoint: Checkpoint = { stored: 0, requested: 0 }
  /** Every entry ever accepted. Shared between copies of the oracle, and copied on write. */
  #known = new Set<string>()
  #isKnownShared = false
  /** After a tail truncation, a checkpoint may validly point past the end of the log. */
  #hasTailTruncation = false
  /** Only a truncation may delete entries that the consumer holds. */
  #hasHeadTruncation = false
  #backups = new Map<string, Backup>()
  /** The entries that a completed compaction has erased. Shared between copies, and replaced on write. */
  #erased: ReadonlySet<string> = new Set()

  constructor(state: LogState, headMayAdvance = false) {
    this.#states = [state]
    this.#headLimit = headMayAdvance ? Infinity : 0
  }

  get headMayAdvance(): boolean {
    return this.#headLimit > 0
  }

  /** From now on, firstIndex may advance by any amount. */
  releaseHead(): void {
    this.#headLimit = Infinity
  }

  get hasTailTruncation(): boolean {
    return this.#hasTailTruncation
  }

  get backups(): ReadonlyMap<string, Readonly<Backup>> {
    return this.#backups
  }

  backupStarted(path: string, { firstIndex, committedIndex }: { firstIndex: number; committedIndex: number }): void {
    const entries = this.current.entries.filter(({ index }) => index >= firstIndex && index <= committedIndex)
    this.#backups.set(path, { state: { firstIndex, entries }, isDone: false })
  }

  backupCompleted(path: string): void {
    const { state } = this.#backups.get(path)!
    this.#backups.set(path, { state, isDone: true })
  }

  /** Pins the contents of a backup: later checks must find the same. */
  foundBackup(path: string, state: LogState): void {
    this.#backups.set(path, { ...this.#backups.get(path)!, state })
  }

  /** Records that compact() has resolved. No crash may bring the entries back. */
  compacted(compactedIndex: number): void {
    this.#erased = new Set([...this.#erased, ...deletedEntries(this.current.entries, compactedIndex).map(identity)])
  }

  /** Learns from an idle log which orphans are stubs, because the next versions of their keys depend on that. */
  resolveOrphans(found: LogState): void {
    const { orphans: _, ...state } = this.current
    new Oracle(this.current, this.headMayAdvance).recover(found)
    const isStub = ({ index }: ModelEntry) => found.entries[index - found.firstIndex]?.erased
    const entries = state.entries.map(entry => (isStub(entry) ? { ...entry, erased: true as const } : entry))
    this.#states[this.accepted] = { ...state, entries }
  }

  checkpointRequested(index: number): void {
    this.#checkpoint = { ...this.#checkpoint, requested: index }
  }

  checkpointStored(index: number): void {
    this.#checkpoint = { ...this.#checkpoint, stored: Math.max(this.#checkpoint.stored, index) }
  }

  /** Checks that a recovered checkpoint is between the last stored and the last requested one, and within the log. */
  recoverCheckpoint(index: number, isHeld: boolean): void {
    const { stored, requested } = this.#checkpoint
    const last = nextIndexAfter(this.current) - 1
    if (index < stored || index > requested || (index > last && !this.#hasTailTruncation))
      throw new Violation(
        `recovered checkpoint ${index} is invalid: stored ${stored}, requested ${requested}, last index ${last}`,
      )
    const { firstIndex } = this.current
    if (isHeld && firstIndex > index + 1 && !this.#hasHeadTruncation && !this.#hasTailTruncation)
      throw new Violation(`retention has passed the recovered checkpoint ${index}: the log starts at ${firstIndex}`)
    // The recovered checkpoint may not be durable yet, so the lower bound stays.
    this.#checkpoint = { stored, requested: index }
  }

  get current(): LogState {
    return this.#states.at(-1)!
  }

  /**
   * Assigns the versions that these entries get if they are appended next. If `keptBy` returns a number, that entry
   * deletes the earlier versions of its key, and with 0 also itself.
   */
  withVersions(entries: readonly ModelEntry[], keptBy?: (position: number) => number | undefined): ModelEntry[] {
    const newest = new Map(this.current.entries.filter(isIndexed).map(entry => [entry.key, entry]))
    return entries.map((entry, i) => {
      if (entry.key === undefined) return entry
      if (this.headMayAdvance) return { ...entry, version: UNKNOWN_VERSION }
      const previous = newest.get(entry.key)
      const version = (previous?.version ?? 0) + 1
      const kept = keptBy?.(i)
      const deletes = kept === undefined ? undefined : kept === 0 ? 'key' : 'earlier'
      const startsKey = deletes === 'earlier' || previous?.firstVersion === version
      const firstVersion = deletes === 'key' ? version + 1 : startsKey ? version : undefined
      const assigned: ModelEntry = { ...entry, version, firstVersion, deletes }
      newest.set(entry.key, assigned)
      return assigned
    })
  }

  lastUpdate(producerId: string): ProducerUpdate | undefined {
    return this.current.producers?.findLast(({ id }) => id === producerId)
  }

  /** Records an accepted change and returns its number. */
  accept(change: Change): number {
    const state = apply(this.current, change)
    this.#states.push(state)
    if (change.kind === 'truncateAfter' || change.kind === 'reset') this.#hasTailTruncation = true
    if (change.kind === 'truncateBefore') this.#hasHeadTruncation = true
    const number = this.#states.length - 1
    if (change.kind !== 'append') return number
    if (this.#isKnownShared) this.#known = new Set(this.#known)
    this.#isKnownShared = false
    for (const entry of change.entries) {
      this.#changeByEntry.set(entry, number)
      this.#known.add(fingerprint(entry))
    }
    return number
  }

  /** Removes the last recorded change, because the log rejected it. */
  withdraw(count: number): void {
    if (count !== this.#states.length - 1) throw new Error(`call ${count} is not the last one`)
    this.#states.length = count
  }

  /** Whether such an entry was ever accepted. */
  wasAccepted(entry: Pick<ModelEntry, 'index' | 'data'>): boolean {
    return this.#known.has(fingerprint(entry))
  }

  /** How many calls were accepted. */
  get accepted(): number {
    return this.#states.length - 1
  }

  /**
   * Undoes a truncateBefore() that failed with ENOSPC. It may still take effect after a crash, if one manifest slot was
   * written.
   */
  undoHeadTruncation(count: number): void {
    const before = this.#states[count - 1]!
    const { firstIndex } = this.#states[count]!
    const kept = before.entries.slice(0, firstIndex - before.firstIndex)
    for (let k = count; k < this.#states.length && this.#states[k]!.firstIndex === firstIndex; k++)
      this.#states[k] = {
        ...this.#states[k],
        firstIndex: before.firstIndex,
        entries: [...kept, ...this.#states[k]!.entries],
      }
    this.#headLimit = Math.max(this.#headLimit, firstIndex)
  }

  /**
   * On a paused log, truncateBefore() overtakes the commits that wait for space. It then acknowledges only those that
   * it has cut into. `before` is the state at the call.
   */
  truncateHeadEarly(index: number, before: LogState): void {
    this.settle(this.#changeThatWrote(index - 1, before), { durable: true })
    this.#states = this.#states.map(state => apply(state, { kind: 'truncateBefore', index }))
  }

  /** A paused log may already have removed the committed part of each truncateBefore() that is still pending. */
  allowPartialHeadTruncation(): void {
    const { firstIndex } = this.current
    if (firstIndex > this.#states[this.#committed]!.firstIndex) this.#headLimit = Math.max(this.#headLimit, firstIndex)
  }

  /** Marks the first `wanted` changes as committed, and optionally as durable. */
  settle(wanted: number, { durable }: { durable: boolean }): void {
    // The last change before a sync() or close() may have been withdrawn since.
    const count = Math.min(wanted, this.accepted)
    this.#committed = Math.max(this.#committed, count)
    if (durable) this.#durable = Math.max(this.#durable, count)
  }

  /** The watermarks that a log reports count as acknowledgments. */
  observe({ durableIndex, committedIndex }: { durableIndex: number; committedIndex: number }): void {
    this.settle(this.#changeThatWrote(durableIndex), { durable: true })
    this.settle(this.#changeThatWrote(committedIndex), { durable: false })
  }

  /** Records a clean shutdown: uncommitted changes are discarded and the rest is durable. */
  close(): void {
    this.#states.length = this.#committed + 1
    this.#durable = this.#committed
  }

  /** Records a log failure: committed but unsynced changes may be lost. */
  fail(): void {
    this.#committed = this.#durable
  }

  afterPowerLoss(): Oracle {
    const copy = this.afterKill()
    copy.#committed = copy.#durable
    return copy
  }

  afterKill(): Oracle {
    const copy = new Oracle(this.current)
    copy.#headLimit = this.#headLimit
    copy.#checkpoint = this.#checkpoint
    copy.#hasTailTruncation = this.#hasTailTruncation
    copy.#hasHeadTruncation = this.#hasHeadTruncation
    copy.#known = this.#known
    copy.#erased = this.#erased
    copy.#isKnownShared = this.#isKnownShared = true
    copy.#backups = new Map(this.#backups)
    copy.#states = this.#states.slice()
    copy.#durable = this.#durable
    copy.#committed = this.#committed
    return copy
  }

  /** Checks the contents of a recovered log and makes them the new baseline. */
  recover(found: LogState): void {
    const allowed = this.#states.slice(this.#committed)
    const isAllowed = (state: LogState) =>
      isSame(found.firstIndex <= this.#headLimit ? advanceHead(state, found.firstIndex) : state, found) &&
      !hasWrongStub(state, found)
    const match = allowed.find(state => isAllowed(state) && describeProducers(state) === describeProducers(found))
    if (match === undefined) throw new Violation(explain(found, allowed))
    const revived = found.entries.find(entry => !entry.erased && this.#erased.has(identity(entry)))
    if (revived !== undefined) throw new Violation(`entry ${revived.index} is readable after compact() erased it`)
    const entries = found.entries.map(entry =>
      entry.erased ? { ...match.entries[entry.index - match.firstIndex]!, erased: true as const } : entry,
    )
    this.#states = [{ firstIndex: found.firstIndex, entries, producers: match.producers ?? [] }]
    this.#changeByEntry.clear()
    this.#durable = this.#committed = 0
  }

  #changeThatWrote(index: number, { entries, firstIndex } = this.current): number {
    const entry = entries[index - firstIndex]
    return (entry && this.#changeByEntry.get(entry)) ?? 0
  }
}

function fingerprint({ index, data }: Pick<ModelEntry, 'index' | 'data'>): string {
  return `${index} ${data.length} ${data.slice(0, 12)}`
}

function identity(entry: ModelEntry): string {
  return `${fingerprint(entry)} ${entry.timestamp} ${entry.key}`
}

function hasWrongStub(state: LogState, found: LogState): boolean {
  const stubs = found.entries.filter(({ erased }) => erased)
  const erasable = stubs.length > 0 ? erasableIndexes(state) : undefined
  return stubs.some(({ index }) => !erasable!.has(index))
}

function advanceHead(state: LogState, firstIndex: number): LogState {
  if (firstIndex <= state.firstIndex || firstIndex > nextIndexAfter(state)) return state
  return { firstIndex, entries: state.entries.slice(firstIndex - state.firstIndex) }
}

function apply(state: LogState, change: Change): LogState {
  const { firstIndex, entries, producers = [] } = state
  switch (change.kind) {
    case 'append': {
      const updates = change.producer ? [{ ...change.producer, index: change.entries.at(-1)!.index }] : []
      return { ...state, entries: [...entries, ...change.entries], producers: [...producers, ...updates] }
    }
    case 'emptyBatch': {
      const update = { id: change.id, sequence: change.sequence, index: nextIndexAfter(state) - 1, isEmpty: true }
      return { ...state, producers: [...producers, update] }
    }
    case 'deleteProducer':
      return { ...state, producers: [...producers, { id: change.id, index: nextIndexAfter(state) - 1 }] }
    case 'truncateAfter': {
      if (change.index === firstIndex + entries.length - 1) return state
      const kept = entries.slice(0, change.index - firstIndex + 1)
      const stillErasable = erasableIndexes({ firstIndex, entries: kept })
      return {
        firstIndex,
        entries: kept,
        producers: producers.filter(({ index }) => index <= change.index),
        orphans: [...erasableIndexes(state)].filter(index => index <= change.index && !stillErasable.has(index)),
      }
    }
    case 'truncateBefore':
      if (change.index <= firstIndex) return state
      return { ...state, firstIndex: change.index, entries: entries.slice(change.index - firstIndex) }
    case 'reset':
      return { firstIndex: change.nextIndex, entries: [] }
  }
}

export function isSame(a: LogState, b: LogState): boolean {
  if (a.firstIndex !== b.firstIndex || a.entries.length !== b.entries.length) return false
  return a.entries.every((entry, i) => difference(entry, b.entries[i]!) === undefined)
}

const FIELDS = [
  'index',
  'data',
  'term',
  'timestamp',
  'transactionId',
  'headers',
  'key',
  'version',
  'firstVersion',
] as const

/** What a stub keeps. That of a deletion also keeps its key and versions. */
const STUB_FIELDS = ['index', 'term', 'timestamp', 'transactionId', 'firstVersion'] as const

function difference(expected: ModelEntry, found: ModelEntry): keyof ModelEntry | undefined {
  if (expected === found) return undefined
  const stubFields = found.firstVersion === undefined ? STUB_FIELDS : ([...STUB_FIELDS, 'key', 'version'] as const)
  const fields: readonly (keyof ModelEntry)[] = found.erased ? stubFields : FIELDS
  return fields.find(
    field => expected[field] !== found[field] && !(/version/i.test(field) && expected.version === UNKNOWN_VERSION),
  )
}

function explain(found: LogState, allowed: readonly LogState[]): string {
  const lines = allowed.map(state => `  ${extent(state)}${describeProducers(state)}${firstDifference(found, state)}`)
  return `the log contains ${extent(found)}${describeProducers(found)}, but the valid states are:\n${lines.join('\n')}`
}

function describeProducers({ producers = [] }: LogState): string {
  const latest = new Map(producers.map(({ id, sequence }) => [id, sequence]))
  return [...latest]
    .map(([id, sequence]) => (sequence === undefined ? '' : ` ${id}@${sequence}`))
    .sort()
    .join('')
}

function extent(state: LogState): string {
  const count = state.entries.length
  return count === 0
    ? `nothing, next index ${state.firstIndex}`
    : `${state.firstIndex} to ${state.firstIndex + count - 1}`
}

function firstDifference(found: LogState, state: LogState): string {
  if (found.firstIndex !== state.firstIndex) return ''
  for (const [i, entry] of state.entries.entries()) {
    const other = found.entries[i]
    if (other === undefined) return ''
    const field = difference(entry, other)
    if (field !== undefined)
      return ` (${field} of ${entry.index}: found ${show(other[field])}, not ${show(entry[field])})`
  }
  return hasWrongStub(state, found) ? ' (an entry is erased without a deletion)' : ''
}

function show(value: unknown): string {
  return String(value).slice(0, 24)
}
