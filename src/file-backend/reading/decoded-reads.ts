import { decodeData } from '../../codec/encodings/encoding.js'
import type { CursorOptions, LogCursor } from '../../common/backend/cursor.js'
import { assertNotErased, isErased } from '../../common/erased.js'
import type { WalError } from '../../common/errors.js'
import type { Encoding, Entry } from '../../common/types/entries.js'
import type { BaseCursor } from '../../engine/reading/base-cursor.js'
import { KeyCursor, type KeySource } from '../../engine/reading/key-cursor.js'
import { takeData } from '../../engine/reading/own-data.js'
import { ReverseCursor } from '../../engine/reading/reverse-cursor.js'
import { findSegment } from '../../segments/model/segment.js'
import { type FileKeyIndex, fileKeySource } from '../keys/key-index.js'
import { averageEntryBytes } from './block-source.js'
import { ErasureCheck } from './erasure-check.js'
import { FileCursor } from './file-cursor.js'
import { findTime } from './find-time.js'
import type { ReadSide } from './read-side.js'
import { TailFiller } from './tail-filler.js'

/** Adds payload decoding to a ReadSide and opens its cursors. Used by both the writer and followers. */
export class DecodedReads<Out> {
  readonly #keySource: KeySource<Out>
  readonly #keyIndex: FileKeyIndex
  readonly #side: ReadSide
  readonly #tailFiller: TailFiller | undefined
  readonly #encoding: Encoding<never, Out>

  constructor(log: KeySource<Out>['log'] & { keyIndex: FileKeyIndex }, side: ReadSide) {
    this.#side = side
    this.#tailFiller = log.follower && new TailFiller(side)
    this.#keyIndex = log.keyIndex
    this.#keySource = fileKeySource(log, side)
    this.#encoding = log.encoding
  }

  async get(index: number): Promise<Entry<Out>> {
    const entry = this.#side.getNow(index) ?? (await this.#side.get(index))
    return this.#decoded(isErased(entry) ? (await this.#side.confirmStubs([entry]))[0]! : entry)
  }

  async getAll(indexes: readonly number[]): Promise<Entry<Out>[]> {
    const entries = await this.#side.confirmStubs(await this.#side.getAll(indexes))
    return entries.map(entry => this.#decoded(entry))
  }

  getStored(indexes: readonly number[], maxBytes: number): Promise<Entry<Buffer>[]> {
    return this.#keySource.read(indexes, maxBytes)
  }

  getSync(index: number): Entry<Out> {
    const side = this.#side
    return this.#decoded(side.decodesText ? side.viewSync(index) : side.getSync(index))
  }

  cursor(options: CursorOptions<Out>): LogCursor<Out> {
    const { log, feed } = this.#keySource
    if (options.key !== undefined) return new KeyCursor(this.#keySource, options.key, options)

    const keyIndex = this.#keyIndex
    const { live, to = Infinity, keyPrefix, failsIfErased } = options
    const { committedIndex, erasures } = options.logAtStart ?? log
    // A tail goes on to deliver the deletions up to `to`, so one without an end misses nothing.
    const hasEnd = !live || to < Infinity
    const knownIndex = () => Math.max(Math.min(committedIndex, cursor.endAtOpen), live ? to : 0)
    const erasureCheck =
      failsIfErased && hasEnd ? new ErasureCheck({ log, keyIndex, keyPrefix, knownIndex, erasures }) : undefined

    const openForward = (range: CursorOptions<Out>) =>
      new FileCursor(log, this.#side, range, { keyIndex, feed, erasureCheck, tailFiller: this.#tailFiller })
    const cursor: BaseCursor<Out> = options.reverse
      ? new ReverseCursor(log, options, openForward, this.#typicalEntryBytes(to))
      : openForward(options)
    return cursor
  }

  /** The average of the segment that has `index`, or of the last one that has entries. 0 if the log is empty. */
  #typicalEntryBytes(index: number): number {
    const segment = findSegment(this.#side.state.segments, Math.min(index, this.#keySource.log.committedIndex))
    return segment === undefined || segment.lastIndex < segment.firstIndex ? 0 : averageEntryBytes(segment)
  }

  async indexAtTime(timestamp: number, upTo: number): Promise<number> {
    const { log } = this.#keySource
    // Only a tail searches a closed log, and only a tail can read one.
    const lifetime = log.refusesReads ? { live: true, outlivesLog: true } : { live: false }
    // The entry is usually in the first block. The limit only turns off the read-ahead.
    const options = { ...lifetime, raw: true, takesRefs: true, withErased: true, limit: 1 }
    const open = (from: number, to: number) => new FileCursor(log, this.#side, { ...options, from, to })
    for (;;) {
      const { firstIndex } = log
      try {
        return (await findTime(this.#side, { timestamp, upTo }, open)) ?? upTo + 1
      } catch (error) {
        // Start over if the search was overtaken by retention or a truncation. A follower also reports a missing file as
        // truncated, and would meet it again on every attempt.
        const { lost } = error as WalError
        const isOvertaken = lost === 'after' || (lost === 'before' && log.firstIndex !== firstIndex)
        if (log.failure !== undefined || !isOvertaken) throw error
      }
    }
  }

  #decoded(entry: Entry<Buffer>): Entry<Out> {
    assertNotErased(entry)
    const decoded = entry as unknown as Entry<Out>
    decoded.data = decodeData(this.#encoding, takeData(entry), entry.index, entry)
    return decoded
  }
}
