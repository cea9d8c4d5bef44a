/* Types and validation that all backends share for keyed streams and idempotent producers. */
import { types } from '../util/builtins.js'
import { WalError } from './errors.js'
import type { Entry } from './types/entries.js'
import { asScope, type OptionRule, optionsOf, rules } from './validate.js'

/** Maximum UTF-8 size of a key or producer id. Its stored length is one byte. */
export const MAX_KEY_BYTES = 255
/** Keys that a listing reads between two event loop iterations. */
export const PAGE_KEYS = 4096
/** Bounds the producer snapshot, which every segment repeats. */
export const MAX_PRODUCERS = 1024
export const MAX_SEQUENCE = 0xffff_ffff_ffff_ffffn

/** The producer whose sequence is the highest `timeOf` of a stored record. See streams/unique/record-times.ts. */
export const NEWEST_RECORD = 'walrus:time'

/** The state of a producer after one append. It is stored in the last entry of that append, if it has one. */
export interface ProducerState {
  readonly id: string
  readonly sequence: bigint
  /** Running CRC-32 of the chunks of a stream that numbers them itself. Undefined for explicit sequences. */
  readonly checksum: number | undefined
  /** CRC-32 of the batch that a stream stored with an explicit sequence. */
  readonly batchChecksum?: number
  /** An empty batch stored this explicit sequence. Excludes both checksums. */
  readonly isEmpty?: true
}

export type ProducerStates = ReadonlyMap<string, ProducerState>

export function newestRecordState(time: number): ProducerState {
  return { id: NEWEST_RECORD, sequence: BigInt(time), checksum: undefined }
}

export function newestRecordOf(producers: ProducerStates): number | undefined {
  const state = producers.get(NEWEST_RECORD)
  return state && Number(state.sequence)
}

/** What a copy that starts after entry `index` needs, if its source has no producers as of that entry. */
export function producersForCopy(keyIndex: KeyIndex, index: number): ProducerStates {
  const time = keyIndex.newestRecordAt(index)
  return new Map(time === undefined ? [] : [[NEWEST_RECORD, newestRecordState(time)]])
}

/** The new state of a producer, or its deletion. */
export type ProducerChange = ProducerState | { readonly id: string; readonly sequence: undefined }

export function applyProducerChange(states: Map<string, ProducerState>, change: ProducerChange): void {
  if (change.sequence === undefined) states.delete(change.id)
  else states.set(change.id, change)
}

/** The changes that turn `from` into `to`. Deletions come first, so that MAX_PRODUCERS holds after each change. */
export function diffProducers(from: ProducerStates, to: ProducerStates): ProducerChange[] {
  const fields = ['sequence', 'checksum', 'batchChecksum', 'isEmpty'] as const
  return [
    ...[...from.keys()].filter(id => !to.has(id)).map(id => ({ id, sequence: undefined })),
    ...[...to.values()].filter(state => fields.some(field => from.get(state.id)?.[field] !== state[field])),
  ]
}

/** For a copy in another encoding. The checksum covers the encoded bytes, so a rerun could not reproduce it there. */
export function withoutBatchChecksum({ batchChecksum: _, ...state }: ProducerState): ProducerState {
  return state
}

/** A stream's exclusive use of a producer id. */
export interface ProducerLease {
  /** Resolves with the producer's state once that state is committed. */
  stored(): Promise<ProducerState | undefined>
  /** The state at once, which may not be committed yet. A shared log has to ask its owner, so it lacks this. */
  accepted?(): ProducerState | undefined
  /** Idempotent. */
  release(): void
}

export const COMMAND: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.command')

/** A condition on a key, which needs no entry in the batch. */
export interface KeyCondition {
  readonly key: string
  readonly version: number
  /** The index that the key's last entry must have. After a truncation, other entries can reuse its version. */
  readonly lastIndex?: number | undefined
}

/** What commands add to the options of a batch. A symbol, so that wrappers of a log pass it on. */
export interface CommandOptions {
  readonly [COMMAND]?:
    | {
        /** The encoded events, which the new state was computed from. Encoding them again could give other bytes. */
        readonly payloads: readonly Uint8Array[]
        readonly conditions: readonly KeyCondition[]
      }
    | undefined
}

/** The conditions of a command, or those of the `expectedVersions` option. */
export function keyConditions(
  options: CommandOptions & { expectedVersions?: ReadonlyMap<string, number> | undefined },
): readonly KeyCondition[] | undefined {
  const { expectedVersions, [COMMAND]: command } = options
  return command?.conditions ?? (expectedVersions && [...expectedVersions].map(([key, version]) => ({ key, version })))
}

export function keyRewritten(key: string, version: number): WalError {
  const message = `The entries of key '${key}' were truncated while a command was running. Nothing was appended. Reload the key and retry.`
  return new WalError('WAL_WRONG_EXPECTED_VERSION', message, { key, expected: version, actual: version })
}

/** An inclusive range of log indexes. */
export interface IndexBounds {
  readonly firstIndex: number
  readonly lastIndex: number
}

export interface KeyPageRequest extends IndexBounds {
  /** 0 selects every version, including those before a restart at version 1. */
  readonly fromVersion: number
  readonly limit: number
}

/** An entry that has a `firstVersion`. See deletions.ts. */
export interface Deletion {
  readonly index: number
  readonly firstVersion: number
}

/** Receives the entries of a key, newest first. Returns false to stop. */
export type KeyVisitor = (index: number, version: number) => boolean

/**
 * Looks up keys and producers among the entries that a backend has stored. Lookups are synchronous because
 * admission is, and may block to rebuild a cache. They throw if stored entries are unreadable, and never guess.
 */
export interface KeyIndex {
  visit(key: string, range: IndexBounds, visitor: KeyVisitor): void
  /** The indexes of the key's oldest entries in the range, in log order. The cost does not depend on how many follow. */
  page(key: string, request: KeyPageRequest): number[]
  /** The key's newest entry in the range that has a `firstVersion`. */
  lastDeletion(key: string, range: IndexBounds): Deletion | undefined
  /** If false, none of the entries that lookups have returned so far is a deletion. */
  readonly hasSeenDeletions: boolean
  /** Writers only. Whether no entry has a key. Read it after a lookup that has found nothing. */
  readonly hasNoKeys?: boolean
  /**
   * The producers as of entry `index`, which is at least `firstIndex - 1`. Includes the empty batches and deletions
   * between that entry and the next. Later commits may mutate the result.
   */
  producersAt(index: number): ProducerStates
  /** The sequence of NEWEST_RECORD in producersAt(). If JetStream no longer has that one, the earliest that it has. */
  newestRecordAt(index: number): number | undefined
  /**
   * The wanted keys in the range that are not deleted, in any order. Different pages may repeat a key. The event loop
   * runs after each page.
   */
  keys(isWanted: (key: string) => boolean, range: IndexBounds, prefix?: string): AsyncIterable<string[]>
  /** Runs lookups without blocking for long. `read` is restarted after each slice of a rebuild. */
  query<R>(read: () => R): Promise<R>
  /** File logs only. Like `query`, but returns undefined if it would have to wait, or if `read` throws. */
  tryQuery?<R>(read: () => R): R | undefined
}

/** The newest entry of a key in the range. Index and version are 0 if there is none. */
export function findLatest(keyIndex: KeyIndex, key: string, range: IndexBounds): { index: number; version: number } {
  const latest = { index: 0, version: 0 }
  keyIndex.visit(key, range, (index, version) => {
    latest.index = index
    latest.version = version
    return false
  })
  return latest
}

export function isValidKey(key: string): boolean {
  return (
    key !== '' && key.isWellFormed() && (key.length * 3 <= MAX_KEY_BYTES || Buffer.byteLength(key) <= MAX_KEY_BYTES)
  )
}

/** For keys and producer ids. */
export const keyRule: OptionRule = {
  must: `be a string of 1 to ${MAX_KEY_BYTES} bytes of UTF-8`,
  isType: value => typeof value === 'string',
  isValid: value => isValidKey(value as string),
}

/** For the options `key` and `keyPrefix` of a read. */
export const scopeRule = /* @__PURE__ */ asScope(keyRule)

export const expectedVersionsRule: OptionRule = {
  must: 'be a Map from keys to non-negative integers',
  isType: value => types.isMap(value) && [...value].every(([key, n]) => keyRule.isType(key) && typeof n === 'number'),
  isValid: value =>
    [...(value as Map<string, number>)].every(([key, n]) => isValidKey(key) && Number.isSafeInteger(n) && n >= 0),
}

export const sequenceRule: OptionRule = {
  must: 'be a non-negative safe integer or a bigint from 0 to 2^64 - 1',
  isType: value => typeof value === 'number' || typeof value === 'bigint',
  isValid: value =>
    typeof value === 'bigint'
      ? value >= 0n && value <= MAX_SEQUENCE
      : Number.isSafeInteger(value) && Number(value) >= 0,
}

// Bundlers keep the arguments of a pure call if they have a spread, and with these all of `rules`.
export const producerRule = /* @__PURE__ */ (() =>
  optionsOf({
    id: { ...keyRule, required: true },
    sequence: { ...sequenceRule, required: true },
    contiguous: rules.boolean,
  }))()

export function storedByEmptyBatch(id: string, sequence: bigint): WalError {
  const message = `Sequence ${sequence} of producer '${id}' was stored by an empty batch, so these entries are not in the log. Nothing was appended. An empty batch may only use a position that the source will never give to entries.`
  return new WalError('WAL_MISMATCH', message, { producer: id })
}

export function mixedSequences({ id, checksum }: ProducerState): WalError {
  const mode = checksum === undefined ? 'explicit sequences' : 'automatically numbered stream chunks'
  const message = `Producer '${id}' uses ${mode}, and the two kinds of sequence cannot be mixed. Resume with the same kind. Another id would store the same data again.`
  return new WalError('WAL_MISMATCH', message, { producer: id })
}

/** Hidden from users, because a bigint would make JSON.stringify(entry) throw. */
const PRODUCER: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.producer')

declare const IS_COMPLETE: unique symbol

/**
 * An entry that was decoded with its producer state. Ordinary reads skip that state, which costs half as much as parsing
 * a small event. Whatever stores an entry again takes this type, so that it cannot lose the state unnoticed.
 */
export type CompleteEntry<T> = Entry<T> & { readonly [IS_COMPLETE]: true }

export function setEntryProducer(entry: object, producer: ProducerState): void {
  Object.defineProperty(entry, PRODUCER, { value: producer })
}

/** The producer state stored in an entry. Copies of the entry do not have it. */
export function entryProducer(entry: CompleteEntry<unknown>): ProducerState | undefined {
  return (entry as { [PRODUCER]?: ProducerState })[PRODUCER]
}
