import { randomBytes } from 'node:crypto'
import { encodeManifest, MANIFEST_MAGIC, type Manifest } from '../../codec/metadata/manifest.js'
import {
  type Epoch,
  type Format,
  type FormatName,
  LATEST_VERSION,
  type SegmentHeader,
} from '../../codec/record/format.js'
import { WalError } from '../../core/errors.js'
import type { Logger, RecoveryReport } from '../../core/types.js'
import { invalidOption } from '../../core/validate.js'
import { withIoErrors } from '../../file-system/io-error.js'
import { syncNameOf } from '../../file-system/sync-name.js'
import { closingOnError, hasOtherNames, TwoSlotFile } from '../../file-system/two-slot-file.js'
import type { File, FileSystem } from '../../file-system/types.js'
import type { Clock } from '../../util/clock.js'
import type { Chain } from '../catalog/chain.js'
import { readChain } from '../catalog/known-chain.js'
import type { LazySegment } from '../catalog/lazy-segment.js'
import { readingHeaders } from '../catalog/lazy-segment.js'
import { interpretManifest, readCatalog, readWatermarkSync } from '../catalog/load.js'
import { predecessorOf, recoveryPointAt } from '../model/ends.js'
import { epochAt, mergeEpochs, nextEpoch } from '../model/epoch.js'
import { type Catalog, MANIFEST_NAME, WATERMARK_NAME } from '../model/name.js'
import type { SegmentFile } from '../model/segment.js'
import { emptyEnd, endBy, Segment, type SegmentEnd } from '../model/segment.js'
import { type HeldLock, OwnershipCheck } from '../writing/ownership.js'
import type { PreallocationPlan } from '../writing/preallocate.js'
import { type Limits, limitsOfBoth, PublishDeclined, publishSegment } from '../writing/publish.js'
import { type Reserve, wasRefusedSpace } from '../writing/reserve.js'
import { SegmentStore } from '../writing/segment-store.js'
import { type Io, refusesDirectIo, SegmentWriter } from '../writing/segment-writer.js'
import { WatermarkWriter } from '../writing/watermark-writer.js'
import { orphanNames, removeFiles } from './orphans.js'
import { copyCommits, examineTail, type TailFinding, type TailTruncation, truncationAt } from './tail.js'

export interface OpeningContext {
  fs: FileSystem
  clock: Clock
  directory: string
  logger: Logger
  /** What the options ask of a log that is created here, or what an existing one must match. */
  format: FormatName | undefined
  encoding: string
  startIndex: number
  createIfMissing: boolean
  strict: boolean
  limits: Limits
  io: Io | 'auto'
  preallocation: PreallocationPlan
  /** What recovery may use where there is no space, and what the log holds back from then on. */
  reserve: Reserve
  lock: HeldLock | undefined
  createFormat: (name: FormatName, logId: string) => Format
}

/** `own`: the lock as it is held, for as long as the log is being opened; undefined where nothing is known of it. */
interface Context extends OpeningContext {
  own: OwnershipCheck | undefined
}

export interface Opened {
  store: SegmentStore
  report: RecoveryReport
  /** Id of the newest segment in the inventory; 0 where that is missing or of no use. */
  listedUpTo: number
  /** Known by the inventory alone: nobody has read their headers. */
  unread: readonly LazySegment[]
}

/**
 * Opens the files of a log for write: creates it, or brings it back after whatever ended the last writer. The caller holds the
 * lock. Nothing is deleted before the manifest, all headers of the chain and the tail are understood; nothing is exposed that a
 * power cut could still take back. Nothing is named, noted or removed once somebody has taken the lock's file away: another opening
 * may be under way then.
 */
export async function openStore(given: OpeningContext): Promise<Opened> {
  const { fs, clock, directory, lock } = given
  const own = lock && new OwnershipCheck({ fs, clock, directory, lock, held: () => [] })
  const context = { ...given, own }
  const startedAt = clock.monotonic()
  await withIoErrors('opening', directory, () => fs.syncDirectory(directory))
  const catalog = await withIoErrors('listing', directory, () => readCatalog(fs, directory))
  for (const name of catalog.foreign)
    context.logger.warn({ directory, name }, 'a name in the log directory is not ours and is left alone')
  const opening = await openManifest(context, catalog)
  try {
    const opened = await withIoErrors('opening the log in', directory, () => openSegments(context, catalog, opening))
    opened.report.durationMs = clock.monotonic() - startedAt
    return opened
  } catch (error) {
    await opening.file.close()
    throw error
  }
}

type Recovered = Pick<Opened, 'store' | 'report'>

interface ManifestOpening {
  file: TwoSlotFile
  manifest: Manifest
  format: Format
}

async function openManifest(context: Context, catalog: Catalog): Promise<ManifestOpening> {
  const { fs, directory, own, reserve } = context
  const path = `${directory}/${MANIFEST_NAME}`
  const open = () => TwoSlotFile.openOwn(fs, path, MANIFEST_MAGIC, async () => own?.assert())
  const opened = await withIoErrors('opening', path, () => reserve.use(open))
  if (opened.kind === 'missing') {
    if (catalog.segments.length > 0) interpretManifest(path, { kind: 'corrupt' })
    return withIoErrors('creating', path, () => createManifest(context))
  }
  try {
    const manifest = interpretManifest(path, opened)
    assertMatches(context, manifest)
    if (opened.kind !== 'ok') throw new Error('unreachable: interpretManifest throws for these')
    const format = context.createFormat(manifest.format, manifest.logId)
    return { file: opened.file, manifest, format }
  } catch (error) {
    if (opened.kind === 'ok') await opened.file.close()
    throw error
  }
}

/** Throws WAL_MISMATCH where a log is to be opened as what it is not. */
export function assertMatches(
  { directory, format, encoding }: Pick<OpeningContext, 'directory' | 'format' | 'encoding'>,
  manifest: Pick<Manifest, 'format' | 'encoding'>,
): void {
  if (format !== undefined && format !== manifest.format) {
    throw new WalError(
      'WAL_MISMATCH',
      `The log in ${directory} has format '${manifest.format}', not '${format}'. Leave the option out.`,
    )
  }
  if (encoding !== manifest.encoding) {
    const message = `The log in ${directory} was written with encoding '${manifest.encoding}', not '${encoding}'. Open it with that one.`
    throw new WalError('WAL_MISMATCH', message)
  }
}

/** The manifest comes first and names no segment: what a crash leaves then is an unfinished creation, completed at the next open. */
async function createManifest(context: Context): Promise<ManifestOpening> {
  const { fs, directory } = context
  if (!context.createIfMissing)
    throw new WalError('WAL_NOT_FOUND', `There is no log in ${directory}, and createIfMissing is false.`)
  const logId = randomBytes(16).toString('hex')
  const format = context.createFormat(context.format ?? 'binary', logId)
  const epoch: Epoch = { counter: 1, id: randomBytes(8).toString('hex'), startIndex: context.startIndex }
  const manifest: Manifest = {
    logId,
    format: format.name,
    encoding: context.encoding,
    firstIndex: context.startIndex,
    newestId: 0,
    epochs: [epoch],
    closed: false,
    backup: false,
    recoveryPoint: {
      segmentId: 0,
      offset: 0,
      index: context.startIndex - 1,
      commitOffset: 0,
      minTimestamp: Infinity,
      maxTimestamp: -Infinity,
      lastTerm: 0,
      epochOffset: 0,
    },
  }
  // Before the manifest has its name: once it is there, nobody looks after the directory's own name any more.
  await syncNameOf(fs, directory)
  await context.own?.assert()
  const file = await TwoSlotFile.publish(fs, `${directory}/${MANIFEST_NAME}`, MANIFEST_MAGIC, encodeManifest(manifest))
  await closingOnError(file, fs.syncDirectory(directory))
  return { file, manifest, format }
}

async function openSegments(context: Context, catalog: Catalog, opening: ManifestOpening): Promise<Opened> {
  const { fs, directory } = context
  const { format, manifest } = opening
  const { chain, listedUpTo } = await readChain({ fs, directory, format, manifest, catalog })
  const newest = chain.linked.at(-1)
  const unread = chain.older ?? []
  // The store reads older segments too: one that is cut, and those that name an epoch.
  const reading = { ...context, fs: readingHeaders(fs, format, unread) }
  const opened =
    newest === undefined
      ? await firstSegment(context, catalog, opening)
      : await openNewest(reading, catalog, opening, { chain, newest })
  return { ...opened, listedUpTo, unread }
}

async function openNewest(
  context: Context,
  catalog: Catalog,
  opening: ManifestOpening,
  { chain, newest }: { chain: Chain; newest: SegmentFile },
): Promise<Recovered> {
  const { fs, directory } = context
  const source = fs.openSync(newest.path)
  try {
    const mark = readWatermarkSync(fs, directory, opening.manifest.logId)
    const { format, manifest } = opening
    const finding = await examineTail(source, { ...chain, format, manifest, mark, strict: context.strict })
    const tail = { chain, source, finding }
    return await (finding.decision === 'continue'
      ? continueIn(context, catalog, opening, tail)
      : succeed(context, catalog, opening, tail))
  } finally {
    source.closeSync()
  }
}

interface Tail {
  chain: Chain
  /** The newest segment, open for reading. */
  source: File
  finding: TailFinding
}

async function firstSegment(context: Context, catalog: Catalog, opening: ManifestOpening): Promise<Recovered> {
  const { fs, directory, clock } = context
  const { manifest, format } = opening
  const header = newHeader(context, manifest, {
    id: 1,
    firstIndex: manifest.firstIndex,
    epoch: manifest.epochs.at(-1)!,
    epochBefore: undefined,
    now: clock.now(),
  })
  const { path, contentStart } = await publish(context, { fs, directory, format, header })
  const segment = new Segment(header, path, contentStart, emptyEnd(header, contentStart), false)
  const saved = await saveManifest(context, opening, { newestId: 1, recoveryPoint: recoveryPointAt(1, segment.end) })
  const removedFiles = await removeFiles(context, { temporary: orphanNames(catalog), segments: [] })
  const store = await finish(context, { ...opening, manifest: saved, hasBegun: true }, [segment])
  return { store, report: { clean: true, discardedBytes: 0, copiedEntries: 0, removedFiles, durationMs: 0 } }
}

/** The log was closed in order: go on where it ended. Writes nothing but the mark. A segment that has other names is left as a backup's. */
async function continueIn(
  context: Context,
  catalog: Catalog,
  opening: ManifestOpening,
  tail: Tail,
): Promise<Recovered> {
  const { chain, source, finding } = tail
  const segments = [...(chain.older ?? []), ...chainSegments(chain.linked, finding.report.end)]
  const removedFiles = await removeFiles(context, {
    temporary: orphanNames(catalog),
    segments: [...chain.below, ...chain.dead],
  })
  const backup = opening.manifest.backup || (await hasOtherNames(source))
  const manifest = { ...opening.manifest, firstIndex: chain.firstIndex, backup }
  const store = await finish(context, { ...opening, manifest, hasBegun: false }, segments)
  return { store, report: { clean: true, discardedBytes: 0, copiedEntries: 0, removedFiles, durationMs: 0 } }
}

/**
 * The log was not closed in order. The newest segment is divided at the end of what is proven to be on stable storage: what lies below
 * stays where it is, the whole commits above are copied into a successor of a new epoch, what is torn behind them is left out. The
 * successor is written under a temporary name, synced, and gets its name: from then on the log is what it says, and a crash before that
 * leaves all as it was, for the next opening to do again. Then the manifest notes it, in both slots; only now is anything removed, what the
 * links no longer lead to and unfinished files; and only then does anybody read or write. So nothing is ever shown that a power cut could
 * still take back, and no file goes that some state of the manifest needs.
 */
async function succeed(context: Context, catalog: Catalog, opening: ManifestOpening, tail: Tail): Promise<Recovered> {
  const { fs, directory, clock } = context
  const { format, manifest } = opening
  const { chain, source, finding } = tail
  const newest = chain.linked.at(-1)!
  const cut = await truncationAt(source, format, newest, finding)
  const replaces = cut.kept.commitOffset === 0
  const now = clock.now()
  // A crash between publishing a segment and noting its epoch leaves the manifest one behind.
  const { epochBefore: lower } = newest.header
  const epochs = mergeEpochs(lower === undefined ? [] : [lower], [newest.header.epoch], manifest.epochs)
  const epoch = nextEpoch(epochs, finding.report.end.lastIndex + 1)
  const epochBefore = epochAt(cut.kept.lastIndex, epochs)
  const plan = { id: newest.id + 1, firstIndex: cut.kept.lastIndex + 1, epoch, epochBefore, now }
  const header = {
    ...newHeader(context, manifest, plan),
    ...limitsOfBoth(newest.header, context.limits),
    ...linkBehind(newest, cut, replaces, now),
  }
  let end: SegmentEnd | undefined
  const writeContent = async (file: File, contentStart: number) => {
    end = await copyCommits(source, format, newest, cut, { file, header, contentStart })
    return { publishedEnd: end.offset, publishedLastIndex: end.lastIndex }
  }
  const published = await publish(context, { fs, directory, format, header, writeContent }).catch(error => {
    throw wasRefusedSpace(error) ? noSpaceToRecover(directory, cut, error) : error
  })
  const active = new Segment(published.header, published.path, published.contentStart, end!, false)
  const older = chainSegments(chain.linked, cut.kept)
  const replaced = replaces ? older.pop()! : undefined
  if (replaced === undefined) sealedAt(older.at(-1)!, now)
  const segments = [...(chain.older ?? []), ...older, active]
  const saved = await saveManifest(context, opening, {
    firstIndex: chain.firstIndex,
    newestId: active.id,
    epochs: [...epochs, epoch],
    recoveryPoint: recoveryPointAt(active.id, active.end),
  })
  const isTorn = (finding.report.damage?.bytes ?? 0) > 0
  const doomed = [...chain.below, ...chain.dead, ...(replaced !== undefined && !isTorn ? [newest] : [])]
  const removedFiles = await removeFiles(context, { temporary: orphanNames(catalog), segments: doomed })
  const store = await finish(context, { ...opening, manifest: saved, hasBegun: true }, segments)
  return { store, report: reportOf(newest, finding, active.lastIndex - plan.firstIndex + 1, removedFiles) }
}

function linkBehind(
  newest: SegmentFile,
  cut: TailTruncation,
  replaces: boolean,
  now: number,
): Pick<SegmentHeader, 'begins' | 'gap' | 'predecessor'> {
  const { begins, gap, predecessor } = newest.header
  if (replaces) return { begins, gap, predecessor }
  return { begins: false, gap: undefined, predecessor: predecessorOf({ id: newest.id, end: cut.kept }, now) }
}

/** The chain as readers see it: of every segment but the newest the end is what its successor says. */
export function chainSegments(linked: readonly SegmentFile[], newestEnd: SegmentEnd): Segment[] {
  return linked.map((file, i) => {
    const successor = linked[i + 1]?.header.predecessor
    if (successor === undefined) return new Segment(file.header, file.path, file.contentStart, newestEnd, false)
    const segment = new Segment(file.header, file.path, file.contentStart, endBy(successor), true)
    segment.sealedAt = successor.sealedAt
    return segment
  })
}

/** The segment that was the newest has a successor now. */
function sealedAt(segment: Segment, now: number): void {
  segment.sealed = true
  segment.sealedAt = now
}

interface HeaderPlan {
  id: number
  firstIndex: number
  epoch: Epoch
  epochBefore: Epoch | undefined
  now: number
}

function newHeader(
  context: OpeningContext,
  manifest: Manifest,
  { id, firstIndex, epoch, epochBefore, now }: HeaderPlan,
): SegmentHeader {
  return {
    version: LATEST_VERSION,
    logId: manifest.logId,
    id,
    firstIndex,
    epoch,
    epochBefore,
    format: manifest.format,
    encoding: manifest.encoding,
    ...context.limits,
    salt: randomBytes(16).toString('hex'),
    createdAt: now,
    publishedEnd: 0,
    publishedLastIndex: 0,
    begins: true,
    gap: undefined,
    predecessor: undefined,
  }
}

async function publish(
  { reserve, own }: Context,
  publication: Parameters<typeof publishSegment>[0],
): ReturnType<typeof publishSegment> {
  const mayName = async () => own?.assert()
  try {
    return await reserve.use(() => publishSegment({ ...publication, mayName }))
  } catch (error) {
    throw error instanceof PublishDeclined ? error.cause : error
  }
}

async function saveManifest(
  { reserve, own }: Context,
  { file, manifest }: ManifestOpening,
  patch: Partial<Manifest>,
): Promise<Manifest> {
  const saved = { ...manifest, closed: false, backup: false, ...patch }
  await own?.assert()
  await reserve.use(() => file.write(encodeManifest(saved), { sync: true, both: true }))
  return saved
}

async function finish(
  context: OpeningContext,
  opening: ManifestOpening & { hasBegun: boolean },
  segments: Segment[],
): Promise<SegmentStore> {
  const { fs, clock, directory, limits, preallocation, lock, logger, reserve } = context
  const { manifest, format, hasBegun, file: manifestFile } = opening
  const active = segments.at(-1)!
  const writer = await openWriter(context, active)
  const epoch = manifest.epochs.at(-1)!
  const initial = {
    logId: manifest.logId,
    epoch,
    segmentId: active.id,
    offset: active.end.offset,
    index: active.lastIndex,
    epochOffset: active.end.epochOffset,
  }
  const path = `${directory}/${WATERMARK_NAME}`
  const report = (error: unknown) =>
    logger.warn({ path, error }, 'the mark could not be written; followers lag until it can')
  const markFile = await closingOnError(
    writer,
    reserve.use(() => WatermarkWriter.open(fs, path, initial)),
  )
  const mark = new WatermarkWriter(clock, markFile, report)
  await mark.update(initial, 'now')
  await reserve.fill()
  const files = { manifestFile, mark, segments, writer, reserve }
  const plan = { limits, preallocation, hasBegun, lock }
  return new SegmentStore({ fs, clock, directory, format, manifest, ...files, ...plan })
}

async function openWriter(
  { fs, io, preallocation }: OpeningContext,
  { header, path, end }: Segment,
): Promise<SegmentWriter> {
  // Text grows line by line, and `tail -f` would see the zeros of a block that is not full.
  const isText = header.format === 'ndjson'
  if (isText && io === 'direct')
    throw invalidOption(
      `Option 'io' of openWal() must be 'auto' or 'buffered' where the format is 'ndjson', as that of ${path} is; got 'direct'`,
    )
  const at = { end: end.offset, preallocation }
  if (isText) return SegmentWriter.open(fs, path, 'buffered', at)
  try {
    return await SegmentWriter.open(fs, path, io, at)
  } catch (cause) {
    if (io !== 'direct' || !refusesDirectIo(cause)) throw cause
    const message = `Option 'io' of openWal() is 'direct', but the file system of ${path} has no direct I/O. Use 'auto' or 'buffered'.`
    throw new WalError('WAL_INVALID_OPTION', message, { cause })
  }
}

/** A header, and both slots of the manifest, which take new space where the file system copies on write. */
const RECOVERY_BYTES = 3 * 4096

/** What an opening rejects with whose recovery finds no space: it says how much that needs. */
export function noSpaceToRecover(directory: string, { copied }: TailTruncation, cause: unknown): WalError {
  const bytes = copied.reduce((sum, { offset, end }) => sum + end - offset, RECOVERY_BYTES)
  const message = `There is no space to open the log in ${directory}: recovery needs ${bytes} bytes; nothing was changed. Free as many, or let trimWal remove old segments, and open it again.`
  return new WalError('WAL_NO_SPACE', message, { cause })
}

/** What an opening that found the log not closed in order has to tell. */
export function reportOf(
  newest: SegmentFile,
  finding: TailFinding,
  copiedEntries: number,
  removedFiles: string[],
): RecoveryReport {
  const { damage } = finding.report
  const report: RecoveryReport = {
    clean: false,
    discardedBytes: damage?.bytes ?? 0,
    copiedEntries,
    removedFiles,
    durationMs: 0,
  }
  if (damage !== undefined && damage.bytes > 0) {
    report.discardedFromIndex = finding.report.end.lastIndex + 1
    report.tornSegmentPath = newest.path
  }
  return report
}
