import type { HashedKey } from '../../codec/keys/hashed-key.js'
import type { PostingLog } from '../../codec/keys/posting-log.js'
import type { AcceptBatchOptions, BatchEntry } from '../../common/backend/admission.js'
import { deletesKey } from '../../common/deletions.js'
import { checkDeletes, checkExpectedVersion, checkKey, checkSequence } from '../../common/entry.js'
import { isErased } from '../../common/erased.js'
import { WalError } from '../../common/errors.js'
import {
  applyProducerChange,
  findLatest,
  type KeyCondition,
  type KeyIndex,
  keyConditions,
  keyRewritten,
  keyRule,
  mixedSequences,
  newestRecordOf,
  type ProducerChange,
  type ProducerLease,
  type ProducerState,
  type ProducerStates,
  storedByEmptyBatch,
} from '../../common/keys.js'
import { checkArgument, invalidOption } from '../../common/validate.js'
import type { Clock } from '../../util/clock.js'
import { awaitedLater } from '../../util/promises.js'
import { wrongVersion } from '../errors.js'
import type { ProducerLimit } from './producer-limit.js'
import type { Watermarks } from './watermarks.js'

interface KeyVersion {
  readonly index: number
  readonly key: string
  readonly version: number
  readonly firstVersion: number | undefined
}

/** The newest entry of a key. One that the KeyIndex has returned lacks the `firstVersion` property. */
type Latest = Omit<KeyVersion, 'key'> | { readonly index: number; readonly version: number }

/** The versions and producer state that a batch stores if it is accepted. */
export interface Assignment {
  readonly lastIndex: number
  /** This has one element per entry of the batch. */
  readonly keys: readonly (KeyVersion | undefined)[]
  readonly producer: ProducerState | undefined
}

type ProducerSource = Pick<AcceptBatchOptions, 'producer' | 'lease'>

/** A queued change of the producers that takes effect with or after entry `index`. */
interface PendingChange {
  index: number
  change: ProducerChange
  /** Settles once the KeyIndex reflects a change that no entry carries. Undefined if entry `index` carries it. */
  readonly stored?: Promise<unknown>
}

interface ConditionHost {
  readonly watermarks: Watermarks
  readonly keyIndex: KeyIndex
  readonly lookupKey: HashedKey
  readonly clock: Clock
  readonly producerLimit: ProducerLimit
  readonly deletesConsumed: boolean
  acceptedKeys(): PostingLog
  committed(index: number): Promise<void>
  /** Resolves when all queued operations have completed. */
  flush(): Promise<void>
}

const NO_ENTRY: Latest = { index: 0, version: 0, firstVersion: undefined }

/** Recovery seals the newest segment, so such a log forgets its keys after a crash, which is when sources send again. */
const FORGETS_KEYS =
  'atomicWritable() and expectedVersion: 0 cannot be used with retention.deleteConsumed: the log could forget a key at once, and store a retry again. Nothing was appended. Use only maxAgeMs or maxBytes.'

/**
 * Assigns key versions and checks expected versions and producer sequences, for every backend. It overlays the
 * operations that are still queued on the backend's KeyIndex, so each call sees the effect of all earlier calls.
 */
export class AppendConditions {
  readonly #host: ConditionHost
  /** The queued producer changes, in call order. */
  #pendingProducers: PendingChange[] = []
  /** The cached result of `producers()`. */
  #producers: Map<string, ProducerState> | undefined
  /** The cached `newestDeletedRecord`, which can cost the scan of a segment. A stream may last for only one record. */
  #newestDeleted: { index: number; time: number | undefined } | undefined
  readonly #leases = new Map<string, ProducerLease>()
  /** For each conflict, the commit of the entry that caused it. */
  readonly #competingCommits = new WeakMap<WalError, Promise<unknown>>()

  constructor(host: ConditionHost) {
    this.#host = host
  }

  /** Validates a batch without changing any state. Returns undefined if it involves neither keys nor a producer. */
  check(entries: readonly BatchEntry[], options: AcceptBatchOptions): Assignment | undefined {
    // The producer is checked first, so that a retried append is reported as a duplicate, not as a conflict with itself.
    const isEmpty = entries.length === 0
    const producer =
      options.producer &&
      (options.verbatim
        ? stateAfter(options.producer, isEmpty)
        : this.#checkProducer(options.producer, isEmpty, options))
    const checked = this.#checkKeys(options)
    if (producer === undefined && !entries.some(isKeyed)) return undefined
    const { lastIndex } = this.#host.watermarks
    const known = checked ?? (entries.length > 1 ? new Map<string, Latest>() : undefined)
    const keys = entries.map((entry, i) => {
      if (!isKeyed(entry)) return undefined
      const index = lastIndex + 1 + i
      const key = entry.key!
      if (options.verbatim) return this.#verbatim(index, entry)
      const keyed = this.#assign(index, entry, known?.get(key))
      known?.set(key, keyed)
      return keyed
    })
    return { lastIndex: lastIndex + entries.length, keys, producer }
  }

  #verbatim(index: number, entry: BatchEntry): KeyVersion | undefined {
    // This can fail, which it must not do once the entry is queued.
    this.#host.acceptedKeys()
    const { key, version, firstVersion } = entry
    // The stub of an erased entry keeps its key only for a deletion.
    if (isErased(entry) && firstVersion === undefined) return undefined
    return { index, key: key!, version: version!, firstVersion }
  }

  /** Like check(), for one entry and no conditions on its batch. */
  checkEntry(entry: BatchEntry, source: ProducerSource): Assignment | undefined {
    const producer = source.producer && this.#checkProducer(source.producer, false, source)
    const index = this.#host.watermarks.lastIndex + 1
    const keyed = isKeyed(entry) ? this.#assign(index, entry, undefined) : undefined
    return keyed === undefined && producer === undefined ? undefined : { lastIndex: index, keys: [keyed], producer }
  }

  /** Checks the conditions on an entire batch, if it has any, and returns the newest entries of their keys. */
  #checkKeys(options: AcceptBatchOptions): Map<string, Latest> | undefined {
    const { key: batchKey, expectedVersion } = options
    const conditions: readonly KeyCondition[] | undefined =
      expectedVersion === undefined ? keyConditions(options) : [{ key: batchKey!, version: expectedVersion }]
    if (conditions === undefined) return undefined
    const checked = new Map<string, Latest>()
    for (const { key, version, lastIndex } of conditions) {
      const latest = this.#checkVersion(key, version, undefined)
      if (lastIndex !== undefined && lastIndex !== latest.index)
        throw this.#conflict(keyRewritten(key, version), this.#host.flush())
      checked.set(key, latest)
    }
    return checked
  }

  #assign(index: number, entry: BatchEntry, known: Latest | undefined): KeyVersion {
    const deletes = checkDeletes(entry)
    const key = entry.key!
    const latest = this.#checkVersion(key, entry.expectedVersion, known)
    const version = latest.version + 1
    if (deletes !== undefined) return { index, key, version, firstVersion: deletes === 'key' ? version + 1 : version }
    // The deletion can then leave with the head of the log, and the key still starts at this entry.
    const isDeleted =
      'firstVersion' in latest ? latest.firstVersion === version : deletesKey(this.#host.keyIndex, key, latest)
    return { index, key, version, firstVersion: isDeleted ? version : undefined }
  }

  /** Records a checked batch once it is queued. */
  accepted({ lastIndex, keys, producer }: Assignment): void {
    const { watermarks, lookupKey } = this.#host
    for (let i = 0; i < keys.length; i++) {
      const entry = keys[i]
      const index = watermarks.lastIndex - keys.length + 1 + i
      if (entry !== undefined)
        this.#host.acceptedKeys().add(lookupKey.set(entry.key), index, entry.version, entry.firstVersion)
    }
    if (producer !== undefined) this.producerAccepted(lastIndex, producer)
  }

  /** Records the producer state that the queued entry `index` carries. */
  producerAccepted(index: number, producer: ProducerState): void {
    const newest = this.#pendingProducers.at(-1)
    if (newest?.change.id !== producer.id || newest.stored !== undefined) {
      this.#addPending({ index, change: producer })
      return
    }

    // Only a producer's newest change is ever looked up, so a stream need not keep one for each queued entry.
    newest.index = index
    newest.change = producer
    this.#producers?.set(producer.id, producer)
  }

  /** Records a queued change that no entry carries. See PendingChange for `stored`. */
  changeQueued(change: ProducerChange, stored: Promise<unknown>): void {
    const pending = { index: this.#host.watermarks.lastIndex, change, stored }
    this.#addPending(pending)
    const remove = () => {
      const at = this.#pendingProducers.indexOf(pending)
      if (at >= 0) this.#pendingProducers.splice(at, 1)
      this.#newestDeleted = undefined
    }
    // A rejection means that the log has stopped. The caller reports it.
    stored.then(remove, () => undefined)
  }

  #addPending(pending: PendingChange): void {
    this.#pendingProducers.push(pending)
    if (this.#producers !== undefined) applyProducerChange(this.#producers, pending.change)
  }

  /** Drops the entries up to `lastIndex`, which the KeyIndex now covers. */
  committed(lastIndex: number): void {
    if (this.#pendingProducers.length === 0) return
    const isQueued = ({ index, stored }: PendingChange) => index >= lastIndex + (stored === undefined ? 1 : 0)
    const covered = this.#pendingProducers.findIndex(isQueued)
    this.#pendingProducers.splice(0, covered < 0 ? Infinity : covered)
  }

  /** Whether a queued entry restarts a key at version 1 that still has entries until a head truncation completes. */
  dependsOnHeadTruncation(): boolean {
    const { keyIndex, watermarks } = this.#host
    const stored = { firstIndex: watermarks.firstIndex, lastIndex: watermarks.committedIndex }
    if (stored.lastIndex === watermarks.lastIndex) return false
    const keys = this.#host.acceptedKeys()
    for (let index = stored.lastIndex + 1; index <= keys.lastIndex; index++)
      if (keys.versionAt(index) === 1 && findLatest(keyIndex, keys.keyAt(index), stored).version > 0) return true
    return false
  }

  /** Nothing is queued during a tail truncation, so only the caches are out of date. */
  tailTruncated(): void {
    this.#producers = undefined
    this.#newestDeleted = undefined
  }

  /**
   * Rejects with an error that admission threw. A conflict or duplicate is withheld until the competing entry is
   * committed, because callers take it as proof that the entry exists. If that entry fails, its error is used instead.
   */
  async confirmRejection(error: unknown): Promise<never> {
    const commit = this.#competingCommits.get(error as WalError)
    if (commit !== undefined) await commit
    throw error
  }

  /** The caller must subscribe to `commit` now: after a truncation, its index could belong to a different entry. */
  #conflict(error: WalError, commit: Promise<unknown>): WalError {
    awaitedLater(commit)
    this.#competingCommits.set(error, commit)
    return error
  }

  /** Returns the key's newest entry, which is `known` if the same batch has looked it up or added one. */
  #checkVersion(uncheckedKey: string | undefined, expected: number | undefined, known: Latest | undefined): Latest {
    if (expected !== undefined) checkExpectedVersion(expected, uncheckedKey)
    if (expected === 0 && this.#host.deletesConsumed) throw invalidOption(FORGETS_KEYS)
    const key = checkKey(uncheckedKey!)
    const latest = known ?? this.latest(key)
    const actual = latest.version
    if (expected === undefined || expected === actual) return latest
    const error = wrongVersion(key, expected, actual)
    const { watermarks } = this.#host
    const commit = this.#host.committed(this.#host.acceptedKeys().newest(this.#host.lookupKey.set(key)))
    // Readers see the key's old version until a head truncation completes, so a reload before that would conflict again.
    const isRemoving = watermarks.plannedFirstIndex > watermarks.firstIndex
    throw this.#conflict(error, isRemoving ? Promise.all([commit, this.#host.flush()]) : commit)
  }

  /** The version of a key after all queued operations. */
  version(key: string): number {
    return this.latest(key).version
  }

  get deletesConsumed(): boolean {
    return this.#host.deletesConsumed
  }

  get firstIndex(): number {
    return this.#host.watermarks.plannedFirstIndex
  }

  now(): number {
    return Math.floor(this.#host.clock.now())
  }

  get newestRecord(): number | undefined {
    return newestRecordOf(this.producers())
  }

  get newestDeletedRecord(): number | undefined {
    const { keyIndex, watermarks } = this.#host
    const index = watermarks.plannedFirstIndex - 1
    // The KeyIndex does not cover queued entries, so all of them count.
    if (index > watermarks.committedIndex) return this.newestRecord
    if (this.#newestDeleted?.index !== index) this.#newestDeleted = { index, time: keyIndex.newestRecordAt(index) }
    return this.#newestDeleted.time
  }

  latest(key: string): Latest {
    const { keyIndex, lookupKey, watermarks } = this.#host
    const firstIndex = watermarks.plannedFirstIndex
    const keys = this.#host.acceptedKeys()
    const index = keys.newest(lookupKey.set(key))
    // A failed log falls back to its durable entries, but `keys` still lists later ones, such as 12 if only 10 are durable.
    if (index > watermarks.lastIndex) return findLatest(keyIndex, key, { firstIndex, lastIndex: watermarks.lastIndex })
    if (index >= firstIndex)
      return { index, version: keys.versionAt(index)!, firstVersion: keys.deletions?.versionAt(index) }
    const lastIndex = Math.min(keys.firstIndex - 1, watermarks.committedIndex)
    return lastIndex < firstIndex ? NO_ENTRY : findLatest(keyIndex, key, { firstIndex, lastIndex })
  }

  // ---- Producers

  get hasQueuedProducers(): boolean {
    return this.#pendingProducers.length > 0
  }

  /** The producers after all queued operations. */
  producers(): ProducerStates {
    if (this.#producers !== undefined) return this.#producers
    const { keyIndex, watermarks } = this.#host
    const states = new Map(keyIndex.producersAt(watermarks.committedIndex))
    for (const { change } of this.#pendingProducers) applyProducerChange(states, change)
    this.#producers = states
    return states
  }

  /** Resolves when the last queued change of a producer is committed. */
  async producerCommitted(id: string): Promise<void> {
    const pending = this.#pendingProducers.findLast(({ change }) => change.id === id)
    if (pending !== undefined) await (pending.stored ?? this.#host.committed(pending.index))
  }

  /** Whether the producer has reached `sequence`, so that an empty batch with it is ignored. */
  hasReached({ id, sequence }: ProducerInput): boolean {
    return checkSequence(sequence) <= (this.producers().get(id)?.sequence ?? -1n)
  }

  lease(id: string): ProducerLease {
    checkArgument('a producer stream', 'id', id, keyRule)
    this.assertNotLeased(id)
    const lease: ProducerLease = {
      stored: async () => {
        const [state, committed] = await this.#host.keyIndex.query(
          () => [this.producers().get(id), this.producerCommitted(id)] as const,
        )
        await committed
        return state
      },
      accepted: () => this.producers().get(id),
      release: () => {
        if (this.#leases.get(id) === lease) this.#leases.delete(id)
      },
    }
    this.#leases.set(id, lease)
    return lease
  }

  assertRoomFor(id: string): void {
    const producers = this.producers()
    if (!producers.has(id)) this.#host.producerLimit.checkNew(id, producers)
  }

  assertNotLeased(id: string): void {
    if (this.#leases.has(id)) throw producerInUse(id)
  }

  #checkProducer(producer: ProducerInput, isEmpty: boolean, { lease }: ProducerSource): ProducerState {
    const { id, checksum } = producer
    const next = stateAfter(producer, isEmpty)
    if (this.#leases.get(id) !== lease) this.assertNotLeased(id)
    const producers = this.producers()
    const current = producers.get(id)
    if (current === undefined) {
      this.#host.producerLimit.checkNew(id, producers)
      return next
    }
    if ((checksum === undefined) !== (current.checksum === undefined)) throw mixedSequences(current)
    if (producer.contiguous && next.sequence > current.sequence + 1n) throw sequenceGap(next, current)
    if (next.sequence > current.sequence) return next
    if (current.isEmpty && next.sequence === current.sequence) throw storedByEmptyBatch(id, next.sequence)
    throw this.#conflict(duplicateSequence(next, current), this.producerCommitted(id))
  }
}

type ProducerInput = NonNullable<AcceptBatchOptions['producer']>

/** The running checksum of a numbered stream already shows whether a chunk was empty. */
function stateAfter({ id, sequence, checksum, batchChecksum }: ProducerInput, isEmpty: boolean): ProducerState {
  const state = { id, sequence: checkSequence(sequence), checksum }
  if (checksum !== undefined) return state
  if (isEmpty) return { ...state, isEmpty }
  return batchChecksum === undefined ? state : { ...state, batchChecksum }
}

function isKeyed({ key, expectedVersion, deletes }: BatchEntry): boolean {
  return key !== undefined || expectedVersion !== undefined || deletes !== undefined
}

function producerInUse(id: string): WalError {
  const message = `Producer '${id}' is in use by a stream. Wait for that stream to close. Use another id only for a different source.`
  return new WalError('WAL_PRODUCER_ACTIVE', message, { producer: id })
}

function sequenceGap({ id, sequence }: ProducerState, current: ProducerState): WalError {
  const message = `Sequence ${sequence} of producer '${id}' leaves a gap after its stored sequence ${current.sequence}. Nothing was appended. Resume at the stored sequence. If the source no longer has the positions in between, they are lost.`
  return new WalError('WAL_MISMATCH', message, { producer: id })
}

function duplicateSequence({ id, sequence }: ProducerState, current: ProducerState): WalError {
  const message = `Sequence ${sequence} of producer '${id}' is not above its stored sequence ${current.sequence}. Nothing was appended. This shows that the data is stored only if the source never reorders or reuses sequences.`
  return new WalError('WAL_DUPLICATE', message, { producer: id })
}
