import { EntryRef } from '../../codec/binary/entry-ref.js'
import { createDecoder, type Decoder, decodeEntry, needsOwnBytes } from '../../codec/encodings/encoding.js'
import type { CursorOptions } from '../../common/backend/cursor.js'
import { refusePromise } from '../../common/callbacks.js'
import { metadataOf } from '../../common/entry.js'
import { isErased } from '../../common/erased.js'
import type { Encoding, Entry } from '../../common/types/entries.js'
import { ownCopy } from './own-data.js'

export interface Selection<T> {
  readonly entries: Entry<T>[]
  /** Number of stored entries that were processed, including the skipped ones. */
  readonly count: number
  /** Set if a filter or the decoder threw for the entry after those. */
  readonly failure?: { readonly error: unknown }
}

interface SelectorConfig<T>
  extends Pick<CursorOptions<T>, 'filter' | 'filterMetadata' | 'keyPrefix' | 'copy' | 'withErased'> {
  /** Undefined if payloads are delivered as they are. */
  decode: Decoder<T> | undefined
  exposesPayloads?: boolean
}

/** Filters and decodes stored entries. Every cursor delivers through it, so it alone decides which are skipped. */
export class EntrySelector<T> {
  /** Whether stored entries are delivered unchanged. */
  readonly isPassThrough: boolean
  /** Whether a reader or a custom decoder can see the memory of the stored entries, which then must not be reused. */
  readonly exposesStoredBytes: boolean
  /** Whether the reader or its filter gets the stored bytes themselves, and so needs a copy of those that are in a cache. */
  readonly exposesPayloads: boolean
  /** Whether `select()` accepts entries whose data is already a string. */
  readonly takesTexts: boolean
  /** Whether `select()` turns references into finished lines. No user code then sees an entry. */
  readonly findsRuns: boolean
  readonly #config: SelectorConfig<T>
  readonly #isFiltered: boolean

  constructor(config: SelectorConfig<T>) {
    this.#config = config
    this.#isFiltered = (config.filter ?? config.filterMetadata ?? config.keyPrefix) !== undefined
    this.isPassThrough = !this.#isFiltered && config.decode === undefined && !config.copy
    this.exposesStoredBytes = config.withErased === true || !(config.copy || config.decode?.leavesInput)
    this.exposesPayloads = config.exposesPayloads === true
    // Strings share memory between entries, and are wasted on entries that are skipped undecoded.
    this.takesTexts = config.decode?.fromText !== undefined && !config.copy && config.filterMetadata === undefined
    this.findsRuns = config.decode?.findRuns !== undefined && !config.copy && !this.#isFiltered
  }

  /** Modifies `stored` and its entries. Stops at the first entry that throws. */
  select(stored: Entry<string | Buffer>[]): Selection<T> {
    const all = stored as unknown as Entry<T>[]
    const hasStubs = containsStub(stored)
    if (this.isPassThrough && !hasStubs) return { entries: all, count: all.length }
    const { filter, copy, decode, withErased } = this.#config
    const runs = this.findsRuns ? decode!.findRuns!(stored as Entry<Buffer>[]) : undefined
    const isInPlace = !this.#isFiltered && !hasStubs && !this.findsRuns
    const entries = isInPlace ? all : []
    let count = 0
    try {
      while (count < stored.length) {
        const item = stored[count]!
        const entry = (this.findsRuns && item instanceof EntryRef ? item.toEntry(item.data) : item) as Entry<T>
        const run = runs?.get(count)
        if (run !== undefined) {
          entry.data = run
          entries.push(entry)
        } else if (hasStubs && isErased(item)) {
          if (withErased) entries.push(entry)
        } else if (isInPlace || this.#isWanted(entry)) {
          if (copy && !decode?.leavesInput) item.data = ownCopy(item.data as Buffer)
          if (decode !== undefined) decodeEntry(decode, entry as Entry<string | Buffer>)
          if (!isInPlace && (filter === undefined || refusePromise('filter', filter(entry)))) entries.push(entry)
        }
        count += run === undefined ? 1 : run.count
      }
    } catch (error) {
      if (isInPlace) all.length = count
      return { entries, count, failure: { error } }
    }
    return { entries, count }
  }

  /** The checks that need no payload. */
  #isWanted(stored: Entry<T>): boolean {
    const { keyPrefix, filterMetadata } = this.#config
    if (keyPrefix !== undefined && !stored.key?.startsWith(keyPrefix)) return false
    return filterMetadata === undefined || refusePromise('filterMetadata', filterMetadata(metadataOf(stored)))
  }
}

/** The selector that a cursor's options ask for. */
export function createSelector<T>(encoding: Encoding<never, T>, options: CursorOptions<T>): EntrySelector<T> {
  const decode = options.raw ? undefined : decoderFor(encoding, options)
  const exposesPayloads = !options.copy && !options.readOnly && createDecoder(encoding) === undefined
  const { filter, filterMetadata, keyPrefix, copy, withErased } = options
  const config = { filter, filterMetadata, keyPrefix, copy, decode, withErased, exposesPayloads }
  return new EntrySelector(config as SelectorConfig<T>)
}

function decoderFor<T>(encoding: Encoding<never, T>, options: CursorOptions<T>): Decoder<unknown> | undefined {
  const decode = options.decode ?? createDecoder(encoding)
  if (decode === undefined || options.copy || !needsOwnBytes(encoding)) return decode
  return (stored, index, entry) => decode(Buffer.from(stored), index, entry)
}

function containsStub(stored: readonly object[]): boolean {
  for (let i = 0; i < stored.length; i++) if (isErased(stored[i]!)) return true
  return false
}
