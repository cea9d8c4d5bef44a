import { viewMemory } from '../../codec/bytes/memory.js'
import {
  type DurableWatermark,
  encodeManifest,
  MAX_EPOCHS,
  type Manifest,
  type RecoveryPoint,
} from '../../codec/metadata/manifest.js'
import type { Epoch, Format, SealedCommit, SegmentHeader } from '../../codec/record/format.js'
import { invariantViolation } from '../../core/errors.js'
import { isNoSpace } from '../../file-system/errno.js'
import { type IoTask, runAsync } from '../../file-system/io-task.js'
import { removeFile, removeIfExists } from '../../file-system/remove-file.js'
import { closingOnError, TWO_SLOT_FILE_BYTES, type TwoSlotFile } from '../../file-system/two-slot-file.js'
import type { FileSystem } from '../../file-system/types.js'
import type { Clock } from '../../util/clock.js'
import { closeAll } from '../../util/close-all.js'
import type { CommitBody } from '../model/ends.js'
import { endAfter, recoveryPointAt, watermarkOf } from '../model/ends.js'
import { EpochHistory, nextEpoch } from '../model/epoch.js'
import { indexName, WATERMARK_NAME } from '../model/name.js'
import {
  emptyEnd,
  findGap,
  findSegment,
  freeze,
  Segment,
  type SegmentEnd,
  type StoreSnapshot,
} from '../model/segment.js'
import { readEpochs } from '../reading/epoch-trail.js'
import { endAtIndex } from '../reading/scan.js'
import { type HeldFile, type HeldLock, OwnershipCheck, TruncationProbe } from './ownership.js'
import type { PreallocationPlan } from './preallocate.js'
import { headerOf, PublishDeclined, publishSegment, type Successor } from './publish.js'
import { type Reserve, wasRefusedSpace } from './reserve.js'
import { type ByteRun, type Io, SegmentWriter } from './segment-writer.js'
import type { WatermarkWriter, When } from './watermark-writer.js'

/** What the store is made of once recovery has run. */
export interface StoreConfig {
  fs: FileSystem
  clock: Clock
  directory: string
  format: Format
  manifest: Manifest
  manifestFile: TwoSlotFile
  mark: WatermarkWriter
  segments: readonly Segment[]
  /** Writes the newest segment. */
  writer: SegmentWriter
  /** Limits for entries and batches, as the options say now. */
  limits: { maxEntryBytes: number; maxBatchBytes: number }
  preallocation: PreallocationPlan
  /** Whether this opening has begun its epoch. */
  hasBegun: boolean
  reserve: Reserve
  /** Undefined: a lock of the user's own. */
  lock: HeldLock | undefined
}

/**
 * The files of an open log: the chain of segments, the active one, manifest and mark. Does what it is told, in the order it is
 * told: only the committer calls what writes, one call at a time. Errors are those of the file system; what they mean for the
 * log is the committer's business.
 */
export class SegmentStore {
  readonly directory: string
  readonly format: Format
  /** Looked at before anything is published, removed or noted in the manifest, and by the committer before it acknowledges. */
  readonly own: OwnershipCheck
  readonly #config: StoreConfig
  #segments: readonly Segment[]
  #writer: SegmentWriter
  #landmark = new TruncationProbe()
  #manifest: Manifest
  /** The manifest on disk is older than this one: it found no space. Written before the next commit, and before anything is removed. */
  #manifestIsDue = false
  /** Off the chain, and not removed yet. */
  #doomed: Segment[] = []
  /** Bytes of the active segment below this are on stable storage. */
  #syncedEnd: number
  #binding: number
  readonly #history: EpochHistory
  /** The epoch that begins with the first write of this opening; undefined before that is prepared, and once it has begun. */
  #opening: Epoch | undefined
  #hasBegun: boolean
  #isClosed = false

  constructor(config: StoreConfig) {
    this.#config = config
    this.directory = config.directory
    this.format = config.format
    const { fs, clock, directory, lock } = config
    this.own = new OwnershipCheck({ fs, clock, directory, lock, held: () => this.#held() })
    this.#segments = config.segments
    this.#writer = config.writer
    this.#manifest = config.manifest
    this.#syncedEnd = this.active.end.offset
    this.#binding = config.format.bind(this.active.header)
    this.#hasBegun = config.hasBegun
    const known = [
      ...config.segments.slice(-MAX_EPOCHS).map(segment => segment.header.epoch),
      ...config.manifest.epochs,
    ]
    this.#history = new EpochHistory(known, () => readEpochs(config.fs, config.format, this.#segments))
  }

  /** The chain, oldest first; replaced as a whole when it changes, so a reader may keep it. */
  get segments(): readonly Segment[] {
    return this.#segments
  }

  get active(): Segment {
    return this.#segments.at(-1)!
  }

  get firstIndex(): number {
    return this.#manifest.firstIndex
  }

  get epoch(): Epoch {
    return this.#manifest.epochs.at(-1)!
  }

  /** Every epoch from the one of the first entry on, oldest first; replaced as a whole when one begins. May read, blocking. */
  get epochs(): readonly Epoch[] {
    const { epoch, epochBefore } = this.#segments[0]!.header
    return this.#history.since((epochBefore ?? epoch).counter)
  }

  get logId(): string {
    return this.#manifest.logId
  }

  /** 'direct': what `write` has written is durable. */
  get io(): Io {
    return this.#writer.io
  }

  /** What the kernel does with it. */
  get kernelIo(): Io {
    return this.#writer.kernelIo
  }

  /** Whether the active segment was made for smaller entries or batches than may come now. */
  get limitsGrew(): boolean {
    const { header } = this.active
    const { limits } = this.#config
    return header.maxEntryBytes < limits.maxEntryBytes || header.maxBatchBytes < limits.maxBatchBytes
  }

  /** Whether nothing may be written to the active segment: it is a backup's. */
  get mustSucceed(): boolean {
    return this.#manifest.backup
  }

  /** Bytes that the first commit of this opening brings along: the record of its epoch. */
  get openingBytes(): number {
    return this.#hasBegun || this.mustSucceed ? 0 : this.format.epochRecordBytes
  }

  /** The files as they stand, for a backup of them. */
  snapshot(durableIndex: number): StoreSnapshot {
    const { active } = this
    return {
      segments: [...this.#segments.slice(0, -1), freeze(active)],
      manifest: this.#manifest,
      durableIndex: Math.max(durableIndex, active.firstIndex - 1),
    }
  }

  /**
   * Frames the commits for their places behind the last one, and writes them, all in one go. Returns the end that each makes; nothing
   * counts before `advance`.
   */
  *writing(bodies: readonly CommitBody[]): IoTask<SegmentEnd[]> {
    const { end: before, path } = this.active
    this.own.assertUncut({ path, file: this.#writer.file, leastBytes: before.offset })
    const runs: ByteRun[] = []
    const ends: SegmentEnd[] = []
    let end = this.#hasBegun ? before : yield* this.#beginEpoch(runs)
    if (this.#manifest.closed || this.#manifestIsDue) yield* this.#savingManifest({})
    for (const body of bodies) {
      this.#assertFollows(body, end)
      const sealed = this.#frame(body, end)
      runs.push({ memory: body.memory, start: body.start, end: sealed.end })
      end = endAfter(end, body, sealed)
      ends.push(end)
    }
    yield* this.#writer.writing(runs, before.offset)
    this.own.rest()
    this.#hasBegun = true
    if (this.io === 'direct') this.#syncedEnd = end.offset
    return ends
  }

  /** Puts the record of a new epoch in front of the first commit of this opening; the manifest names it before the segment does. */
  *#beginEpoch(runs: ByteRun[]): IoTask<SegmentEnd> {
    const { end } = this.active
    const epoch = this.#openingEpoch()
    if (this.epoch !== epoch) yield* this.#savingManifest({ epochs: [...this.#manifest.epochs, epoch] })
    const seal = {
      binding: this.#binding,
      offset: end.offset,
      provenEnd: this.#syncedEnd,
      previousCrc: end.commitCrc,
    }
    const { bytes, crc } = this.format.encodeEpoch({ epoch, previous: end.epochOffset }, seal)
    runs.push({ memory: viewMemory(bytes), start: 0, end: bytes.length })
    return { ...end, offset: end.offset + bytes.length, commitCrc: crc, epochOffset: end.offset }
  }

  #openingEpoch(): Epoch {
    this.#opening ??= nextEpoch(this.#manifest.epochs, this.active.lastIndex + 1)
    return this.#opening
  }

  #frame(body: CommitBody, { offset, commitCrc }: SegmentEnd): SealedCommit {
    return this.format.sealCommit(body.memory, body.start, body.end, {
      binding: this.#binding,
      offset,
      firstIndex: body.firstIndex,
      count: body.count,
      provenEnd: this.#syncedEnd,
      previousCrc: commitCrc,
      positions: body.offsets,
    })
  }

  #assertFollows({ firstIndex, count, start, end: bodyEnd }: CommitBody, end: SegmentEnd): void {
    if (firstIndex === end.lastIndex + 1 && count > 0 && bodyEnd > start) return
    const found = `A commit of ${count} entries from ${firstIndex} on was to be written behind entry ${end.lastIndex} of ${this.directory}.`
    throw invariantViolation(found, { firstIndex, segment: this.active.path, offset: end.offset })
  }

  /** Makes `end`, which `write` returned, the end of the log for everybody. */
  advance(end: SegmentEnd): void {
    const { end: before, path } = this.active
    if (end.offset <= before.offset || end.lastIndex <= before.lastIndex || end.commitOffset < before.offset) {
      const found = `The end of ${path} was to move from offset ${before.offset} to ${end.offset}, from entry ${before.lastIndex} to ${end.lastIndex}.`
      throw invariantViolation(found, { segment: path, offset: end.offset, lastIndex: end.lastIndex })
    }
    this.active.end = end
    this.#landmark.move(end)
  }

  /** Syncs what the active segment holds; resolves with the end that is durable from then on, also when more was written meanwhile. */
  sync(): Promise<void> {
    return runAsync(this.syncing(this.active.end.offset))
  }

  *syncing(writtenEnd: number): IoTask<void> {
    if (this.#syncedEnd >= writtenEnd) return
    const writer = this.#writer
    yield* writer.syncing()
    if (writer === this.#writer && writtenEnd > this.#syncedEnd) this.#syncedEnd = writtenEnd
  }

  /** Notes for readers in other processes how far the log is durable. */
  publishMark(index: number, when: When): Promise<void> {
    if (this.own.lost !== undefined) return Promise.resolve()
    const mark = this.markAt(index)
    return this.#config.mark.update(mark, when)
  }

  /** What the mark says once `index` is the last one that is durable. */
  markAt(index: number): DurableWatermark {
    return watermarkOf(this, this.#syncedEnd, index)
  }

  /** Whether what it writes can be written in a blocking way. */
  get canBlock(): boolean {
    const { fs, manifestFile } = this.#config
    const files = [this.#writer.file, manifestFile.file]
    return files.every(file => file.writeSync) && (fs.identify === undefined || fs.identifySync !== undefined)
  }

  /** Throws PublishDeclined where there is no space for so many bytes more. */
  async assertSpace(bytes: number): Promise<void> {
    try {
      await this.#writer.tryOut(this.active.end.offset, bytes)
    } catch (error) {
      throw isNoSpace(error) ? new PublishDeclined(error) : error
    }
  }

  /** Cuts off what a refused write left, so that no crash brings it back. */
  *removingRefused(): IoTask<void> {
    yield* this.#writer.truncating(this.active.end.offset)
    yield* this.#writer.syncing()
  }

  /** Cuts off what an unfinished write may have left behind the last commit. */
  async cutUnfinished(): Promise<void> {
    await this.#config.reserve.use(() => this.#writer.truncate(this.active.end.offset))
  }

  /**
   * Seals the active segment and opens the next: what the old one holds is synced, then the new one is published, whose header says where
   * the old one ends, and at last the manifest notes it. The name is the turning point: after a crash before it the log goes on in the old
   * segment, after one behind it in the new one, also where the manifest does not know of that yet. Throws PublishDeclined with nothing changed.
   * Resolves with undefined where the old one was replaced, because it held nothing of the log any more.
   */
  async rotate(): Promise<{ sealed: Segment; opened: Segment } | undefined> {
    await this.own.assertIfDue()
    if (this.mustSucceed) {
      await this.beginSuccessor()
      return this.#segments.length > 1 ? { sealed: this.#segments.at(-2)!, opened: this.active } : undefined
    }
    const sealed = this.active
    await this.#seal()
    const now = this.#config.clock.now()
    const epoch = this.#hasBegun ? this.epoch : this.#openingEpoch()
    const header = this.#headerFor({ firstIndex: sealed.lastIndex + 1, epoch, now, after: sealed })
    const { segment, writer } = await this.#publish(header)
    Object.assign(sealed, { sealed: true, sealedAt: now })
    const epochs = epoch === this.epoch ? {} : { epochs: [...this.#manifest.epochs, epoch] }
    await this.#activate([...this.#segments, segment], writer, epochs)
    await this.#config.reserve.fill()
    return { sealed, opened: segment }
  }

  /**
   * Raises the first index and removes the segments that lie wholly below. The manifest says so first: a crash in between leaves files that
   * the log has no use for, never a log that misses some. Returns the segments that went.
   */
  async truncateBefore(index: number): Promise<Segment[]> {
    const { firstIndex } = this
    try {
      await this.#config.reserve.use(() => this.#saveManifest({ firstIndex: index }, true))
    } catch (error) {
      this.#manifest = { ...this.#manifest, firstIndex }
      throw error
    }
    const isKept = (segment: Segment): boolean => !segment.sealed || segment.lastIndex >= index
    const removed = this.#segments.filter(segment => !isKept(segment))
    this.#segments = this.#segments.filter(isKept)
    await this.#removeFiles(removed)
    await this.#config.reserve.fill()
    return removed
  }

  /**
   * Ends the log at `index`: the active segment is synced, as for a rotation, and a successor of a new epoch is published, which links to the
   * end of that entry, wherever it lies. With its name the cut is made, for the next opening too; then the manifest notes it, and only then
   * the segments go that no link leads to any more. What stands behind `index` in the segment that holds it stays there and does not count.
   * Returns the segments that went.
   */
  async truncateAfter(index: number): Promise<Segment[]> {
    await this.own.assert()
    await this.#seal()
    const holder = index < this.firstIndex ? undefined : findSegment(this.#segments, index)
    const common = {
      firstIndex: index + 1,
      epoch: nextEpoch(this.#manifest.epochs, index + 1),
      now: this.#config.clock.now(),
    }
    if (holder === undefined) return this.#truncateBetween(index, common)
    const { end, offsets } = await endAtIndex(this.#config.fs, this.format, { segment: holder, index })
    const cut = new Segment(holder.header, holder.path, holder.contentStart, end, true)
    // Without them, the next blocking get would read the whole segment anew.
    Object.assign(cut, { sealedAt: common.now, offsets })
    const below = this.#segments.slice(0, this.#segments.indexOf(holder))
    return this.#succeed({ ...common, after: cut }, [...below, cut], this.firstIndex)
  }

  /**
   * Goes on in a segment and an epoch of its own: by the epoch a backup and the log it was made of are told apart, and what an older
   * version wrote stays as that left it.
   */
  async beginSuccessor(): Promise<void> {
    await this.truncateAfter(this.active.lastIndex)
  }

  /** Ends the log at an index that no segment holds: before all of them, or among entries that a repair declared lost. */
  #truncateBetween(index: number, common: Omit<Successor, 'after'>): Promise<Segment[]> {
    const { firstIndex } = this
    const gap = index < firstIndex ? undefined : findGap(this.#segments, index)
    const kept = this.#segments.filter(segment => gap !== undefined && segment.lastIndex < index)
    const after = kept.at(-1) ?? 'nothing'
    const left = gap && { firstIndex: gap.firstIndex, lastIndex: index }
    return this.#succeed({ ...common, after, gap: left }, kept, firstIndex)
  }

  /** Empties the log; its next index is `nextIndex`. Returns the segments that went. */
  reset(nextIndex: number): Promise<Segment[]> {
    const epoch = nextEpoch(this.#manifest.epochs, nextIndex)
    return this.#succeed(
      { firstIndex: nextIndex, epoch, now: this.#config.clock.now(), after: 'nothing' },
      [],
      nextIndex,
    )
  }

  /** Notes, where `clean`, that the log ended in order (everything written must have been synced), and lets go of its files. */
  async close(clean: boolean): Promise<void> {
    const { manifestFile, mark, reserve } = this.#config
    try {
      if (clean) await this.#writer.cutZeros(this.active.end.offset)
      if (clean)
        await reserve.use(() => this.#saveManifest({ closed: true, recoveryPoint: this.#recoveryPoint() }, true))
    } finally {
      this.#isClosed = true
      this.own.stop()
      if (this.own.lost !== undefined) mark.drop()
      await closeAll([mark, manifestFile, this.#writer])
    }
  }

  /** Brings the active segment to rest: what it holds is durable, and nothing stands behind it. */
  async #seal(): Promise<void> {
    await this.#writer.cutZeros(this.active.end.offset)
    // Also where every write was durable by itself, as far as anybody knows: a successor proves all that it names.
    await this.#writer.sync()
    this.#syncedEnd = Math.max(this.#syncedEnd, this.active.end.offset)
  }

  /** Publishes a segment that starts a new epoch behind `kept`, and removes every other one. */
  async #succeed(successor: Successor, kept: readonly Segment[], firstIndex: number): Promise<Segment[]> {
    // What is written to a backup first makes no room: it has no claim to the reserve.
    const publish = () => this.#publish(this.#headerFor(successor))
    const opened = await (this.#manifest.backup ? publish() : this.#config.reserve.use(publish))
    const keptIds = new Set(kept.map(({ id }) => id))
    const removed = this.#segments.filter(({ id }) => !keptIds.has(id))
    await this.#activate([...kept, opened.segment], opened.writer, {
      firstIndex,
      epochs: [...this.#manifest.epochs, successor.epoch],
      backup: false,
    })
    await this.#removeFiles(removed)
    return removed
  }

  async #publish(header: SegmentHeader): Promise<{ segment: Segment; writer: SegmentWriter }> {
    const { fs, directory, format, preallocation } = this.#config
    await this.own.assert()
    const { path, contentStart, identity } = await publishSegment({ fs, directory, format, header })
    await this.own.assertPutHere(path, identity)
    const writer = await SegmentWriter.open(fs, path, this.io, { end: contentStart, preallocation, like: this.#writer })
    await closingOnError(writer, this.own.assertPublished(path, identity, writer.file))
    return { writer, segment: new Segment(header, path, contentStart, emptyEnd(header, contentStart), false) }
  }

  /** Makes the last of `segments` the active one, and says so in the manifest before anything is written to it. */
  async #activate(segments: readonly Segment[], writer: SegmentWriter, patch: Partial<Manifest>): Promise<void> {
    const previous = this.#writer
    this.#segments = segments
    this.#writer = writer
    this.#landmark = new TruncationProbe()
    this.#syncedEnd = this.active.end.offset
    this.#binding = this.format.bind(this.active.header)
    this.#hasBegun = true
    await previous.close()
    const saved = { newestId: this.active.id, recoveryPoint: this.#recoveryPoint(), ...patch }
    try {
      await this.#config.reserve.use(() => this.#saveManifest(saved, patch.epochs !== undefined))
    } catch (error) {
      // The segment is there all the same, and counts without the manifest; nothing is written to it before that is.
      if (!wasRefusedSpace(error)) throw error
    }
  }

  #headerFor(successor: Successor): SegmentHeader {
    const { limits } = this.#config
    const epochBefore = this.#history.at(successor.firstIndex - 1)
    return headerOf(successor, { before: this.active.header, limits, epochBefore })
  }

  #held(): HeldFile[] {
    if (this.#isClosed) return []
    const { manifestFile, mark, directory } = this.#config
    const { path, end } = this.active
    return [
      { path, file: this.#writer.file, leastBytes: end.offset, landmark: this.#landmark.offset },
      { path: manifestFile.path, file: manifestFile.file, leastBytes: TWO_SLOT_FILE_BYTES },
      { path: `${directory}/${WATERMARK_NAME}`, file: mark.file, leastBytes: TWO_SLOT_FILE_BYTES },
    ]
  }

  #recoveryPoint(): RecoveryPoint {
    return recoveryPointAt(this.active.id, this.active.end)
  }

  #saveManifest(patch: Partial<Manifest>, both = false): Promise<void> {
    return runAsync(this.#savingManifest(patch, both))
  }

  *#savingManifest(patch: Partial<Manifest>, both = false): IoTask<void> {
    yield* this.own.asserting()
    this.#manifest = { ...this.#manifest, closed: false, ...patch }
    if (patch.epochs !== undefined) this.#history.add(this.epoch)
    this.#manifestIsDue = true
    const { manifestFile } = this.#config
    const payload = encodeManifest(this.#manifest)
    const how = { sync: true, both }
    yield { wait: () => manifestFile.write(payload, how), block: () => manifestFile.writeSync(payload, how) }
    this.#manifestIsDue = false
  }

  /** Oldest first, so that what a crash leaves is still a chain. What cannot go now goes with the next ones, or at the next opening. */
  async #removeFiles(segments: readonly Segment[]): Promise<void> {
    const { fs, directory, reserve } = this.#config
    this.#doomed.push(...segments)
    if (this.#manifestIsDue || this.#doomed.length === 0) return
    try {
      for (let segment = this.#doomed[0]; segment !== undefined; segment = this.#doomed[0]) {
        const { path } = segment
        // Another log in this place has files of the same names.
        await this.own.assert()
        const isRemoved = await reserve.use(() => removeIfExists(fs, path))
        // Somebody did that already; or the directory is another one since the last look.
        if (!isRemoved) await this.own.assert()
        this.#doomed.shift()
        await removeFile(fs, indexName(path))
      }
    } catch (error) {
      if (!wasRefusedSpace(error)) throw error
    }
    await fs.syncDirectory(directory)
  }
}
