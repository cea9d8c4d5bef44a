/*
 * An archive is an append-only sequence of immutable objects. Each upload takes the next sequence number and holds new
 * segment bytes (extents) and the log state they lead to (a restore point). There is no catalog besides the listing.
 *
 * Invariant: the content of a sequence number never changes. Compaction only concatenates a range of objects, and
 * pruning only deletes a prefix. A reader that finds an object deleted therefore lists again and continues.
 */
import { assertLittleEndian } from '../../../codec/byte-order.js'
import { WalError } from '../../../common/errors.js'
import type { IndexRange } from '../../../common/types/reports.js'
import { integerOf, objectWith, rules, secret } from '../../../common/validate.js'
import { bisect } from '../../../util/arrays.js'
import { isCount, isTime } from '../../../util/shape.js'
import { type ArchiveStore, StoreError } from '../stores/store.js'
import { ignoreCold, prefetch, StoreClient, type StoreClientOptions } from '../stores/store-client.js'
import type { ArchiveOptions } from '../types.js'
import {
  type CodecOptions,
  CorruptObject,
  decodeHeader,
  type Extent,
  HEADER_BYTES,
  isClaim,
  isRestorable,
  ObjectCodec,
  type ObjectHeader,
  type ObjectMetadata,
  type RestorePoint,
} from './object.js'

export const storeRule = objectWith('putIfAbsent', 'get', 'delete', 'list')
export const archiveRules = {
  encryptionKey: secret(rules.function),
  concurrency: integerOf(1, 256),
  requestTimeoutMs: rules.duration,
  signal: rules.signal,
}

/** A listed object that covers the sequence numbers `first` to `last`. */
export interface ObjectRef {
  name: string
  first: number
  last: number
  bytes: number
}

/** Sequence numbers that should be readable but are not. */
export interface Hole {
  name: string
  first: number
  last: number
  kind: 'missing' | 'corrupt'
  reason?: string
}

/** Records that objects below `sequence` were deleted on purpose, and the time and first index of the oldest point. */
export interface PruneMarker {
  sequence: number
  time: number
  firstIndex: number
}

export interface LocatedExtent extends Extent {
  object: ObjectRef
  payloadOffset: number
}

export interface LoadedObject extends ObjectMetadata {
  header: ObjectHeader
  /** Empty unless it was requested. */
  payload: Buffer
}

/** The part of an object's metadata that is cached. */
interface ObjectSummary {
  extents: LocatedExtent[]
  restorablePoints: PointSummary[]
}

interface PointSummary {
  sequence: number
  lastIndex: number
}

export const OBJECTS_PREFIX = 'objects/'
/** The numbers of uploads that compaction merges into one object. */
export const BLOCK_WIDTHS = [16, 256, 4096] as const
const MARKERS_PREFIX = 'pruned/'
/** Usually enough to read header and metadata in one request. */
const PREFIX_BYTES = 4096
/** Most objects that are discovered by GET after a listing. */
const MAX_READ_AHEAD = 32

export const pad = (value: number) => String(value).padStart(16, '0')

/**
 * A compacted object sorts after its sources, so a sorted listing cannot miss both. A listing in another order can, and
 * `Archive.refresh()` then closes the hole with another listing, or by name.
 */
export function objectName(first: number, last = first): string {
  return `${OBJECTS_PREFIX}${pad(last)}${first === last ? '' : `-${pad(first)}`}`
}

export function objectRef(first: number, last: number, bytes: number): ObjectRef {
  return { name: objectName(first, last), first, last, bytes }
}

/** Yields the payload of each object, in order. */
export type ReadObjects = (objects: readonly ObjectRef[]) => AsyncGenerator<Buffer, void>

/** Yields the bytes of each extent. An object that has several consecutive extents is read once. */
export async function* readExtents(extents: readonly LocatedExtent[], read: ReadObjects): AsyncGenerator<Buffer, void> {
  const objects = extents.map(({ object }) => object).filter((object, i, all) => object !== all[i - 1])
  let next = 0
  for await (const payload of read(objects)) {
    for (const { object } = extents[next]!; extents[next]?.object === object; next++) {
      const { payloadOffset, start, end } = extents[next]!
      yield payload.subarray(payloadOffset, payloadOffset + end.offset - start)
    }
  }
}

export function markerName({ sequence, time, firstIndex }: PruneMarker): string {
  return `${MARKERS_PREFIX}${pad(sequence)}-${time}-${firstIndex}`
}

/** A read did not match the listing. `Archive.withRetry()` determines why. */
class StaleListing extends Error {
  readonly object: ObjectRef
  readonly hole: Hole

  constructor(object: ObjectRef, problem: Pick<Hole, 'kind' | 'reason'>) {
    super(`${object.name} is ${problem.kind}`)
    this.object = object
    this.hole = { ...object, ...problem }
  }
}

export class DeleteDenied extends Error {
  readonly sequence: number

  constructor(sequence: number, cause: StoreError) {
    super(cause.message, { cause })
    this.sequence = sequence
  }
}

/**
 * The listing of an archive and access to its objects. Methods that read objects must be called within `withRetry()`.
 */
export class Archive {
  readonly name: string
  readonly client: StoreClient
  readonly codec: ObjectCodec
  readonly concurrency: number
  /** The current objects in sequence order. They do not overlap. */
  objects: ObjectRef[] = []
  /** Objects that were compacted or pruned but not deleted yet, in sequence order. */
  obsolete: ObjectRef[] = []
  /** In sequence order. Only the last one applies. */
  markers: PruneMarker[] = []
  readonly #unreadable = new Map<string, Hole>()
  /** The listed size of each object that has failed one read. */
  readonly #suspects = new Map<string, number>()
  readonly #summaries = new WeakMap<ObjectRef, ObjectSummary>()
  #logId: string | undefined

  constructor(store: ArchiveStore, options: ArchiveOptions & CodecOptions & StoreClientOptions) {
    assertLittleEndian()
    this.name = store.name
    this.client = new StoreClient(store, options)
    this.codec = new ObjectCodec(options)
    this.concurrency = options.concurrency ?? 6
  }

  get firstSequence(): number {
    return this.markers.at(-1)?.sequence ?? 1
  }

  get lastSequence(): number {
    return this.objects.at(-1)?.last ?? this.firstSequence - 1
  }

  /** Known once an object has been read. */
  get logId(): string {
    return this.#logId!
  }

  /** Lists the archive. A listing is not a snapshot, so a hole counts only if two listings in a row show it. */
  async refresh(): Promise<void> {
    for (let previous = ''; ; ) {
      await this.#list()
      const holes = this.holes()
        .filter(({ name }) => !this.#unreadable.has(name))
        .map(({ first }) => first)
        .join()
      if (holes === '' || holes === previous) break
      previous = holes
    }
    for (const hole of this.holes()) if (this.find(hole.first) === undefined) await this.#findUnlisted(hole)
    await this.#readAhead()
  }

  async #list(): Promise<void> {
    const listed = await this.client.list(OBJECTS_PREFIX)
    // Markers are written before objects are deleted, so they must be read after the objects.
    const markers = await this.client.list(MARKERS_PREFIX)
    this.markers = markers
      .flatMap(({ name }) => parseMarker(name) ?? [])
      .sort((a, b) => a.sequence - b.sequence || a.time - b.time)

    const all: ObjectRef[] = []
    for (const { name, bytes } of listed) {
      const match = /^objects\/(\d{16})(?:-(\d{16}))?$/.exec(name)
      if (match === null) continue
      const [last, first] = [Number(match[1]), Number(match[2] ?? match[1])]
      if (!isCount(last) || first > last) continue
      // Reusing the reference keeps its cached extents.
      const known = this.find(last)
      all.push(known?.name === name && known.bytes === bytes ? known : { name, first, last, bytes })
    }

    // Compacted ranges are aligned, so two objects are either disjoint or nested. The widest one wins.
    all.sort((a, b) => a.first - b.first || b.last - a.last)
    this.objects = []
    this.obsolete = []
    for (const [i, object] of all.entries()) {
      if (object.name === all[i - 1]?.name) continue
      if (!this.isReadable(object) && hasAllSources(object, all.slice(i + 1))) continue
      if (object.last > this.lastSequence) this.objects.push(object)
      else this.obsolete.push(object)
    }
  }

  /** A listing may omit a recent object, such as the one that compaction just wrote in place of others. */
  async #findUnlisted(hole: Hole): Promise<void> {
    for (let sequence = hole.first; sequence <= hole.last; sequence = (this.find(sequence)?.last ?? Infinity) + 1) {
      for (const width of [1, ...BLOCK_WIDTHS]) {
        const last = Math.ceil(sequence / width) * width
        const bytes = await this.client.get(objectName(last - width + 1, last))
        if (bytes !== undefined) this.add(objectRef(last - width + 1, last, bytes.length))
      }
    }
  }

  /** A listing may omit the newest objects. */
  async #readAhead(): Promise<void> {
    for (let count = 0; count < MAX_READ_AHEAD; count++) {
      const sequence = this.lastSequence + 1
      const bytes = await this.client.get(objectName(sequence))
      if (bytes === undefined) return
      this.objects.push(objectRef(sequence, sequence, bytes.length))
    }
  }

  /** Adds an object written by this process, replacing those it covers. */
  add(object: ObjectRef): void {
    const start = this.#position(object.first)
    this.objects.splice(start, this.#position(object.last + 1) - start, object)
  }

  /** Deletes in order. Skips claims, because they fence earlier shippers. */
  async delete(objects: readonly ObjectRef[]): Promise<void> {
    for (const object of objects) {
      if (isClaim(object)) continue
      await this.client.delete(object.name).catch(error => {
        const isDenied = error instanceof StoreError && (error.kind === 'retained' || error.kind === 'refused')
        throw isDenied ? new DeleteDenied(object.last, error) : error
      })
    }
  }

  /** Position in `objects` of the first object that ends at or after `sequence`. */
  #position(sequence: number): number {
    return bisect(0, this.objects.length, at => this.objects[at]!.last >= sequence)
  }

  find(sequence: number): ObjectRef | undefined {
    const object = this.objects[this.#position(sequence)]
    return object !== undefined && object.first <= sequence ? object : undefined
  }

  /** The objects that overlap a range of sequence numbers, except those known to be unreadable. */
  range(first: number, last: number): ObjectRef[] {
    return this.objects
      .slice(this.#position(first), this.#position(last) + 1)
      .filter(object => object.first <= last && this.isReadable(object))
  }

  isReadable({ name }: ObjectRef): boolean {
    return !this.#unreadable.has(name)
  }

  /** The holes found so far from `first` on, in order. */
  holes(first = 0): Hole[] {
    const holes: Hole[] = []
    let next = Math.max(first, this.firstSequence)
    for (const object of this.objects.slice(this.#position(next))) {
      if (object.first > next)
        holes.push({ name: objectName(next), first: next, last: object.first - 1, kind: 'missing' })
      if (!this.isReadable(object)) holes.push(this.#unreadable.get(object.name)!)
      next = object.last + 1
    }
    return holes
  }

  /**
   * Runs `operation` again whenever one of its reads does not match the listing. An object that fails again after a
   * new listing was not compacted or pruned, and is treated as a hole from then on.
   */
  async withRetry<R>(operation: () => Promise<R>): Promise<R> {
    for (;;) {
      try {
        return await operation()
      } catch (error) {
        if (!(error instanceof StaleListing)) throw error
        const { object, hole } = error
        const isConfirmed = this.#suspects.get(object.name) === object.bytes
        if (isConfirmed) this.#unreadable.set(object.name, hole)
        // The sources of an unreadable compacted object may still exist.
        if (!isConfirmed || object.first < object.last) await this.refresh()
        if (isClaim(object) || this.find(object.last)?.name === object.name)
          this.#suspects.set(object.name, object.bytes)
      }
    }
  }

  async read(object: ObjectRef, part: 'metadata' | 'all' = 'metadata'): Promise<LoadedObject> {
    try {
      let bytes = await this.#download(object, part === 'all' ? object.bytes : PREFIX_BYTES)
      const header = decodeHeader(bytes)
      this.#validate(object, header)
      const metadataEnd = HEADER_BYTES + header.storedMetadataBytes
      if (bytes.length < metadataEnd) bytes = await this.#download(object, metadataEnd)
      const metadata = await this.codec.decodeMetadata(bytes, header)
      const payload = part === 'all' ? await this.codec.decodePayload(bytes, header) : Buffer.alloc(0)
      return { header, ...metadata, payload }
    } catch (error) {
      throw error instanceof CorruptObject
        ? new StaleListing(object, { kind: 'corrupt', reason: error.message })
        : error
    }
  }

  /** Like `read()`, but resolves with undefined if the object is missing or corrupt, and records no hole. */
  tryRead(object: ObjectRef, part?: 'metadata' | 'all'): Promise<LoadedObject | undefined> {
    return this.read(object, part).catch(error => (error instanceof StaleListing ? undefined : Promise.reject(error)))
  }

  async #download(object: ObjectRef, length: number): Promise<Buffer> {
    const { name } = object
    const bytes = await (length < object.bytes ? this.client.getPrefix(name, length) : this.client.get(name, length))
    if (bytes === undefined) throw new StaleListing(object, { kind: 'missing' })
    return bytes
  }

  #validate(object: ObjectRef, header: ObjectHeader): void {
    const bytes = HEADER_BYTES + header.storedMetadataBytes + header.storedPayloadBytes
    if (bytes !== object.bytes) throw new CorruptObject(`${object.bytes} bytes instead of ${bytes}`)
    if (header.first !== object.first || header.last !== object.last)
      throw new CorruptObject('stored under the wrong name')
    this.#logId ??= header.logId
    if (header.logId !== this.#logId) throw new CorruptObject(`belongs to log ${header.logId}`)
  }

  /** The readable extents uploaded under the sequence numbers `first` to `last`, in upload order. */
  async extents(first: number, last: number): Promise<LocatedExtent[]> {
    return (await this.#summarize(first, last))
      .flatMap(({ extents }) => extents)
      .filter(({ sequence }) => sequence >= first && sequence <= last)
  }

  /** Like `extents()`, but only those after the newest object in cold storage, which is returned as `cold`. */
  async warmExtents(first: number, last: number): Promise<{ extents: LocatedExtent[]; cold?: ObjectRef }> {
    const extents = await this.extents(first, last).catch(ignoreCold)
    if (extents !== undefined) return { extents }

    // Newest first, because most of the older objects are cold too.
    const load = async (object: ObjectRef) => ({
      object,
      isWarm: (await this.#summarize(object.first, object.last).catch(ignoreCold)) !== undefined,
    })
    for await (const { object, isWarm } of prefetch(this.range(first, last).reverse(), this.concurrency, load))
      if (!isWarm) return { extents: await this.extents(object.last + 1, last), cold: object }
    return { extents: await this.extents(first, last) }
  }

  /** The restorable points in the readable objects that overlap the sequence numbers `first` to `last`, in order. */
  async restorablePoints(first: number, last: number): Promise<PointSummary[]> {
    return (await this.#summarize(first, last)).flatMap(({ restorablePoints }) => restorablePoints)
  }

  async #summarize(first: number, last: number): Promise<ObjectSummary[]> {
    const objects = this.range(first, last).filter(object => !isClaim(object))
    const uncached = objects.filter(object => !this.#summaries.has(object))
    const load = async (object: ObjectRef) => ({ object, ...(await this.read(object)) })
    for await (const { object, extents, points } of prefetch(uncached, this.concurrency, load)) {
      const located: LocatedExtent[] = []
      let payloadOffset = 0
      for (const extent of extents) {
        located.push({ ...extent, object, payloadOffset })
        payloadOffset += extent.end.offset - extent.start
      }
      const restorablePoints = points
        .filter(isRestorable)
        .map(({ sequence, end }) => ({ sequence, lastIndex: end.lastIndex }))
      this.#summaries.set(object, { extents: located, restorablePoints })
    }
    return objects.map(object => this.#summaries.get(object)!)
  }

  /** The nearest readable restore point that matches, starting at `sequence`. */
  async findPoint(
    sequence: number,
    direction: 'forward' | 'backward',
    matches: (point: RestorePoint) => boolean = () => true,
  ): Promise<RestorePoint | undefined> {
    const step = direction === 'forward' ? 1 : -1
    for (let i = Math.min(this.#position(sequence), this.objects.length - 1); i in this.objects; i += step) {
      const object = this.objects[i]!
      if (isClaim(object) || !this.isReadable(object)) continue
      const { points } = await this.read(object)
      if (direction === 'backward') points.reverse()
      const point = points.find(point => (point.sequence - sequence) * step >= 0 && matches(point))
      if (point !== undefined) return point
    }
    return undefined
  }

  /** The point that the owner in this header continues. One that is not restorable counts only if it is its own. */
  ownersPoint({ last, generation }: { last: number; generation: number }): Promise<RestorePoint | undefined> {
    return this.findPoint(last, 'backward', point => isRestorable(point) || point.generation === generation)
  }

  /**
   * The newest restorable point, or with `salvage`, the newest of any kind. Passing the same `lastSequence` on every
   * retry keeps a slow reader from chasing a busy shipper. It is ignored once its point has been pruned.
   */
  async newestPoint(lastSequence = this.lastSequence, { salvage = false } = {}): Promise<RestorePoint> {
    const matches = (point: RestorePoint) => salvage || isRestorable(point)
    let point = await this.findPoint(lastSequence, 'backward', matches)
    if (point === undefined || point.base < this.firstSequence)
      point = await this.findPoint(this.lastSequence, 'backward', matches)
    if (point !== undefined) return point
    const hole = this.holes().at(-1)
    if (hole !== undefined) throw this.corruptionError(hole)
    const message = this.objects.every(isClaim)
      ? `No log has been shipped to ${this.name}. Check the archive location.`
      : `The first upload to ${this.name} is unfinished. If the log is lost, 'salvage' may restore a part of it.`
    throw new WalError('WAL_NOT_FOUND', message)
  }

  /** The last complete restore point at or before `time`. */
  async pointAt(time: number): Promise<RestorePoint | undefined> {
    const objects = this.range(0, Infinity)
    let low = 0
    for (let high = objects.length - 1; low < high; ) {
      const middle = (low + high) >>> 1
      // A cold object counts as earlier. If it is not, findPoint() still has to pass it, and fails there.
      const loaded = await this.read(objects[middle]!).catch(ignoreCold)
      if (loaded === undefined || loaded.header.time <= time) low = middle + 1
      else high = middle
    }
    return this.findPoint(objects[low]?.last ?? 0, 'backward', point => !point.partial && point.time <= time)
  }

  /** The next complete restore point. */
  pointAfter({ sequence }: RestorePoint): Promise<RestorePoint | undefined> {
    return this.findPoint(sequence + 1, 'forward', ({ partial }) => !partial)
  }

  /** Start of the retained window: the time of the first point whose objects were neither pruned nor expired. */
  async oldestTime(): Promise<number> {
    const marker = this.markers.at(-1)
    const first = this.objects[0]?.first ?? 0
    if (marker !== undefined && first <= marker.sequence) return marker.time
    const point = await this.findPoint(first, 'forward', ({ partial, base }) => !partial && base >= first)
    return (point ?? (await this.newestPoint())).time
  }

  /**
   * When the oldest segment bytes that are still stored were read from the log, including superseded copies. Undefined
   * if there are none.
   */
  async oldestCopyTime(): Promise<number | undefined> {
    for (const object of this.obsolete.filter(object => object.last < this.firstSequence && !isClaim(object))) {
      // A pruned object may be deleted at any moment, and is not a hole then.
      const loaded = await this.tryRead(object)
      if (loaded?.extents[0] !== undefined) return loaded.extents[0].uploadedAt
    }
    for (const { first, last } of this.objects) {
      const [extent] = await this.extents(first, last)
      if (extent !== undefined) return extent.uploadedAt
    }
    return undefined
  }

  describe({ name, kind, reason }: Hole, range?: EntryRange): string {
    const entries = hasEntries(range) ? ` Entries ${range.firstIndex} to ${range.lastIndex} are affected.` : ''
    return `Object ${name} in the archive ${this.name} is ${kind}${reason ? ` (${reason})` : ''}.${entries}`
  }

  corruptionError(hole: Hole, range?: EntryRange): WalError {
    const message = `${this.describe(hole, range)} Put back a copy of the object, or restore with 'salvage' to skip it.`
    const entries = hasEntries(range) && { firstIndex: range.firstIndex, lastIndex: range.lastIndex }
    return new WalError('WAL_CORRUPT', message, { kind: hole.kind, segment: hole.name, ...entries })
  }
}

export interface EntryRange {
  firstIndex: number
  lastIndex: number
}

export function hasEntries(range: EntryRange | undefined): range is EntryRange {
  return range !== undefined && range.lastIndex >= range.firstIndex
}

export function mergeRanges(ranges: readonly EntryRange[]): IndexRange[] {
  const merged: EntryRange[] = []
  for (const { firstIndex, lastIndex } of ranges.filter(hasEntries).sort((a, b) => a.firstIndex - b.firstIndex)) {
    const previous = merged.at(-1)
    if (previous !== undefined && firstIndex <= previous.lastIndex + 1)
      previous.lastIndex = Math.max(previous.lastIndex, lastIndex)
    else merged.push({ firstIndex, lastIndex })
  }
  return merged.map(range => ({ ...range, count: range.lastIndex - range.firstIndex + 1 }))
}

function hasAllSources(compacted: ObjectRef, following: readonly ObjectRef[]): boolean {
  let next = compacted.first
  for (const { first, last } of following) if (first === next && last <= compacted.last) next = last + 1
  return next > compacted.last
}

function parseMarker(name: string): PruneMarker | undefined {
  const match = /^pruned\/(\d{16})-(\d+)-(\d+)$/.exec(name)
  const marker = { sequence: Number(match?.[1]), time: Number(match?.[2]), firstIndex: Number(match?.[3]) }
  return isCount(marker.sequence) && isTime(marker.time) && isCount(marker.firstIndex) ? marker : undefined
}
