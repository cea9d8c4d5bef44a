import type { DurableWatermark, Manifest } from '../../codec/metadata/manifest.js'
import type { Epoch, Format } from '../../codec/record/format.js'
import { WalError } from '../../core/errors.js'
import { isMissing } from '../../file-system/errno.js'
import type { FileSystem } from '../../file-system/types.js'
import { boundBy, buildChain, type Chain, type Claim } from '../catalog/chain.js'
import { readCatalog, readSegmentFiles, readWatermark } from '../catalog/load.js'
import { type Catalog, segmentName } from '../model/name.js'
import type { SegmentFile } from '../model/segment.js'
import { emptyEnd, type Segment } from '../model/segment.js'
import { chainSegments } from '../recovery/open-store.js'

/** What a follower may show of a log: nothing in it can be taken back by any recovery of the writer. */
export interface FollowView {
  manifest: Manifest
  firstIndex: number
  /** The last index that is known to be durable. */
  lastIndex: number
  /** Oldest first. The newest one ends where it is known to be durable. */
  segments: readonly Segment[]
  /** The one that the mark is in, or else that of the newest segment's header. */
  epoch: Epoch
  /** The epochs that manifest, mark and headers name, oldest first. */
  epochs: readonly Epoch[]
}

/** The files were read while the writer changed them, and do not fit together. Reading them again helps. */
export class Inconsistent extends Error {}

/**
 * Segments that the manifest names are not to be seen, and all that is older is there: over a network names are listed from a cache that
 * may be a minute old. `cause`: what it would be if it stayed so.
 */
export class NewerMissing extends Inconsistent {}

/**
 * The log is as it was before it was followed so far: a cache may show that for a moment, and a copy that was put in its place for good.
 * `cause`: what it is then.
 */
export class OlderState extends Inconsistent {}

/**
 * Reads a log beside its writer. Takes no lock, so what is read one after the other may be of different moments: it is looked
 * at in an order in which the writer's own order of writing shows that. Throws Inconsistent when it does, and WAL_CORRUPT for
 * what looks like damage and may be the same.
 */
export async function loadFollowView(
  fs: FileSystem,
  directory: string,
  format: Format,
  manifest: Manifest,
): Promise<FollowView> {
  const catalog = await readCatalog(fs, directory)
  const newestListed = Math.max(0, ...catalog.segments.map(({ id }) => id))
  if (newestListed < manifest.newestId) await addByName(fs, directory, manifest, catalog)
  const files = await readFiles(fs, directory, format, catalog)
  const { linked, firstIndex } = chainOf(files, manifest, newestListed)
  const newest = linked.at(-1)
  if (newest === undefined) throw new Inconsistent('the log is being created')
  // Last: what it says must be covered by what was read before.
  const mark = await readWatermark(fs, directory, manifest.logId)
  if (mark !== undefined && isAhead(mark, newest)) throw new Inconsistent('the mark is ahead of the segments')
  const { offset, lastIndex, epochOffset } = boundOf(manifest, mark, linked)
  if (lastIndex >= newest.firstIndex && offset === 0)
    throw new Inconsistent('the end of the newest segment is not known')
  const end = { ...emptyEnd(newest.header, newest.contentStart), minTimestamp: -Infinity, maxTimestamp: Infinity }
  if (lastIndex >= newest.firstIndex) Object.assign(end, { offset, lastIndex, epochOffset })
  return {
    manifest,
    firstIndex,
    lastIndex: Math.max(lastIndex, firstIndex - 1),
    segments: chainSegments(linked, end),
    epoch: laterEpoch(newest.header.epoch, mark),
    epochs: knownEpochs(manifest, mark, linked),
  }
}

/** The manifest says what the newest segment is called as long as nothing was written to it, and a name can be asked for where listing is slow. */
async function addByName(
  fs: FileSystem,
  directory: string,
  { newestId, recoveryPoint }: Manifest,
  catalog: Catalog,
): Promise<void> {
  if (recoveryPoint.segmentId !== newestId || recoveryPoint.commitOffset !== 0) return
  const firstIndex = recoveryPoint.index + 1
  const name = segmentName(newestId, firstIndex)
  if ((await fs.stat(`${directory}/${name}`)) !== undefined) catalog.segments.push({ name, id: newestId, firstIndex })
}

function chainOf(files: SegmentFile[], manifest: Manifest, newestListed: number): Chain {
  try {
    return buildChain(files, manifest)
  } catch (cause) {
    const isNewer = newestListed > 0 && newestListed < manifest.newestId
    if (!isNewer || !(cause instanceof WalError) || cause.kind !== 'missing') throw cause
    const message = `the manifest names segment ${manifest.newestId}, and none above ${newestListed} is to be seen yet`
    throw new NewerMissing(message, { cause })
  }
}

async function readFiles(fs: FileSystem, directory: string, format: Format, catalog: Catalog): Promise<SegmentFile[]> {
  try {
    return await readSegmentFiles(fs, directory, format, catalog)
  } catch (error) {
    if (isMissing(error)) throw new Inconsistent('a segment was removed while it was looked at', { cause: error })
    throw error
  }
}

function isAhead(mark: Claim, { id, header }: SegmentFile): boolean {
  // Later epochs begin inside of a segment.
  if (mark.segmentId === id && mark.epoch.counter > header.epoch.counter) return false
  if (mark.epoch.counter !== header.epoch.counter) return mark.epoch.counter > header.epoch.counter
  return mark.epoch.id !== header.epoch.id || mark.segmentId > id
}

/** The higher of mark and floor: both were written after the sync of what they name. */
function boundOf(
  manifest: Manifest,
  mark: DurableWatermark | undefined,
  linked: readonly SegmentFile[],
): { offset: number; lastIndex: number; epochOffset: number } {
  const recoveryPoint = { ...manifest.recoveryPoint, epoch: manifest.epochs.at(-1)! }
  const { offset, lastIndex } = boundBy(recoveryPoint, linked)
  if (mark === undefined) return { offset, lastIndex, epochOffset: recoveryPoint.epochOffset }
  const other = boundBy(mark, linked)
  return {
    offset: Math.max(offset, other.offset),
    lastIndex: Math.max(lastIndex, other.lastIndex),
    epochOffset: other.offset > offset ? mark.epochOffset : recoveryPoint.epochOffset,
  }
}

function laterEpoch(ofHeader: Epoch, mark: DurableWatermark | undefined): Epoch {
  return mark !== undefined && mark.epoch.counter > ofHeader.counter ? mark.epoch : ofHeader
}

function knownEpochs(manifest: Manifest, mark: DurableWatermark | undefined, linked: readonly SegmentFile[]): Epoch[] {
  const byCounter = new Map<number, Epoch>()
  const ofMark = mark === undefined ? [] : [mark.epoch]
  for (const epoch of [...manifest.epochs, ...ofMark, ...linked.map(file => file.header.epoch)]) {
    const known = byCounter.get(epoch.counter)
    if (known !== undefined && known.id !== epoch.id) throw otherHistory(linked.at(-1)!.path)
    byCounter.set(epoch.counter, epoch)
  }
  return [...byCounter.values()].sort((a, b) => a.counter - b.counter)
}

/** Whether the mark only moves on in the segment that is known as the newest. */
export function isAdvance(mark: DurableWatermark, view: FollowView): boolean {
  const { epoch, segments, manifest } = view
  return (
    mark.logId === manifest.logId &&
    mark.epoch.counter === epoch.counter &&
    mark.epoch.id === epoch.id &&
    mark.segmentId === segments.at(-1)!.id
  )
}

/**
 * The last index that both views have in common: entries above it that were shown are no longer part of the log, or other
 * ones by now. Infinity: nothing was taken back. Throws WAL_CORRUPT when the directory holds another log, and WAL_TRUNCATED when it holds
 * another history of it, which has other entries than some that were shown.
 */
export function commonIndex(before: FollowView, after: FollowView): number {
  const path = after.segments.at(-1)!.path
  if (before.manifest.logId !== after.manifest.logId) throw otherHistory(path)
  const last = before.epochs.at(-1)!
  const same = after.epochs.find(epoch => epoch.counter === last.counter)
  if (same !== undefined && same.id !== last.id) return forkOf(before, after)
  if (after.epochs.at(-1)!.counter < last.counter) return commonWithOlder(before, after)
  // So many epochs have passed that nobody remembers where this one ended.
  if (same === undefined) return 0
  const since = after.epochs.filter(epoch => epoch.counter > last.counter)
  return Math.min(Number.POSITIVE_INFINITY, ...since.map(epoch => epoch.startIndex - 1))
}

/**
 * An opening after a crash copies into the segment it publishes what nobody had published, and says so in the manifest a moment later,
 * or never, if it is killed in between. What a follower has shown of it lies in the new segment from then on: once that one's name is
 * durable, which takes no byte to be written, its published content may be shown.
 */
export async function takePublished(
  fs: FileSystem,
  directory: string,
  before: FollowView,
  after: FollowView,
): Promise<void> {
  const { header, end, firstIndex } = after.segments.at(-1)!
  const shown = Math.min(before.lastIndex, commonIndex(before, after))
  if (shown < firstIndex || end.lastIndex >= shown || header.publishedLastIndex < shown) return
  await fs.syncDirectory(directory)
  Object.assign(end, { offset: header.publishedEnd, lastIndex: header.publishedLastIndex })
  after.lastIndex = header.publishedLastIndex
}

/** A copy from before the last openings: written to since, or just as it was. */
function commonWithOlder(before: FollowView, after: FollowView): number {
  if (differing(before, after).length > 0) return forkOf(before, after)
  const newest = after.epochs.at(-1)!.counter
  const later = before.epochs.filter(({ counter }) => counter > newest)
  const common = Math.min(after.lastIndex, ...later.map(({ startIndex }) => startIndex - 1))
  const { lastIndex } = before
  if (common >= lastIndex) return Number.POSITIVE_INFINITY
  const cause = replaced(after, `is older than what was followed so far: it ends before entry ${common + 1}`, {
    firstIndex: common + 1,
    lastIndex,
  })
  throw new OlderState('an older state of the log', { cause })
}

/** Epochs that either view gives another id. */
function differing(before: FollowView, after: FollowView): Epoch[] {
  return before.epochs.filter(({ counter, id }) => after.epochs.some(e => e.counter === counter && e.id !== id))
}

/** Both histories have written since they parted: a copy was put in the log's place, or the log in that of its copy. */
function forkOf(before: FollowView, after: FollowView): number {
  const { counter } = differing(before, after)[0]!
  const starts = [...before.epochs, ...after.epochs].filter(epoch => epoch.counter >= counter)
  const common = Math.min(...starts.map(({ startIndex }) => startIndex - 1))
  const { lastIndex } = before
  if (common >= lastIndex) return Number.POSITIVE_INFINITY
  const found = `has another history than was followed so far: from entry ${common + 1} on its entries are other ones`
  throw replaced(after, found, { firstIndex: common + 1, lastIndex })
}

function replaced({ segments }: FollowView, found: string, range: { firstIndex: number; lastIndex: number }): WalError {
  const message = `The log at ${segments.at(-1)!.path} ${found}. Was a copy put in its place? Follow it anew.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', ...range })
}

function otherHistory(path: string): WalError {
  const message = `${path} belongs to another log, or to another history of this one, than was followed so far. Was a backup put in its place? Follow it anew.`
  return new WalError('WAL_CORRUPT', message, { kind: 'foreign', segment: path })
}

/** The segments of a new view; those that only grew stay the same objects, with what readers know of them. */
export function adoptSegments(before: readonly Segment[], after: readonly Segment[]): Segment[] {
  const known = new Map(before.map(segment => [segment.path, segment]))
  return after.map(fresh => {
    const old = known.get(fresh.path)
    if (old === undefined || old.header.salt !== fresh.header.salt || fresh.lastIndex < old.lastIndex) return fresh
    if (fresh.end.offset < old.end.offset) return fresh
    old.end = fresh.end
    old.sealed = fresh.sealed
    old.sealedAt = fresh.sealedAt
    return old
  })
}

/**
 * What a follower tells of an error that did not pass. Beside a writer files that do not fit together do so soon after: those that
 * never do are damage, at the first look and at any later one.
 */
export function toPermanentError(directory: string, error: unknown): unknown {
  if (error instanceof NewerMissing || error instanceof OlderState) return error.cause
  return error instanceof Inconsistent ? neverFits(directory, error) : error
}

function neverFits(directory: string, { message, cause }: Inconsistent): WalError {
  const text = `The files of the log in ${directory} do not fit together: ${message}. Is one of them from another time? See verifyWal.`
  return new WalError('WAL_CORRUPT', text, { kind: 'manifest', cause })
}
