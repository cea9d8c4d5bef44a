/*
 * Entry metadata: validation, copying and size accounting. Code that passes metadata on (transactions, streams, dead
 * letters, copyWal) uses these functions instead of naming fields. They are typed so that a field added to
 * `EntryOptions` or `Entry` does not compile until it is handled here.
 */

import { isPlainObject } from '../util/plain-object.js'
import { assertMayFit } from './entry-limit.js'
import { isErased, markErased } from './erased.js'
import { WalError } from './errors.js'
import { type CompleteEntry, isValidKey, keyRule, sequenceRule } from './keys.js'
import { REPLACES, REPLACES_HEADER, replacedOf, setReplaced } from './replaced.js'
import type {
  ConditionalEntryOptions,
  Entry,
  EntryInput,
  EntryMetadata,
  EntryOptions,
  Timestamp,
} from './types/entries.js'
import {
  adviceForBytes,
  checkArgument,
  invalidOption,
  type OptionRule,
  oneOf,
  rules,
  show,
  toEpochMs,
  wrongType,
} from './validate.js'

/** Requires every property of `T` to be listed, even if its value is undefined. */
export type AllFields<T> = { [K in keyof Required<T>]: T[K] }

/** Size of the length prefix of stored headers. */
export const HEADERS_PREFIX_BYTES = 4
/** Size of the version and length that precede a stored key. */
export const KEY_PREFIX_BYTES = 9
export const FIRST_VERSION_BYTES = 8

const deletesRule = oneOf('earlier', 'key')

/** Option rules for every call that accepts `EntryOptions`. */
export const entryRules: Record<keyof EntryOptions, OptionRule> = {
  // The range is checked on append, which reports WAL_INVALID_ENTRY.
  term: rules.number,
  timestamp: rules.timestamp,
  headers: rules.headers,
  key: { must: 'be a string', isType: keyRule.isType },
  deletes: deletesRule,
}

export const conditionalEntryRules: Record<keyof ConditionalEntryOptions, OptionRule> = {
  ...entryRules,
  expectedVersion: rules.number,
}

/** Properties that the log assigns. An entry that was read may have them when it is appended again. */
const ASSIGNED_FIELDS: Record<Exclude<keyof EntryMetadata, keyof EntryOptions>, true> = {
  index: true,
  checksum: true,
  transactionId: true,
  version: true,
  firstVersion: true,
  replacesIndex: true,
}

/**
 * Rejects unknown properties, because a misspelled condition would otherwise turn into an unconditional append.
 *
 * Also rejects a `firstVersion` without `deletes`, for which no default is safe. Ignoring it would keep a deleted key
 * readable, and applying it would delete entries that this log has from other sources. The code is WAL_INVALID_OPTION,
 * so that `onInvalid` cannot skip the deletion.
 *
 * The same holds for a correction. As a plain entry, it would count beside the record that it replaces. Only a stream with
 * `newestBy` can find that record in this log.
 */
export function checkEntryInput(
  call: string,
  entry: unknown,
  hasNewestBy = false,
): asserts entry is EntryInput<unknown> {
  if (typeof entry !== 'object' || entry === null || ArrayBuffer.isView(entry)) {
    throw wrongType(
      `Each entry of ${call} must be an object with a 'data' property, got ${show(entry)}${adviceForBytes(entry)}`,
    )
  }
  const { firstVersion, deletes, replacesIndex } = entry as Partial<EntryMetadata> & EntryOptions
  if (firstVersion !== undefined && deletes === undefined) throw undecidedDeletion(call)
  if (replacesIndex !== undefined && !hasNewestBy) throw foreignCorrection(call)
  for (const name in entry) {
    if (name === 'data' || Object.hasOwn(conditionalEntryRules, name)) continue
    if ('index' in entry && Object.hasOwn(ASSIGNED_FIELDS, name)) continue
    const known = Object.keys(conditionalEntryRules).join(', ')
    throw invalidOption(`An entry of ${call} has the unknown property '${name}'. Valid properties: data, ${known}`)
  }
}

function undecidedDeletion(call: string): WalError {
  return invalidOption(
    `An entry of ${call} has a firstVersion and no 'deletes': it deletes entries of its key in the log that it was read from. ` +
      'To copy a log, use copyWal() from walrus-wal/admin. ' +
      "To delete all earlier entries of that key in this log too, add deletes: isDeletion(entry) ? 'key' : 'earlier', but only to entries that have a firstVersion. " +
      'Removing firstVersion drops the deletion, and the deleted entries stay readable in this log. ' +
      'What a stream has stored before this entry remains, so do not pipe that in again',
  )
}

function foreignCorrection(call: string): WalError {
  return invalidOption(
    `An entry of ${call} has a replacesIndex: it corrects a record of the log that it was read from, and a view of this log would count both. ` +
      "Pipe the entries into a stream with input: 'entry', 'uniqueBy' and 'newestBy', or use copyWal() from walrus-wal/admin. " +
      'To keep each version as a record of its own, remove replacesIndex',
  )
}

/**
 * Validates and copies the metadata that a writer can set. The source may be an options object or an entry that was
 * read; other properties are left out. The copy shares no mutable state with the source.
 */
export function copyEntryOptions(source: EntryOptions): AllFields<EntryOptions> {
  const { term, timestamp, headers, key } = source
  return {
    term: term === undefined ? undefined : checkTerm(term),
    timestamp: timestamp === undefined ? undefined : checkTimestamp(timestamp),
    headers: checkedHeaders(headers),
    key: key === undefined ? undefined : checkKey(key),
    deletes: checkDeletes(source),
  }
}

/** Returns `deletes`. Throws WAL_INVALID_OPTION, or a TypeError for a wrong type. */
export function checkDeletes({ deletes, key }: EntryOptions): EntryOptions['deletes'] {
  if (deletes === undefined) return undefined
  checkArgument('an entry', 'deletes', deletes, deletesRule)
  if (key === undefined) throw invalidOption('deletes requires a key')
  return deletes
}

/** The input that stores an entry of another log unchanged, in a batch with `verbatim`. */
export function verbatimInput<T>(entry: CompleteEntry<T>): EntryInput<T> & Pick<Entry<T>, 'version' | 'firstVersion'> {
  const { data, version, firstVersion } = entry
  const input = { data, ...copyEntryOptions(entry), version, firstVersion, [REPLACES]: replacedOf(entry)?.header }
  return isErased(entry) ? markErased(input) : input
}

/** The entries of appendBatch(). Only one gets `deletes`: the first if the batch survives, otherwise the last. */
export function batchEntries<In>(data: readonly In[], options: EntryOptions): EntryInput<In>[] {
  const metadata = copyEntryOptions(options)
  const { deletes } = metadata
  metadata.deletes = undefined
  const hasMetadata = Object.values(metadata).some(value => value !== undefined)
  // map() would keep holes, and Array.from() with a callback is measurably slower.
  const entries = new Array<EntryInput<In>>(data.length)
  for (let i = 0; i < data.length; i++) entries[i] = hasMetadata ? { data: data[i]!, ...metadata } : { data: data[i]! }
  if (deletes === undefined) return entries
  if (entries.length === 0) throw invalidOption('deletes is stored in an entry, so the batch must not be empty')
  entries.at(deletes === 'key' ? -1 : 0)!.deletes = deletes
  return entries
}

/** Bytes that the metadata counts toward `maxEntryBytes` and `maxBatchBytes`. Fixed-size fields do not count. */
export function metadataBytes(options: EntryOptions, maxEntryBytes = Infinity): number {
  const bytes: Record<keyof EntryOptions, number> = {
    term: 0,
    timestamp: 0,
    headers: headersBytes(encodeHeaders(options.headers, maxEntryBytes)),
    key: options.key === undefined ? 0 : KEY_PREFIX_BYTES + Buffer.byteLength(options.key),
    deletes: options.deletes === undefined ? 0 : FIRST_VERSION_BYTES,
  }
  return Object.values(bytes).reduce((sum, size) => sum + size)
}

/** The compiler leaves the accessors of a class out of a spread, as the runtime does. */
declare class StoredFields {
  get index(): number
  get term(): number
  get timestamp(): number
  get data(): Buffer
  get checksum(): number
}

/**
 * An undecoded, read-only entry, which may be an `EntryRef`. A spread would lose the fields of that class, so with this
 * type, the result of a spread does not compile as an entry. Use copyEntry().
 */
export type StoredEntry = StoredFields & Readonly<Omit<Entry<Buffer>, keyof StoredFields>>

/**
 * Creates an entry for a reader. Do not replace this with an object literal, which is subject to V8's pretenuring: if the
 * first objects of a literal survive a minor GC, as the entries of a chunk can, V8 allocates all later ones in the old
 * generation. There, each keeps its data alive until a major GC. The benchmark `old-generation` shows the effect.
 *
 * V8 does not pretenure `{}` or the instances of a class, but a class would show its name in a debugger.
 */
export function createEntry<T>(index: number, term: number, timestamp: number, data: T, checksum: number): Entry<T> {
  const entry = {} as Entry<T>
  entry.index = index
  entry.term = term
  entry.timestamp = timestamp
  entry.data = data
  entry.checksum = checksum
  return entry
}

/** Copies an entry that was read. The copy has its own headers and shares `data`. */
export function copyEntry<T>(entry: Entry<T>): Entry<T> {
  const { index, term, timestamp, data, checksum } = entry
  const copy = copyOptionalFields(entry, createEntry(index, term, timestamp, data, checksum))
  return isErased(entry) ? markErased(copy) : setReplaced(copy, replacedOf(entry))
}

/** Copies all fields of an entry except `data`. */
export function metadataOf(entry: EntryMetadata): EntryMetadata {
  const { index, term, timestamp, checksum } = entry
  return copyOptionalFields(entry, { index, term, timestamp, checksum })
}

type OptionalFields = Omit<EntryMetadata, 'index' | 'term' | 'timestamp' | 'checksum'>

/** Assigns field by field because this runs per entry on the read path, where spreading frozen objects is slow. */
function copyOptionalFields<T extends EntryMetadata>(source: EntryMetadata, target: T): T {
  const { transactionId, key, version, firstVersion, replacesIndex, headers }: AllFields<OptionalFields> = {
    transactionId: source.transactionId,
    key: source.key,
    version: source.version,
    firstVersion: source.firstVersion,
    replacesIndex: source.replacesIndex,
    headers: source.headers,
  }
  if (transactionId !== undefined) target.transactionId = transactionId
  if (key !== undefined) target.key = key
  if (version !== undefined) target.version = version
  if (firstVersion !== undefined) target.firstVersion = firstVersion
  if (replacesIndex !== undefined) target.replacesIndex = replacesIndex
  if (headers !== undefined) target.headers = { ...headers }
  return target
}

/**
 * Serializes headers as a JSON object. Returns undefined for absent or empty headers, which are not stored.
 * Throws WAL_INVALID_ENTRY for a lone surrogate, a TypeError for anything but a plain object of strings, and
 * WAL_ENTRY_TOO_LARGE for headers far above `maxEntryBytes`.
 */
export function encodeHeaders(
  headers: Readonly<Record<string, string>> | undefined,
  maxEntryBytes = Infinity,
  replaces?: string,
): Buffer | undefined {
  if (headers === undefined && replaces === undefined) return undefined
  let text = replaces === undefined ? '' : `{"${REPLACES_HEADER}":${JSON.stringify(replaces)}`
  for (const name of headers === undefined ? [] : headerNames(headers)) {
    const value = checkHeader(name, headers![name])
    assertMayFit(text.length + name.length + value.length, maxEntryBytes)
    text += `${text === '' ? '{' : ','}${JSON.stringify(name)}:${JSON.stringify(value)}`
  }
  return text === '' ? undefined : Buffer.from(`${text}}`)
}

/** Validates like `encodeHeaders`. The copy shares the strings, so headers that are too large take no memory yet. */
function checkedHeaders(headers: Readonly<Record<string, string>> | undefined): Record<string, string> | undefined {
  if (headers === undefined) return undefined
  // map() would add two stack frames, which push the caller's out of the ten that an error keeps.
  const pairs: [string, string][] = []
  for (const name of headerNames(headers)) pairs.push([name, checkHeader(name, headers[name])])
  return pairs.length === 0 ? undefined : Object.fromEntries(pairs)
}

function headerNames(headers: object): string[] {
  // JSON would silently drop symbol keys.
  if (isPlainObject(headers) && Object.getOwnPropertySymbols(headers).length === 0) return Object.keys(headers)
  throw wrongType(`Headers must be a plain object of strings, got ${show(headers)}`)
}

/** Parses the result of `encodeHeaders`. */
export function copyOfHeaders(text: Buffer | undefined): Record<string, string> | undefined {
  return text === undefined ? undefined : (JSON.parse(text.toString()) as Record<string, string>)
}

/** Stored size of the result of `encodeHeaders`. */
function headersBytes(text: Buffer | undefined): number {
  return text === undefined ? 0 : HEADERS_PREFIX_BYTES + text.length
}

/** Use the result, because a getter could return a different value after validation. */
function checkHeader(name: string, value: unknown): string {
  if (typeof value !== 'string') throw wrongType(`Header '${name}' must be a string, got ${show(value)}`)
  if (name === REPLACES_HEADER) throw new WalError('WAL_INVALID_ENTRY', `The header '${name}' is reserved`)
  if (name.isWellFormed() && value.isWellFormed()) return value
  const message = `Header ${JSON.stringify(name)} contains a lone surrogate, which UTF-8 cannot represent. Encode binary values as base64.`
  throw new WalError('WAL_INVALID_ENTRY', message)
}

/** Returns the term to store. Throws WAL_INVALID_ENTRY, or a TypeError for a wrong type. */
export function checkTerm(term: number): number {
  if (typeof term !== 'number') throw wrongType(`The term must be a number, got ${show(term)}`)
  if (Number.isSafeInteger(term) && term >= 0) return term
  throw new WalError('WAL_INVALID_ENTRY', `The term must be an integer from 0 to 2^53 - 1, got ${term}.`)
}

/** Returns the timestamp to store. Throws WAL_INVALID_ENTRY, or a TypeError for a wrong type. */
export function checkTimestamp(timestamp: Timestamp): number {
  const value = toEpochMs(timestamp)
  if (typeof value !== 'number')
    throw wrongType(`The timestamp must be a number of milliseconds, a Date or a Temporal.Instant, got ${show(value)}`)
  if (Number.isFinite(value)) return value + 0 // Normalizes -0, which JSON cannot represent.
  throw new WalError(
    'WAL_INVALID_ENTRY',
    `The timestamp must be a finite number of milliseconds since the Unix epoch, got ${value}.`,
  )
}

/** Returns the key to store. Throws WAL_INVALID_ENTRY, or a TypeError for a wrong type. */
export function checkKey(key: string): string {
  if (typeof key !== 'string') throw wrongType(`The key must be a string, got ${show(key)}`)
  if (isValidKey(key)) return key
  const problem = key.isWellFormed() ? `${Buffer.byteLength(key)} bytes` : 'a lone surrogate'
  throw new WalError('WAL_INVALID_ENTRY', `The key must ${keyRule.must}, got ${problem}.`)
}

/** Throws WAL_INVALID_OPTION, or a TypeError for a wrong type. */
export function checkExpectedVersion(version: number, key: string | undefined): void {
  if (typeof version !== 'number') throw wrongType(`expectedVersion must be a number, got ${show(version)}`)
  if (key === undefined) throw invalidOption('expectedVersion requires a key')
  if (Number.isSafeInteger(version) && version >= 0) return
  throw invalidOption(`expectedVersion must be a non-negative integer, got ${version}`)
}

/** Returns the producer sequence to store. Throws WAL_INVALID_OPTION, or a TypeError for a wrong type. */
export function checkSequence(sequence: unknown): bigint {
  // A stream passes one with every entry, and BigInt() is a call into the runtime.
  if (typeof sequence === 'bigint' && sequenceRule.isValid!(sequence)) return sequence
  checkArgument('a producer', 'sequence', sequence, sequenceRule)
  return BigInt(sequence as bigint | number)
}
