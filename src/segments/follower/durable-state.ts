import { basename } from 'node:path'
import type { DurableWatermark, Manifest } from '../../codec/metadata/manifest.js'
import type { Epoch, Format } from '../../codec/record/format.js'
import type { FileSystem } from '../../common/backend/file-system.js'
import { WalError } from '../../common/errors.js'
import { survivingIndex } from '../../common/position.js'
import { isMissing } from '../../file-system/errno.js'
import { syncDirectory } from '../../file-system/sync-directory.js'
import { bisect, maximum, minimum } from '../../util/arrays.js'
import { builtin } from '../../util/builtins.js'
import { orUndefined } from '../../util/promises.js'
import { nextTurn } from '../../util/timers.js'
import { buildChain, type Chain, type Claim, claimBound, unrecordedTruncations } from '../catalog/chain.js'
import { lowestIndexOf } from '../catalog/links.js'
import {
  HEADERS_PER_TURN,
  readCatalog,
  readManifest,
  readManifestSync,
  readSegmentStart,
  readWatermark,
  readWatermarkSync,
} from '../catalog/load.js'
import { type Catalog, classifyNames, segmentName } from '../model/name.js'
import type { SegmentFile } from '../model/segment.js'
import { compareChains, emptyEnd, type Segment } from '../model/segment.js'
import { readEpochs } from '../reading/epoch-records.js'
import { chainSegments } from '../recovery/open-store.js'

const { isDeepStrictEqual } = builtin('util')

/** The part of a log that a follower may expose. Crash recovery never discards any of it. */
export interface DurableState {
  manifest: Manifest
  firstIndex: number
  /** The last index that is known to be durable. */
  lastIndex: number
  /** Oldest first. The newest segment ends at its durable offset. */
  segments: readonly Segment[]
  /** The headers of `segments`, which the next state reuses. */
  files: readonly SegmentFile[]
  /** The later of the watermark's epoch and the newest segment header's. */
  epoch: Epoch
  /** The epochs in the manifest, watermark and segment headers, and all since the previous state. Oldest first. */
  epochs: readonly Epoch[]
}

/** The files are inconsistent, probably because the writer changed them between reads. The caller should retry. */
export class Inconsistent extends Error {}

/** The writer changed the manifest during the load, so the failure says nothing about the state of the files. */
export class Overtaken extends Inconsistent {}

/**
 * The manifest names a segment newer than any in the directory listing. Network file systems can cache listings for a
 * minute. `cause` is the error to report if this persists.
 */
export class NewerMissing extends Inconsistent {}

/**
 * The log is older than what the follower has already seen, because of a stale cache or a restored copy. `cause` is the
 * error to report if this persists.
 */
class OlderState extends Inconsistent {}

/**
 * Converts an error that persisted through retries. A lasting inconsistency is corruption, not a race with the writer.
 */
export function toPermanentError(directory: string, error: unknown): unknown {
  if (error instanceof NewerMissing || error instanceof OlderState) return error.cause
  return error instanceof Inconsistent ? inconsistentFilesError(directory, error) : error
}

function inconsistentFilesError(directory: string, { message, cause }: Inconsistent): WalError {
  const text = `Inconsistent log files in ${directory}: ${message}. They may come from different backups. Run "walrus-wal verify" for details.`
  return new WalError('WAL_CORRUPT', text, { kind: 'manifest', cause })
}

/**
 * Loads a state of a log without taking its lock. With a `previous` state, only the headers that changed are read.
 *
 * The manifest, the watermark and the segments are read in that order. The writer creates a segment before either file
 * names it, so rotations cannot invalidate a load, however slow it is. Other concurrent changes throw Overtaken. Callers
 * also retry Inconsistent and WAL_CORRUPT for a limited time, because caches can be stale.
 *
 * A segment that neither file names yet may not survive power loss. It is left out if its id exceeds `maxUnnamedId`.
 */
export async function loadDurableState(
  fs: FileSystem,
  directory: string,
  format: Format,
  manifest: Manifest,
  previous?: DurableState,
  maxUnnamedId = Infinity,
): Promise<DurableState> {
  const watermark = await readWatermark(fs, directory, manifest.logId)
  return loadSegments({ fs, directory, format, previous, known: previous, watermark }, manifest, maxUnnamedId)
}

/**
 * Like loadDurableState(), but the log had the first index and the durable end at the same time. Readers need both:
 *
 * - With an older first index, the state could have a key from before and after its restart at version 1, and a read of
 *   the key would skip the earlier entries.
 * - With a newer one, it could lack both the deleted entries and the snapshot that replaced them, or even be empty.
 *
 * As with a seqlock, a load counts only if the first index was the same before and after it. A busy event loop could lose
 * that race against retention every time, so the second attempt blocks. It reuses the headers that the first has read.
 */
export async function loadReaderState(
  fs: FileSystem,
  directory: string,
  format: Format,
  manifest: Manifest,
  previous?: DurableState,
  maxUnnamedId = Infinity,
): Promise<DurableState> {
  const known = await loadDurableState(fs, directory, format, manifest, previous, maxUnnamedId)
  if ((await readManifest(fs, directory)).firstIndex === manifest.firstIndex) return known

  const current = readManifestSync(fs, directory)
  const watermark = readWatermarkSync(fs, directory, current.logId)
  if (isSameEpoch(current, manifest) && readManifestSync(fs, directory).firstIndex === current.firstIndex) {
    // A segment that was created after these reads would move the end.
    const newestKnownId = known.files.at(-1)!.id
    const source = { fs, directory, format, previous, known, watermark, isBlocking: true }
    const state = await loadSegments(source, current, newestKnownId)
    if (state.manifest.firstIndex === current.firstIndex) return state
  }
  throw new Overtaken('the writer truncated the log while it was being read')
}

function isSameEpoch(a: Manifest, b: Manifest): boolean {
  return a.epochs.at(-1)!.id === b.epochs.at(-1)!.id
}

async function loadSegments(source: StateSource, manifest: Manifest, maxUnnamedId: number): Promise<DurableState> {
  const { fs, directory, known, isBlocking } = source

  // The usual changes can be predicted from an earlier state, which saves a listing of the directory.
  const predictedNames = known && predictNames(known, manifest)
  const predicted = predictedNames && (await orUndefined(extendState(source, manifest, predictedNames)))
  if (predicted !== undefined) return predicted

  const catalog = isBlocking && fs.listSync ? classifyNames(fs.listSync(directory)) : await readCatalog(fs, directory)
  const newestListed = maximum([0, ...catalog.segments.map(({ id }) => id)])
  if (newestListed < manifest.newestId) await addByName(fs, directory, manifest, catalog)

  const maxId = Math.max(manifest.newestId, source.watermark?.segmentId ?? 0, maxUnnamedId)
  const names = catalog.segments.filter(({ id }) => id <= maxId)
  const extended = known && (await orUndefined(extendState(source, manifest, names)))
  if (extended !== undefined) return extended

  let files: SegmentFile[] | undefined
  try {
    files = await readFiles(source, names, known?.files)
    return buildState(source, manifest, files, newestListed)
  } catch (cause) {
    const mayBeRace = cause instanceof Inconsistent || (cause instanceof WalError && cause.code === 'WAL_CORRUPT')
    const current = mayBeRace ? await readManifest(fs, directory).catch(() => manifest) : manifest
    if (isDeepStrictEqual(current, manifest)) throw cause

    try {
      // Retention advances the first index before it deletes segments, so the current one covers all that are missing.
      if (files && isSameEpoch(current, manifest))
        return buildState(source, { ...manifest, firstIndex: current.firstIndex }, files, newestListed)
    } catch {
      // Something else has changed too.
    }
    throw new Overtaken('the writer changed the segments while they were being read', { cause })
  }
}

interface StateSource {
  fs: FileSystem
  directory: string
  format: Format
  watermark: DurableWatermark | undefined
  /** The state that the new one replaces. */
  previous: DurableState | undefined
  /** The state whose headers are reused. */
  known: DurableState | undefined
  isBlocking?: boolean
}

function buildState(source: StateSource, manifest: Manifest, files: SegmentFile[], newestListed: number): DurableState {
  const { watermark } = source
  const chain = buildVisibleChain(files, manifest, newestListed)
  const { linked, firstIndex } = chain
  const newest = linked.at(-1)
  if (newest === undefined) throw new Inconsistent('the log is being created')
  if (watermark !== undefined && isAhead(watermark, newest))
    throw new Inconsistent('the watermark is ahead of the segments')

  // Followers see only what is durable, so the newest segment ends at that bound and not at the end of its file.
  const { offset, lastIndex, epochOffset } = durableBound(manifest, watermark, linked)
  if (lastIndex >= newest.firstIndex && offset === 0) throw new Inconsistent('the end of the newest segment is unknown')
  const end = { ...emptyEnd(newest.header, newest.contentStart), minTimestamp: -Infinity, maxTimestamp: Infinity }
  if (offset > newest.contentStart) Object.assign(end, { offset, lastIndex, epochOffset })
  const segments = chainSegments(linked, end)
  const unlisted = [...missedEpochs(source, manifest, segments), ...unrecordedTruncations(chain, manifest)]

  return {
    manifest,
    firstIndex,
    lastIndex: Math.max(lastIndex, firstIndex - 1),
    segments,
    files: linked,
    epoch: laterEpoch(newest.header.epoch, watermark),
    epochs: knownEpochs([...manifest.epochs, ...unlisted], watermark, linked),
  }
}

/**
 * Within an epoch, a chain only loses its oldest segments and gains new ones. So this validates it from the newest known
 * segment on, and reuses the sealed ones before that. If it fails or returns undefined, a full load shows what is wrong.
 */
async function extendState(
  source: StateSource,
  manifest: Manifest,
  names: SegmentNames,
): Promise<DurableState | undefined> {
  const known = source.known!
  const { firstIndex } = manifest
  const epochs = [manifest.epochs.at(-1)!, source.watermark?.epoch ?? known.epoch]
  if (epochs.some(({ id }) => id !== known.epoch.id) || firstIndex < known.firstIndex) return undefined

  const joint = known.files.at(-1)!
  const recentNames = names.filter(({ id }) => id >= joint.id)
  const files = await readFiles(source, recentNames, [joint])
  const fromJoint = { ...manifest, firstIndex: Math.max(firstIndex, lowestIndexOf(joint)) }
  const recent = buildState(source, fromJoint, files, manifest.newestId)

  const start = bisect(1, known.files.length, at => lowestIndexOf(known.files[at]!) > firstIndex) - 1
  const isJoined = start === known.files.length - 1 || recent.files[0]!.header.salt === joint.header.salt
  if (!isJoined || recent.epoch.id !== known.epoch.id) return undefined
  const segments = known.segments.slice(start, -1).concat(recent.segments)
  return {
    ...known,
    manifest,
    firstIndex,
    lastIndex: recent.lastIndex,
    segments,
    files: known.files.slice(start, -1).concat(recent.files),
  }
}

/** Reads the epochs that started after the previous state and have already dropped out of the manifest. */
function missedEpochs({ fs, format, previous }: StateSource, { epochs }: Manifest, segments: Segment[]): Epoch[] {
  if (previous === undefined || previous.epochs.at(-1)!.counter >= epochs[0]!.counter) return []
  const from = segments.findLastIndex(({ id }) => id <= previous.files.at(-1)!.id)
  return readEpochs(fs, format, segments.slice(Math.max(0, from)))
}

type SegmentNames = Catalog['segments']

/** After a head truncation or a single rotation, the newest segments are known without listing the directory. */
function predictNames({ files }: DurableState, manifest: Manifest): SegmentNames | undefined {
  const { path, id, firstIndex } = files.at(-1)!
  const known = { name: basename(path), id, firstIndex }
  if (manifest.newestId === id) return [known]
  const newest = newestName(manifest)
  return newest?.id === id + 1 ? [known, newest] : undefined
}

/** If the recovery point is at the start of the newest segment, it determines the file name. */
function newestName({ newestId: id, recoveryPoint }: Manifest): SegmentNames[number] | undefined {
  if (recoveryPoint.segmentId !== id || recoveryPoint.commitOffset !== 0) return undefined
  const firstIndex = recoveryPoint.index + 1
  return { name: segmentName(id, firstIndex), id, firstIndex }
}

/** Bypasses a stale listing. */
async function addByName(fs: FileSystem, directory: string, manifest: Manifest, catalog: Catalog): Promise<void> {
  const newest = newestName(manifest)
  if (newest && (await fs.stat(`${directory}/${newest.name}`)) !== undefined) catalog.segments.push(newest)
}

function buildVisibleChain(files: SegmentFile[], manifest: Manifest, newestListed: number): Chain {
  try {
    return buildChain(files, manifest)
  } catch (cause) {
    const isNewer = newestListed > 0 && newestListed < manifest.newestId
    if (!isNewer || !(cause instanceof WalError) || cause.kind !== 'missing') throw cause
    const message = `the manifest names segment ${manifest.newestId}, but the newest visible segment is ${newestListed}`
    throw new NewerMissing(message, { cause })
  }
}

/**
 * Reads headers from the newest segment down to one that is `known`. Its random salt shows that the older
 * ones are unchanged too. Leaves out older segments that were deleted since the listing.
 */
async function readFiles(
  { fs, directory, format }: StateSource,
  names: SegmentNames,
  known: readonly SegmentFile[] = [],
): Promise<SegmentFile[]> {
  const knownFiles = new Map(known.map(file => [file.id, file]))
  const buffer = Buffer.alloc(format.headerBytes)
  const files: SegmentFile[] = []

  let isUnchanged = false
  let reads = 0
  for (const { name, id, firstIndex } of names.toReversed()) {
    const old = knownFiles.get(id)
    if (isUnchanged && old?.firstIndex === firstIndex) {
      files.push(old)
      continue
    }

    if (++reads % HEADERS_PER_TURN === 0) await nextTurn()
    try {
      const file = { id, firstIndex, ...readSegmentStart(fs, `${directory}/${name}`, format, buffer) }
      isUnchanged ||= old?.header.salt === file.header.salt
      files.push(file)
    } catch (error) {
      if (!isMissing(error)) throw error
      if (files.length === 0) throw new Inconsistent('a segment was deleted while it was being read', { cause: error })
    }
  }
  return files.reverse()
}

function isAhead(watermark: Claim, { id, header }: SegmentFile): boolean {
  // An epoch can also start in the middle of a segment.
  if (watermark.segmentId === id && watermark.epoch.counter > header.epoch.counter) return false
  if (watermark.epoch.counter !== header.epoch.counter) return watermark.epoch.counter > header.epoch.counter
  return watermark.epoch.id !== header.epoch.id || watermark.segmentId > id
}

/** The higher of the watermark and the recovery point. Both are written only after the data is synced. */
function durableBound(
  manifest: Manifest,
  watermark: DurableWatermark | undefined,
  linked: readonly SegmentFile[],
): { offset: number; lastIndex: number; epochOffset: number } {
  const recoveryPoint = { ...manifest.recoveryPoint, epoch: manifest.epochs.at(-1)! }
  const { offset, lastIndex } = claimBound(recoveryPoint, linked)
  if (watermark === undefined) return { offset, lastIndex, epochOffset: recoveryPoint.epochOffset }
  const other = claimBound(watermark, linked)
  return {
    offset: Math.max(offset, other.offset),
    lastIndex: Math.max(lastIndex, other.lastIndex),
    epochOffset: other.offset > offset ? watermark.epochOffset : recoveryPoint.epochOffset,
  }
}

function laterEpoch(headerEpoch: Epoch, watermark: DurableWatermark | undefined): Epoch {
  return watermark !== undefined && watermark.epoch.counter > headerEpoch.counter ? watermark.epoch : headerEpoch
}

function knownEpochs(
  recorded: readonly Epoch[],
  watermark: DurableWatermark | undefined,
  linked: readonly SegmentFile[],
): Epoch[] {
  const byCounter = new Map<number, Epoch>()
  const watermarkEpochs = watermark === undefined ? [] : [watermark.epoch]
  for (const epoch of [...recorded, ...watermarkEpochs, ...linked.map(file => file.header.epoch)]) {
    const known = byCounter.get(epoch.counter)
    if (known !== undefined && known.id !== epoch.id) throw foreignLogError(linked.at(-1)!.path)
    byCounter.set(epoch.counter, epoch)
  }
  return [...byCounter.values()].sort((a, b) => a.counter - b.counter)
}

/** True if the watermark is in the state's current epoch and newest segment, so the state need not be reloaded. */
export function isAdvance(watermark: DurableWatermark, state: DurableState): boolean {
  const { epoch, segments, manifest } = state
  return (
    watermark.logId === manifest.logId &&
    watermark.epoch.counter === epoch.counter &&
    watermark.epoch.id === epoch.id &&
    watermark.segmentId === segments.at(-1)!.id
  )
}

/**
 * Returns the last index on which both states agree, or Infinity if nothing was truncated. Throws WAL_CORRUPT if the
 * directory now holds a different log, and WAL_TRUNCATED if it holds a copy that diverges from entries already exposed.
 */
export function commonIndex(before: DurableState, after: DurableState): number {
  const path = after.segments.at(-1)!.path
  if (before.manifest.logId !== after.manifest.logId) throw foreignLogError(path)
  const last = before.epochs.at(-1)!
  const same = after.epochs.find(epoch => epoch.counter === last.counter)
  if (same !== undefined && same.id !== last.id) return commonWithDiverged(before, after)
  if (after.epochs.at(-1)!.counter < last.counter) return commonIndexAfterRollback(before, after)
  // Retention has removed the epoch and all before it, so assume that nothing is shared.
  if (after.epochs[0]!.counter > last.counter) return 0
  // An epoch without entries can disappear with its segment.
  if (same === undefined && divergedEpochs(before, after).length > 0) return commonWithDiverged(before, after)
  return survivingIndex(last, after.epochs)
}

/**
 * Extends `after` to the commits that crash recovery copied into its new segment, if the follower has already exposed
 * some of them. The manifest may not cover them yet, or at all if recovery was interrupted. They were synced before the
 * segment was renamed, so syncing the directory makes them durable.
 */
export async function includeRecoveredCommits(
  fs: FileSystem,
  directory: string,
  before: DurableState,
  after: DurableState,
): Promise<void> {
  const { header, end, firstIndex } = after.segments.at(-1)!
  const exposed = Math.min(before.lastIndex, commonIndex(before, after))
  if (exposed < firstIndex || end.lastIndex >= exposed || header.publishedLastIndex < exposed) return
  await syncDirectory(fs, directory)
  Object.assign(end, { offset: header.publishedEnd, lastIndex: header.publishedLastIndex })
  after.lastIndex = header.publishedLastIndex
}

/** Handles a log that was replaced by a copy from an earlier epoch. */
function commonIndexAfterRollback(before: DurableState, after: DurableState): number {
  if (divergedEpochs(before, after).length > 0) return commonWithDiverged(before, after)
  const common = Math.min(after.lastIndex, survivingIndex(after.epochs.at(-1)!, before.epochs))
  const { lastIndex } = before
  if (common >= lastIndex) return Number.POSITIVE_INFINITY
  const cause = replacedError(after, `is older than the log followed so far: it ends before entry ${common + 1}`, {
    firstIndex: common + 1,
    lastIndex,
  })
  throw new OlderState('the log reverted to an older state', { cause })
}

/** Epochs that have the same counter but different IDs in the two states. */
function divergedEpochs(before: DurableState, after: DurableState): Epoch[] {
  return before.epochs.filter(({ counter, id }) => after.epochs.some(e => e.counter === counter && e.id !== id))
}

/** Handles a log that was replaced by a copy, where both were written to after the copy was made. */
function commonWithDiverged(before: DurableState, after: DurableState): number {
  const { counter } = divergedEpochs(before, after)[0]!
  const starts = [...before.epochs, ...after.epochs].filter(epoch => epoch.counter >= counter)
  const common = minimum(starts.map(({ startIndex }) => startIndex - 1))
  const { lastIndex } = before
  if (common >= lastIndex) return Number.POSITIVE_INFINITY
  const found = `diverges from the log followed so far, starting at entry ${common + 1}`
  throw replacedError(after, found, { firstIndex: common + 1, lastIndex })
}

function replacedError(
  { segments }: DurableState,
  found: string,
  range: { firstIndex: number; lastIndex: number },
): WalError {
  const message = `The log at ${segments.at(-1)!.path} ${found}. It may have been restored from a backup. Call followWal() again.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', ...range })
}

function foreignLogError(path: string): WalError {
  const message = `${path} belongs to a different log or a diverged copy. It may have been restored from a backup. Call followWal() again.`
  return new WalError('WAL_CORRUPT', message, { kind: 'foreign', segment: path })
}

/** Returns the segments of `after`, reusing the objects of those that only grew so that their offset tables survive. */
export function adoptSegments(before: readonly Segment[], after: readonly Segment[]): Segment[] {
  const { keptCount, outdated } = compareChains(before, after)
  const known = new Map(outdated.map(segment => [segment.path, segment]))
  const changed = after.slice(keptCount).map(fresh => {
    const old = known.get(fresh.path)
    if (old === undefined || old.header.salt !== fresh.header.salt || fresh.lastIndex < old.lastIndex) return fresh
    if (fresh.end.offset < old.end.offset) return fresh
    old.end = fresh.end
    old.sealed = fresh.sealed
    old.sealedAt = fresh.sealedAt
    return old
  })
  return after.slice(0, keptCount).concat(changed)
}
