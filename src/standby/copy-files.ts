import { createFormat } from '../codec/create-format.js'
import { type DurableWatermark, encodeManifest, MANIFEST_MAGIC, type Manifest } from '../codec/metadata/manifest.js'
import type { Epoch, Format, SegmentHeader } from '../codec/record/format.js'
import { WalError } from '../core/errors.js'
import { sizes } from '../core/tuning.js'
import type { Logger } from '../core/types.js'
import { asyncOnly, type IoTask, runAsync } from '../file-system/io-task.js'
import { removeFile, removeIfExists } from '../file-system/remove-file.js'
import { renameNoReplace } from '../file-system/rename-no-replace.js'
import { createTempFile } from '../file-system/temp-file.js'
import { readFully, writeFully } from '../file-system/transfer.js'
import { TwoSlotFile } from '../file-system/two-slot-file.js'
import type { File, FileSystem } from '../file-system/types.js'
import { buildChain } from '../segments/catalog/chain.js'
import { interpretManifest, readCatalog, readSegmentFiles, readWatermarkSync } from '../segments/catalog/load.js'
import { recoveryPointAt } from '../segments/model/ends.js'
import { epochAt, mergeEpochs } from '../segments/model/epoch.js'
import {
  HEADER_CACHE_NAME,
  indexName,
  MANIFEST_NAME,
  NEXT_SEGMENT_NAME,
  segmentName,
  WATERMARK_NAME,
} from '../segments/model/name.js'
import type { SegmentFile } from '../segments/model/segment.js'
import { emptyEnd, type SegmentEnd } from '../segments/model/segment.js'
import { scanSegment } from '../segments/reading/scan.js'
import { driveInTurns } from '../segments/reading/window.js'
import { SegmentWriter } from '../segments/writing/segment-writer.js'
import { WatermarkWriter } from '../segments/writing/watermark-writer.js'
import type { Clock } from '../util/clock.js'
import { closeAll } from '../util/close-all.js'
import type { DataMessage, SegmentMessage } from './messages.js'
import type { Have } from './plan.js'

export interface CopyFilesParts {
  fs: FileSystem
  clock: Clock
  directory: string
  logger: Logger
}

/** What was sent does not go on where the copy ends: the connection is given up, and the next one begins where it ends. */
export class OutOfStep extends Error {}

const NO_WORDS = new Int32Array(0)
const NO_DOUBLES = new Float64Array(0)

/** A segment that is received before it may have its name: what it is to be published with is not there yet. */
interface Staged {
  file: File
  header: SegmentHeader
  contentStart: number
  end: number
}

/**
 * The files of a copy: at every moment those of a log, which is the beginning of the one that is copied. Segments get their names in
 * order, each once the one before is whole and durable, and the manifest names no more than there is. One call at a time.
 *
 * Nothing here is cut that was acknowledged: what is sent a second time is compared with what is there, and only bytes that the writer
 * has replaced by others give way.
 */
export class CopyFiles {
  readonly directory: string
  readonly #config: CopyFilesParts
  #format: Format | undefined
  #manifestFile: TwoSlotFile | undefined
  #mark: WatermarkWriter | undefined
  /** As it is on disk. */
  #manifest: Manifest | undefined
  /** As the writer has it: where the copy's own is to get to. */
  #target: Manifest | undefined
  #files: SegmentFile[] = []
  #writer: SegmentWriter | undefined
  #staged: Staged | undefined
  #end = 0
  #syncedEnd = 0
  /** Last index that is whole below `#end`; 0 where nobody has said. */
  #lastIndex = 0
  #durableIndex = 0
  /** The writer's last word on what is durable there, and what of it is durable here. */
  #told: DurableWatermark | undefined
  #shown: DurableWatermark | undefined
  #confirmed: { segmentId: number; offset: number; index: number } | undefined

  constructor(parts: CopyFilesParts) {
    this.#config = parts
    this.directory = parts.directory
  }

  /** Whether there is a log. */
  get exists(): boolean {
    return this.#manifest !== undefined
  }

  get ownManifest(): Readonly<Manifest> | undefined {
    return this.#manifest
  }

  /** Last index on stable storage here. */
  get durableIndex(): number {
    return this.#durableIndex
  }

  /** Last index that is on stable storage there too. */
  get confirmedIndex(): number {
    return this.#confirmed?.index ?? 0
  }

  /** Up to where readers may see the copy; undefined before its writer has said so. */
  get shown(): DurableWatermark | undefined {
    return this.#shown
  }

  get epochs(): readonly Epoch[] {
    const headers = this.#files.flatMap(({ header }) => [
      ...(header.epochBefore === undefined ? [] : [header.epochBefore]),
      header.epoch,
    ])
    return mergeEpochs(headers, this.#manifest?.epochs ?? [])
  }

  // ---- opening

  /** Opens what is there; whatever a crash left behind the last whole commit goes. Rejects with WAL_CORRUPT for any other damage. */
  async open(): Promise<void> {
    const { fs, directory } = this.#config
    const path = `${directory}/${MANIFEST_NAME}`
    const opened = await TwoSlotFile.open(fs, path, MANIFEST_MAGIC)
    if (opened.kind === 'missing') return this.#clear()
    const manifest = interpretManifest(path, opened)
    if (opened.kind !== 'ok') throw new Error('unreachable: interpretManifest throws for these')
    this.#manifestFile = opened.file
    this.#manifest = this.#target = { ...manifest, closed: false, backup: false }
    this.#format = createFormat(manifest.format, manifest.logId)
    const catalog = await readCatalog(fs, directory)
    const files = await readSegmentFiles(fs, directory, this.#format, catalog)
    const { linked, below, dead } = buildChain(files, manifest)
    this.#files = linked
    await this.#remove([...below, ...dead])
    const newest = linked.at(-1)
    if (newest === undefined) throw nothingThere(directory)
    await this.#openNewest(newest, manifest)
  }

  /** Of a first base that was cut short nobody has seen anything. */
  async #clear(): Promise<void> {
    const { fs, directory } = this.#config
    const { segments, indexes, temporary, hasInventory } = await readCatalog(fs, directory)
    const caches = hasInventory ? [...indexes, HEADER_CACHE_NAME] : indexes
    for (const name of [...segments.map(segment => segment.name), ...caches, ...temporary])
      await removeFile(fs, `${directory}/${name}`)
  }

  async #openNewest(newest: SegmentFile, manifest: Manifest): Promise<void> {
    const { fs, directory } = this.#config
    const mark = readWatermarkSync(fs, directory, manifest.logId)
    const isMarked = mark?.segmentId === newest.id && mark.epoch.counter >= newest.header.epoch.counter
    const source = await fs.open(newest.path, 'read')
    const { end } = await driveInTurns(source, scanSegment(this.#format!, newest.header, newest)).finally(() =>
      source.close(),
    )
    const { recoveryPoint } = manifest
    const least = Math.max(isMarked ? mark.offset : 0, recoveryPoint.segmentId === newest.id ? recoveryPoint.offset : 0)
    if (end.offset < least) throw damaged(newest, end, least)
    await this.#write(newest, end.offset)
    if (newest.fileBytes > end.offset) await this.#writer!.truncate(end.offset)
    await this.#writer!.sync()
    this.#lastIndex = this.#durableIndex = end.lastIndex
    this.#syncedEnd = end.offset
    this.#confirmed = isMarked
      ? { segmentId: newest.id, offset: mark.offset, index: mark.index }
      : { segmentId: newest.id, offset: newest.contentStart, index: newest.header.firstIndex - 1 }
    this.#mark = await this.#openMark(mark ?? this.#ownMark(newest))
  }

  async #openMark(initial: DurableWatermark): Promise<WatermarkWriter> {
    const { fs, clock, directory, logger } = this.#config
    const path = `${directory}/${WATERMARK_NAME}`
    const file = await WatermarkWriter.open(fs, path, initial)
    return new WatermarkWriter(clock, file, error =>
      logger.warn({ path, error }, 'the mark of the copy could not be written'),
    )
  }

  #ownMark({ id, header, contentStart }: SegmentFile): DurableWatermark {
    const { logId, epoch, firstIndex } = header
    return { logId, epoch, segmentId: id, offset: contentStart, index: firstIndex - 1, epochOffset: 0 }
  }

  /** What the copy has, for its writer to go on from. `isWriters`: it was written to by its own, so that all of it counts. */
  have(role: Have['role']): Have | undefined {
    const newest = this.#files.at(-1)
    if (this.#manifest === undefined || newest === undefined) return undefined
    const all = { segmentId: newest.id, offset: this.#end, index: this.#durableIndex }
    const place = role === 'writer' ? all : (this.#confirmed ?? all)
    return {
      logId: this.#manifest.logId,
      role,
      segments: this.#files.slice(-MAX_SEGMENTS_TOLD).map(({ id, header }) => ({ id, salt: header.salt })),
      ...place,
      epoch: place.index < 1 ? undefined : epochAt(place.index, this.epochs),
    }
  }

  // ---- what the writer sends

  /** The writer's manifest: for the first segment of a new copy, and for what is removed at the front. */
  async manifest(target: Manifest): Promise<void> {
    this.#target = target
    this.#format ??= createFormat(target.format, target.logId)
    if (this.#manifest === undefined) return
    const firstIndex = this.#firstIndex()
    const epochs = mergeEpochs(this.#manifest.epochs, target.epochs)
    const isSame = firstIndex === this.#manifest.firstIndex && epochs.length === this.#manifest.epochs.length
    if (isSame) return
    await this.sync()
    await this.#saveManifest({ firstIndex: this.#firstIndex(), epochs })
    await this.#sweep()
  }

  /** The front that the writer asks for, as far as the copy reaches already. */
  #firstIndex(): number {
    const { firstIndex } = this.#manifest!
    return Math.max(firstIndex, Math.min(this.#target!.firstIndex, this.#durableIndex + 1))
  }

  async segment({ header: bytes, id, firstIndex }: SegmentMessage): Promise<void> {
    const outcome = this.#format?.decodeHeader(bytes)
    if (outcome?.kind !== 'ok' || outcome.header.id !== id || outcome.header.firstIndex !== firstIndex)
      throw new OutOfStep(`segment ${id} was sent with a header that cannot be read`)
    const { header, contentStart } = outcome
    if (header.logId !== this.#target!.logId) throw new OutOfStep(`segment ${id} of another log was sent`)
    const known = this.#files.find(file => file.id === id)
    if (known?.header.salt === header.salt) return
    this.#assertGoesOn(header)
    await this.#seal()
    if ((this.#files.at(-1)?.id ?? 0) >= id) await this.#giveWay(header)
    await this.#stage(header, contentStart, bytes)
    if (header.publishedEnd <= contentStart) await this.#publish()
  }

  #assertGoesOn({ id, predecessor }: SegmentHeader): void {
    const newest = this.#files.at(-1)
    if (newest === undefined || predecessor === undefined) return
    if (predecessor.id === newest.id && predecessor.endOffset > this.#end)
      throw new OutOfStep(`segment ${id} goes on from ${predecessor.endOffset}, and the copy ends at ${this.#end}`)
    if (predecessor.id > newest.id) throw new OutOfStep(`segment ${predecessor.id}, before ${id}, was not sent`)
  }

  /** Brings what was received to rest: a successor proves all that it names. */
  async #seal(): Promise<void> {
    if (this.#writer === undefined) return
    await this.#writer.cutZeros(this.#end)
    await this.#writer.sync()
    this.#syncedEnd = this.#end
    this.#files.at(-1)!.fileBytes = this.#end
  }

  /** Segments that never became part of the log stand where new ones come: they held nothing that was ever confirmed. */
  async #giveWay({ id, predecessor }: SegmentHeader): Promise<void> {
    const kept = this.#files.filter(file => file.id < id && file.id <= (predecessor?.id ?? 0))
    const gone = this.#files.filter(file => !kept.includes(file))
    const newest = kept.at(-1)
    if (newest === undefined) throw new OutOfStep(`segment ${id} was sent, and the copy has another one of that number`)
    await this.#writer?.close()
    this.#writer = undefined
    this.#files = kept
    const recoveryPoint = recoveryPointAt(newest.id, emptyEnd(newest.header, newest.contentStart))
    await this.#saveManifest({ newestId: newest.id, recoveryPoint })
    await this.#remove(gone)
  }

  async #stage(header: SegmentHeader, contentStart: number, bytes: Buffer): Promise<void> {
    const { fs, directory } = this.#config
    const file = await createTempFile(fs, `${directory}/${NEXT_SEGMENT_NAME}`)
    this.#staged = { file, header, contentStart, end: contentStart }
    await writeFully(file, bytes, 0)
  }

  /** The segment that is whole gets its name; from then on it is the newest. */
  async #publish(): Promise<void> {
    const { fs, directory } = this.#config
    const { file, header, contentStart, end } = this.#staged!
    const { id, firstIndex } = header
    const path = `${directory}/${segmentName(id, firstIndex)}`
    await file.sync()
    await renameNoReplace(fs, file.path, path)
    await fs.syncDirectory(directory)
    await file.close()
    this.#staged = undefined
    const segment: SegmentFile = { path, id, firstIndex, header, contentStart, fileBytes: end }
    this.#files.push(segment)
    await this.#write(segment, end)
    this.#syncedEnd = end
    this.#lastIndex = this.#durableIndex = end > contentStart ? header.publishedLastIndex : firstIndex - 1
    const offset = Math.max(contentStart, header.publishedEnd)
    this.#confirmed = { segmentId: id, offset, index: this.#durableIndex }
    await this.#noteNewest(segment)
    await this.#sweep()
  }

  async #noteNewest(segment: SegmentFile): Promise<void> {
    const { fs, directory } = this.#config
    const { header, contentStart, id, firstIndex } = segment
    const recoveryPoint = recoveryPointAt(id, emptyEnd(header, contentStart))
    const epochs = mergeEpochs(this.#manifest?.epochs ?? [], this.#target!.epochs, [header.epoch])
    if (this.#manifest !== undefined) {
      const first = header.begins ? firstIndex : this.#firstIndex()
      return this.#saveManifest({ newestId: id, recoveryPoint, epochs, firstIndex: first })
    }
    this.#manifest = {
      ...this.#target!,
      newestId: id,
      recoveryPoint,
      epochs,
      firstIndex,
      closed: false,
      backup: false,
    }
    const path = `${directory}/${MANIFEST_NAME}`
    this.#manifestFile = await TwoSlotFile.publish(fs, path, MANIFEST_MAGIC, encodeManifest(this.#manifest))
    await fs.syncDirectory(directory)
    this.#mark = await this.#openMark(this.#ownMark(segment))
  }

  async #saveManifest(patch: Partial<Manifest>): Promise<void> {
    this.#manifest = { ...this.#manifest!, ...patch }
    await this.#manifestFile!.write(encodeManifest(this.#manifest), { sync: true, both: true })
  }

  /** What the manifest and the links no longer lead to goes, oldest first. */
  async #sweep(): Promise<void> {
    const { linked, below, dead } = buildChain(this.#files, this.#manifest!)
    this.#files = linked
    await this.#remove([...below, ...dead])
  }

  async #remove(files: readonly SegmentFile[]): Promise<void> {
    const { fs, directory } = this.#config
    for (const { path } of files) {
      await removeIfExists(fs, path)
      await removeFile(fs, indexName(path))
    }
    if (files.length > 0) await fs.syncDirectory(directory)
  }

  async #write(segment: SegmentFile, end: number): Promise<void> {
    const { fs } = this.#config
    const like = this.#writer
    const wanted = segment.header.format === 'ndjson' ? 'buffered' : 'auto'
    const preallocation = { ...sizes.preallocation, segmentMaxBytes: ZEROS_END_BYTES }
    this.#writer = await SegmentWriter.open(fs, segment.path, wanted, { end, preallocation, ...(like && { like }) })
    await like?.close()
    this.#end = end
  }

  /** Whether the bytes go on where the copy ends, and can be written by calls that block. */
  canBlock({ segmentId, offset }: DataMessage): boolean {
    const isNext = this.#staged === undefined && segmentId === this.#files.at(-1)?.id && offset === this.#end
    return isNext && this.#writer?.file.writeSync !== undefined
  }

  /** Bytes of the newest segment, in one run: messages that go on from each other. */
  *data(messages: readonly DataMessage[]): IoTask<void> {
    const { segmentId, offset } = messages[0]!
    const last = messages.at(-1)!
    const bytes = messages.length === 1 ? last.bytes : Buffer.concat(messages.map(message => message.bytes))
    if (this.#staged?.header.id === segmentId)
      return yield* asyncOnly(() => this.#stageData(offset, bytes, last.lastIndex))
    if (segmentId !== this.#files.at(-1)?.id || this.#writer === undefined)
      throw new OutOfStep(`bytes of segment ${segmentId} were sent, and the newest one is ${this.#files.at(-1)?.id}`)
    if (offset > this.#end) throw new OutOfStep(`bytes from ${offset} on were sent, and the copy ends at ${this.#end}`)
    const known = offset < this.#end ? yield* asyncOnly(() => this.#sameBytes(offset, bytes)) : 0
    if (known < bytes.length) yield* this.#appending(offset + known, bytes.subarray(known))
    const isEnd = offset + bytes.length === this.#end
    if (isEnd && (known < bytes.length || last.lastIndex > 0)) this.#lastIndex = last.lastIndex
    if (last.isSettled)
      this.#confirmed = { segmentId, offset: this.#end, index: Math.max(this.confirmedIndex, last.lastIndex) }
  }

  *#appending(offset: number, bytes: Buffer): IoTask<void> {
    const memory = { bytes, words: NO_WORDS, doubles: NO_DOUBLES, address: -1 }
    yield* this.#writer!.writing([{ memory, start: 0, end: bytes.length }], offset)
    this.#end = offset + bytes.length
    if (this.#writer!.io === 'direct') this.#syncedEnd = this.#end
  }

  async #stageData(offset: number, bytes: Buffer, lastIndex: number): Promise<void> {
    const staged = this.#staged!
    if (offset !== staged.end)
      throw new OutOfStep(`bytes from ${offset} on were sent, and ${staged.end} was to be the next`)
    await writeFully(staged.file, bytes, offset)
    staged.end += bytes.length
    if (staged.end < staged.header.publishedEnd) return
    await this.#publish()
    // There may be more in it than it was published with.
    if (staged.end > staged.header.publishedEnd) this.#lastIndex = lastIndex
  }

  /** How many of the bytes stand there already. The first one that does not ends what is kept, and a whole message goes again. */
  async #sameBytes(offset: number, bytes: Buffer): Promise<number> {
    const there = Buffer.allocUnsafe(Math.min(bytes.length, this.#end - offset))
    const file = await this.#config.fs.open(this.#files.at(-1)!.path, 'read')
    const read = await readFully(file, there, there.length, offset).finally(() => file.close())
    if (read === there.length && there.equals(bytes.subarray(0, read))) return read
    await this.#writer!.truncate(offset)
    await this.#write(this.#files.at(-1)!, offset)
    this.#syncedEnd = Math.min(this.#syncedEnd, offset)
    this.#durableIndex = Math.min(this.#durableIndex, this.confirmedIndex)
    this.#lastIndex = 0
    return 0
  }

  /** What was received is on stable storage when this resolves. */
  sync(): Promise<void> {
    return runAsync(this.syncing())
  }

  *syncing(): IoTask<void> {
    if (this.#writer !== undefined && this.#syncedEnd < this.#end) yield* this.#writer.syncing()
    this.#syncedEnd = this.#end
    if (this.#lastIndex > 0) this.#durableIndex = this.#lastIndex
    this.#publishMark()
  }

  /** The writer has everything up to here on stable storage; readers of the copy see it once the copy has it too. */
  mark(told: DurableWatermark): void {
    this.#told = told
  }

  /** Nobody waits for it: the mark is for readers, and what is acknowledged does not depend on it. */
  #publishMark(): void {
    const told = this.#told
    if (told === undefined || told.segmentId !== this.#files.at(-1)?.id || told.offset > this.#syncedEnd) return
    this.#told = undefined
    const { segmentId, offset, index } = told
    const before = this.#confirmed
    if (before === undefined || before.segmentId !== segmentId || before.offset < offset || before.index < index)
      this.#confirmed = { segmentId, offset, index }
    this.#shown = told
    void this.#mark?.update(told, 'soon')
  }

  /** Everything that was received is durable, and the mark says what of it readers may see. */
  async settle(): Promise<void> {
    if (this.#manifest === undefined) return
    await this.manifest(this.#target!)
    await this.sync()
  }

  async close(): Promise<void> {
    const staged = this.#staged
    this.#staged = undefined
    try {
      if (this.#writer !== undefined) await this.#writer.cutZeros(this.#end)
    } finally {
      const files = [staged?.file, this.#mark, this.#manifestFile, this.#writer]
      this.#writer = this.#mark = this.#manifestFile = undefined
      await closeAll(files.filter(file => file !== undefined))
    }
  }
}

/** Where a longer list would be of no use: a copy that is so far behind gets a new base. */
const MAX_SEGMENTS_TOLD = 1000
/** Zeros ahead are for a segment that grows; how large it will become only its writer knows. */
const ZEROS_END_BYTES = 8 * 1024 ** 3

function nothingThere(directory: string): WalError {
  const message = `${directory}/${MANIFEST_NAME} names segments, and there are none. Remove what is left of the copy, and start the standby again.`
  return new WalError('WAL_CORRUPT', message, { kind: 'missing' })
}

function damaged({ path }: SegmentFile, { offset, lastIndex }: SegmentEnd, least: number): WalError {
  const message = `${path} is whole up to offset ${offset} only, but what stood there up to ${least} is known to have been durable. Move the directory away, and start the standby anew.`
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', segment: path, offset, firstIndex: lastIndex + 1 })
}
