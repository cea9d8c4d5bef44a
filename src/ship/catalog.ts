import { isDeepStrictEqual } from 'node:util'
import type { Epoch, Format } from '../codec/record/format.js'
import { lossAt } from '../consumers/position.js'
import type { Position } from '../core/backend.js'
import type { FileSystem } from '../file-system/types.js'
import { emptyEnd, type Segment, type SegmentEnd } from '../segments/model/segment.js'
import type { LogView } from './log-files.js'
import type { ObjectMemory } from './object-memory.js'
import { levelAbove, type PartRange, partsToShipAgain } from './plan-parts.js'
import { type Part, readPart } from './read-part.js'
import {
  type ArchiveState,
  isSame,
  type ObjectRecord,
  type PartRecord,
  type SegmentRecord,
  type StateSplit,
} from './state.js'

/** Settled segments that may pile up in every state before one of them becomes the base of those that follow. */
const SETTLED_MAX = 32
/** Changes of the first index that are remembered. */
const FIRST_INDEXES_MAX = 1000
/** Nothing is deleted among so many of the newest objects: a list of a store may be a little old. */
const KEPT_OBJECTS = 16

/** What the next object is to hold. */
export interface PendingObject {
  state: ArchiveState
  split: StateSplit
  payload: Buffer[]
  payloadBytes: number
  firstIndex: number
  lastIndex: number
  /** Objects that it makes superfluous held entries: it must be seen to be whole before they go. */
  replaces: boolean
  /** There was no room for all that is to be shipped. */
  isFull: boolean
}

export interface DraftSources {
  fs: FileSystem
  format: Format
  view: LogView
  checkpoints: ReadonlyMap<string, Position>
  now: number
  maxBytes: number
  memory: ObjectMemory
}

/**
 * What is in the archive, in memory, as of its newest object; drafts the next one, and is followed by another book once that is stored: a
 * draft that came to nothing leaves no trace.
 */
export class ArchiveCatalog {
  #state: ArchiveState
  readonly #split: StateSplit
  readonly #sequence: number

  constructor(newest: { state: ArchiveState; split: StateSplit; sequence: number } | undefined) {
    this.#state = newest?.state ?? emptyState()
    this.#split = newest?.split ?? { base: 0, baseCount: 0, settled: [], open: [] }
    this.#sequence = newest?.sequence ?? 0
  }

  get state(): ArchiveState {
    return this.#state
  }

  /** Number of the newest object; 0 for none. */
  get sequence(): number {
    return this.#sequence
  }

  get lastEpoch(): Epoch | undefined {
    return this.#state.log.epochs.at(-1)
  }

  /**
   * The last entry of a log with that history, oldest epoch first, that is in the archive: what was shipped before a truncation that is not
   * there yet counts as far as that left it.
   */
  shippedOf(epochs: readonly Epoch[]): number {
    const { lastIndex } = this.#state.log
    const known = this.lastEpoch
    if (known === undefined || epochs.at(-1)?.id === known.id) return lastIndex
    const later = epochs.filter(({ counter }) => counter > known.counter).map(({ startIndex }) => startIndex - 1)
    return Math.min(lastIndex, ...later)
  }

  /** Objects that nothing refers to and that may go. */
  get deletable(): number[] {
    return this.#state.garbage.filter(sequence => sequence <= this.#sequence - KEPT_OBJECTS)
  }

  forgetGarbage(deleted: ReadonlySet<number>): void {
    this.#state = { ...this.#state, garbage: this.#state.garbage.filter(sequence => !deleted.has(sequence)) }
  }

  /**
   * The entries that would be missing between what is in the archive and what the log still has; undefined where nothing is, or where the
   * log has begun anew.
   */
  gapBefore(view: LogView): { firstIndex: number; lastIndex: number } | undefined {
    const oldest = view.segments[0]!
    const { segments, log } = this.#state
    if (segments.length === 0 || segments.some(record => isSame(record, oldest.header))) return undefined
    const { predecessor } = oldest.header
    if (predecessor === undefined) return undefined
    const before = segments.filter(({ id }) => id === predecessor.id)
    if (before.some(({ end }) => end.offset >= predecessor.endOffset)) return undefined
    const shipped = before.length > 0 ? Math.max(...before.map(({ end }) => end.lastIndex)) : log.lastIndex
    return shipped + 1 < oldest.firstIndex ? { firstIndex: shipped + 1, lastIndex: oldest.firstIndex - 1 } : undefined
  }

  /** What is to be shipped next; undefined where there is nothing new. Rejects as `readPart` does. */
  async draft(sources: DraftSources): Promise<PendingObject | undefined> {
    const sequence = this.#sequence + 1
    const drafting = new Drafting(this.#split, sources, sequence)
    await drafting.run()
    const log = logOf(sources, drafting)
    const consumers = consumersOf(this.#state, sources, log.lastIndex)
    const isNews = !isSameLog(log, this.#state.log) || !isDeepStrictEqual(consumers, this.#state.consumers)
    if (!drafting.hasChanged && !isNews) return undefined
    const split = this.#splitOf(drafting, sequence)
    const segments = [...split.settled, ...split.open]
    const state: ArchiveState = {
      log,
      consumers,
      firstIndexes: firstIndexesOf(this.#state, log.firstIndex, sources.now),
      segments,
      objects: this.#state.objects,
      garbage: this.#garbageBehind(segments, split.base),
    }
    const { payload, payloadBytes, firstIndex, lastIndex, replaces, isFull } = drafting
    return { state, split, payload, payloadBytes, firstIndex, lastIndex, replaces, isFull }
  }

  /** What is in the archive once the draft is stored as the next object. */
  with(draft: PendingObject, stored: ObjectRecord): ArchiveCatalog {
    const sequence = this.#sequence + 1
    const objects = new Map(this.#state.objects).set(sequence, stored)
    for (const gone of draft.state.garbage) objects.delete(gone)
    return new ArchiveCatalog({ state: { ...draft.state, objects }, split: draft.split, sequence })
  }

  #splitOf({ settled, open }: Drafting, sequence: number): StateSplit {
    const { base, baseCount } = this.#split
    const isDue = base === 0 || settled.length - baseCount > SETTLED_MAX
    return isDue ? { base: sequence, baseCount: settled.length, settled, open } : { base, baseCount, settled, open }
  }

  #garbageBehind(segments: readonly SegmentRecord[], base: number): number[] {
    const referred = new Set([0, base, this.#sequence + 1])
    for (const { parts } of segments) for (const { object } of parts) referred.add(object)
    const known = new Set([...this.#state.garbage, ...this.#state.objects.keys(), this.#sequence])
    return [...known].filter(sequence => !referred.has(sequence)).sort((a, b) => a - b)
  }
}

function emptyState(): ArchiveState {
  const log = { format: 'binary' as const, encoding: '', firstIndex: 0, lastIndex: 0, newest: null, epochs: [], at: 0 }
  return { log, consumers: {}, firstIndexes: [], segments: [], objects: new Map(), garbage: [] }
}

/** One draft in the making: goes through the segments of the log, oldest first, as far as one object holds. */
class Drafting {
  readonly settled: SegmentRecord[]
  readonly open: SegmentRecord[] = []
  readonly payload: Buffer[] = []
  payloadBytes = 0
  firstIndex = 0
  lastIndex = 0
  replaces = false
  isFull = false
  hasChanged = false
  /** How far the log is in the archive with this draft. */
  newest: { id: number; salt: string } | null = null
  newestLastIndex: number
  /** Of a segment that has a successor something is not in the archive yet: what stands behind it does not count. */
  #isBroken = false
  readonly #before: StateSplit
  readonly #sources: DraftSources
  readonly #sequence: number

  constructor(before: StateSplit, sources: DraftSources, sequence: number) {
    this.#before = before
    this.#sources = sources
    this.#sequence = sequence
    this.settled = [...before.settled]
    this.newestLastIndex = sources.view.firstIndex - 1
  }

  async run(): Promise<void> {
    const { view } = this.#sources
    const known = new Map(this.#before.open.map(record => [keyOf(record), record]))
    const isSettled = new Set(this.#before.settled.map(keyOf))
    this.#settleGone(view)
    for (const segment of view.segments) {
      const key = keyOf(segment.header)
      if (isSettled.has(key)) this.#note(segment, segment.lastIndex)
      else if (this.isFull) this.#keep(segment, known.get(key))
      else this.isFull = !(await this.#addSegment(segment, known.get(key)))
    }
  }

  /** What the log no longer has will never change. */
  #settleGone(view: LogView): void {
    const there = new Set(view.segments.map(({ header }) => keyOf(header)))
    for (const record of this.#before.open) {
      if (there.has(keyOf(record))) continue
      this.settled.push({ ...record, sealed: true })
      this.hasChanged = true
    }
  }

  /** The object is full: what is in the archive of the segment stays as it is. */
  #keep(segment: Segment, record: SegmentRecord | undefined): void {
    if (record === undefined) return
    this.open.push(record)
    this.#noteRecord(segment, record)
  }

  #noteRecord(segment: Segment, { end }: SegmentRecord): void {
    this.#note(segment, segment.sealed ? Math.min(segment.lastIndex, end.lastIndex) : end.lastIndex)
    if (segment.sealed && end.offset < segment.end.offset) this.#isBroken = true
  }

  #note(segment: Segment, lastIndex: number): void {
    if (this.#isBroken) return
    this.newest = { id: segment.id, salt: segment.header.salt }
    this.newestLastIndex = Math.max(lastIndex, this.newestLastIndex)
  }

  /** False: the object is full before all of the segment is in it. */
  async #addSegment(segment: Segment, known: SegmentRecord | undefined): Promise<boolean> {
    const { maxBytes, view } = this.#sources
    let record = known ?? newRecord(segment, view)
    if (record.sealed !== segment.sealed) {
      record = { ...record, sealed: segment.sealed }
      this.hasChanged = true
    }
    for (;;) {
      const hasMore = segment.end.offset > record.end.offset || record.parts.length === 0
      const range = partsToShipAgain(partsHere(segment, record), { sealed: record.sealed, hasMore, maxBytes })
      if (!hasMore && range.start === range.end) break
      const next = this.#hasRoomFor(record, range) ? await this.#ship(segment, record, range) : undefined
      if (next === undefined) return this.#leave(segment, record, false)
      record = next
    }
    return this.#leave(segment, record, true)
  }

  #leave(segment: Segment, record: SegmentRecord, isWhole: boolean): boolean {
    if (record.parts.length > 0) {
      this.#noteRecord(segment, record)
      const isSettled = isWhole && record.sealed
      ;(isSettled ? this.settled : this.open).push(record)
      if (isSettled) this.hasChanged = true
    }
    return isWhole
  }

  #hasRoomFor({ parts }: SegmentRecord, { start, end }: PartRange): boolean {
    const bytes = start === end ? 1 : parts[end - 1]!.to - parts[start]!.from
    return this.payloadBytes === 0 || this.payloadBytes + bytes <= this.#sources.maxBytes
  }

  /**
   * Ships what lies in the range, and behind the last part what is new, as far as there is room. Undefined: there is none. Every call brings
   * the segment further: fewer parts, or more of it in the archive.
   */
  async #ship(segment: Segment, record: SegmentRecord, range: PartRange): Promise<SegmentRecord | undefined> {
    const { fs, format, maxBytes, memory } = this.#sources
    const { start, end } = range
    const replaced = record.parts.slice(start, end)
    const isLast = end === record.parts.length
    const part = await readPart(fs, format, {
      segment,
      before: startOf(record, start),
      end: isLast ? segment.end.offset : record.parts[end - 1]!.to,
      maxBytes: maxBytes - this.payloadBytes,
      memory,
    })
    // The next commit is too long to go with the part before it: it goes by itself.
    if (replaced.length === 1 && part.end.offset <= replaced[0]!.to)
      return this.#ship(segment, record, { start: end, end })
    // A commit longer than the room that is left.
    if (this.payloadBytes > 0 && this.payloadBytes + part.bytes.length > maxBytes) return undefined
    const placed = this.#place(part, levelAbove(replaced))
    if (replaced.length > 0) this.replaces = true
    const parts = [...record.parts.slice(0, start), placed, ...record.parts.slice(end)]
    return { ...record, parts, end: isLast ? part.end : record.end }
  }

  #place(part: Part, level: number): PartRecord {
    const { from, end, firstIndex, maxTimestamp, bytes } = part
    const at = this.payloadBytes
    if (end.lastIndex >= firstIndex) {
      if (this.lastIndex < this.firstIndex || this.firstIndex === 0) this.firstIndex = firstIndex
      this.lastIndex = end.lastIndex
    }
    this.payload.push(bytes)
    this.payloadBytes += bytes.length
    this.hasChanged = true
    return {
      object: this.#sequence,
      at,
      from,
      to: end.offset,
      firstIndex,
      lastIndex: end.lastIndex,
      maxTimestamp: end.lastIndex < firstIndex ? null : maxTimestamp,
      commitCrc: end.commitCrc,
      level,
    }
  }
}

function keyOf({ id, salt }: { id: number; salt: string }): string {
  return `${id}-${salt}`
}

function newRecord({ header, contentStart, sealed }: Segment, { segments }: LogView): SegmentRecord {
  const { id, salt, firstIndex, createdAt, predecessor, gap = null } = header
  // Other histories in the archive may have a segment of that id too.
  const named = segments.find(segment => segment.id === predecessor?.id)
  const before = predecessor && {
    id: predecessor.id,
    ...(named && { salt: named.header.salt }),
    endOffset: predecessor.endOffset,
    lastIndex: predecessor.lastIndex,
    commitCrc: predecessor.commitCrc,
  }
  const end = { ...emptyEnd(header, contentStart), offset: 0 }
  return { id, salt, firstIndex, createdAt, predecessor: before ?? null, gap, end, sealed, parts: [] }
}

/**
 * The parts whose bytes this copy of the log is sure to have. Another one may have written more to the segment than this one ever got, or kept:
 * before it was taken over, or before this one was restored to an earlier moment. What it has shipped of it stays as it is.
 */
function partsHere({ end }: Segment, { parts }: SegmentRecord): PartRecord[] {
  return parts.filter(({ to }) => to <= end.offset)
}

/** Where reading begins for the part of that number; undefined: at the segment's header. */
function startOf({ parts, end }: SegmentRecord, number: number): SegmentEnd | undefined {
  const before = parts[number - 1]
  if (before === undefined) return undefined
  return { ...end, offset: before.to, lastIndex: before.lastIndex, commitCrc: before.commitCrc }
}

function logOf({ view, now }: DraftSources, drafting: Drafting): ArchiveState['log'] {
  const { format, encoding } = view.manifest
  const lastIndex = drafting.newestLastIndex
  // While what was there before is being shipped the log may not have come as far as its first index.
  const firstIndex = Math.min(view.firstIndex, lastIndex + 1)
  return { format, encoding, firstIndex, lastIndex, newest: drafting.newest, epochs: view.epochs.slice(-100), at: now }
}

/** A checkpoint beyond what was shipped waits for its entries, unless these were taken back: then its consumer has yet to be told. */
function consumersOf(
  { consumers }: ArchiveState,
  { checkpoints, view }: DraftSources,
  lastIndex: number,
): ArchiveState['consumers'] {
  const next: ArchiveState['consumers'] = {}
  for (const [name, position] of checkpoints) {
    const { index, epochCounter, epochId } = position
    const known = consumers[name]
    if (index <= lastIndex || lossAt(position, view.epochs) !== undefined) next[name] = [index, epochCounter, epochId]
    else if (known !== undefined) next[name] = known
  }
  return next
}

function firstIndexesOf({ firstIndexes }: ArchiveState, firstIndex: number, now: number): [number, number][] {
  if (firstIndexes.at(-1)?.[1] === firstIndex) return firstIndexes
  return [...firstIndexes, [now, firstIndex] satisfies [number, number]].slice(-FIRST_INDEXES_MAX)
}

/** But for the time at which it was looked at. */
function isSameLog(a: ArchiveState['log'], b: ArchiveState['log']): boolean {
  return isDeepStrictEqual({ ...a, at: 0 }, { ...b, at: 0 })
}
