import { randomBytes } from 'node:crypto'
import { encodeManifest, MANIFEST_MAGIC, type Manifest } from '../codec/metadata/manifest.js'
import { type Epoch, type Format, LATEST_VERSION, type SegmentHeader } from '../codec/record/format.js'
import { CheckpointDirectory } from '../consumers/checkpoint-directory.js'
import { WalError } from '../core/errors.js'
import { writeFully } from '../file-system/transfer.js'
import { TwoSlotFile } from '../file-system/two-slot-file.js'
import type { FileSystem } from '../file-system/types.js'
import { readSegmentFile } from '../segments/catalog/load.js'
import { loadFollowView } from '../segments/follower/view.js'
import { NO_RECOVERY_POINT, predecessorOf, recoveryPointAt } from '../segments/model/ends.js'
import { epochAt, mergeEpochs, nextEpoch } from '../segments/model/epoch.js'
import { CONSUMERS_NAME, MANIFEST_NAME, segmentName } from '../segments/model/name.js'
import type { SegmentFile } from '../segments/model/segment.js'
import { emptyEnd, type Segment, type SegmentEnd } from '../segments/model/segment.js'
import { readEpochs } from '../segments/reading/epoch-trail.js'
import { scanSegment, startSegmentScan, walkSegment, walkToIndex } from '../segments/reading/scan.js'
import { drive, driveSharing } from '../segments/reading/window.js'
import { chainSegments } from '../segments/recovery/open-store.js'
import type { RestorePlan } from './restore-plan.js'
import { type ArchiveState, isSame } from './state.js'

export interface RestoredConfig {
  fs: FileSystem
  directory: string
  format: Format
  logId: string
  state: ArchiveState
  plan: RestorePlan
  now: number
}

/**
 * Makes a log of segment files that were fetched: ends the last one where the log ends, writes manifest and checkpoints, and looks whether
 * all of it fits together. Gives the log's last index.
 */
export async function completeRestored(config: RestoredConfig): Promise<{ firstIndex: number; lastIndex: number }> {
  const { fs, directory, format, logId, state, plan, now } = config
  const segments = chainSegments(
    plan.segments.map(planned => fileOf(config, planned.record)),
    plan.segments.at(-1)!.record.end,
  )
  const last = segments.at(-1)!
  last.end = await scannedEnd(fs, format, last, plan.segments.at(-1)!.end)
  const lastIndex = await indexToEndAt(config, last)
  const ending = await endAt(config, last, lastIndex)
  const epochs = epochsOf(config, segments)
  const manifest: Manifest = {
    logId,
    format: state.log.format,
    encoding: state.log.encoding,
    firstIndex: Math.min(plan.firstIndex, lastIndex + 1),
    newestId: last.id,
    epochs,
    closed: true,
    backup: true,
    recoveryPoint: recoveryPointAt(last.id, last.end),
  }
  if (ending === 'inside a commit' || isEarlier(config, last, lastIndex))
    await addSuccessor(config, manifest, { last, lastIndex, now })
  await fs.syncDirectory(directory)
  const file = await TwoSlotFile.publish(fs, `${directory}/${MANIFEST_NAME}`, MANIFEST_MAGIC, encodeManifest(manifest))
  await file.close()
  await storeCheckpoints(config)
  const view = await loadFollowView(fs, directory, format, manifest)
  if (view.lastIndex !== lastIndex) throw unfit(directory, `ends with entry ${view.lastIndex} instead of ${lastIndex}`)
  return { firstIndex: manifest.firstIndex, lastIndex }
}

/** What the archive knows of a log beside its segments, for the repair of one that could not be fetched whole. */
export async function describeDamaged(parts: Omit<RestoredConfig, 'format' | 'now'>): Promise<void> {
  const { fs, directory, logId, state, plan } = parts
  const { format, encoding, epochs } = state.log
  const extent = {
    firstIndex: plan.firstIndex,
    newestId: plan.segments.at(-1)!.record.id,
    epochs,
    recoveryPoint: NO_RECOVERY_POINT,
  }
  const manifest: Manifest = { logId, format, encoding, ...extent, closed: false, backup: true }
  const file = await TwoSlotFile.publish(fs, `${directory}/${MANIFEST_NAME}`, MANIFEST_MAGIC, encodeManifest(manifest))
  await file.close()
  await storeCheckpoints(parts)
}

function fileOf(
  { fs, directory, format }: RestoredConfig,
  { id, firstIndex }: { id: number; firstIndex: number },
): SegmentFile {
  return { id, firstIndex, ...readSegmentFile(fs, `${directory}/${segmentName(id, firstIndex)}`, format) }
}

/** Walks the segment that the log ends in: all of it has to be whole. */
async function scannedEnd(
  fs: FileSystem,
  format: Format,
  { header, path, contentStart }: Segment,
  wanted: number,
): Promise<SegmentEnd> {
  const file = await fs.open(path, 'read')
  try {
    const { end, damage } = await driveSharing(
      file,
      scanSegment(format, header, { contentStart, fileBytes: await file.size() }),
    )
    if (damage === undefined && end.offset === wanted) return end
    throw unfit(path, `is whole up to offset ${end.offset} instead of ${wanted}`)
  } finally {
    await file.close()
  }
}

/** The log's last index, by index or by time. */
async function indexToEndAt({ fs, format, plan }: RestoredConfig, last: Segment): Promise<number> {
  const { cut } = plan
  if (cut === undefined) return last.lastIndex
  if ('index' in cut) return Math.min(cut.index, last.lastIndex)
  const mostIndex = plan.segments.at(-1)!.lastIndex
  let index = last.firstIndex - 1
  const file = await fs.open(last.path, 'read')
  try {
    await drive(
      file,
      walkSegment(format, last, startSegmentScan(format, last), (window, found) => {
        let isPast = false
        format.eachStamp(window, found, timestamp => {
          isPast ||= timestamp > cut.after
          if (!isPast) index++
        })
        return isPast ? 'stop' : undefined
      }),
    )
  } finally {
    await file.close()
  }
  return Math.min(index, mostIndex)
}

/** Ends the file behind the commit that holds the log's last entry, and says whether the log ends with it or inside of it. */
async function endAt(
  { fs, format }: RestoredConfig,
  last: Segment,
  lastIndex: number,
): Promise<'with a commit' | 'inside a commit'> {
  if (lastIndex >= last.lastIndex) return 'with a commit'
  const { header, path, contentStart } = last
  const file = await fs.open(path, 'write')
  try {
    const isEmpty = lastIndex < last.firstIndex
    const place = isEmpty ? { offset: contentStart } : await drive(file, walkToIndex(format, last, lastIndex))
    await file.truncate(place.offset)
    await file.sync()
    const { end } = await driveSharing(file, scanSegment(format, header, { contentStart, fileBytes: place.offset }))
    last.end = isEmpty ? emptyEnd(header, contentStart) : { ...end, lastIndex: Math.min(end.lastIndex, lastIndex) }
    if ('lastTerm' in place) last.end.lastTerm = place.lastTerm
    return isEmpty || end.lastIndex === lastIndex ? 'with a commit' : 'inside a commit'
  } finally {
    await file.close()
  }
}

/** Whether the archive goes on behind the log's end. */
function isEarlier({ state: { log } }: RestoredConfig, { header }: Segment, lastIndex: number): boolean {
  return lastIndex < log.lastIndex || !isSame(log.newest, header)
}

/**
 * A commit cannot be cut: the segment behind it says which of its entries count, as after `truncateAfter`. So does the one behind an earlier
 * moment, and its epoch is later than all that the archive knows: this log is told from the one it parted from, and is let in there.
 */
async function addSuccessor(
  { fs, directory, format, state }: RestoredConfig,
  manifest: Manifest,
  { last, lastIndex, now }: { last: Segment; lastIndex: number; now: number },
): Promise<void> {
  const epoch = nextEpoch(mergeEpochs(manifest.epochs, state.log.epochs), lastIndex + 1)
  const header: SegmentHeader = {
    ...last.header,
    version: LATEST_VERSION,
    id: last.id + 1,
    firstIndex: lastIndex + 1,
    epoch,
    epochBefore: epochAt(lastIndex, manifest.epochs),
    salt: randomBytes(16).toString('hex'),
    createdAt: now,
    publishedEnd: 0,
    publishedLastIndex: 0,
    begins: false,
    gap: undefined,
    predecessor: predecessorOf(last, now),
  }
  const bytes = format.encodeHeader(header)
  const file = await fs.open(`${directory}/${segmentName(header.id, header.firstIndex)}`, 'create')
  try {
    await writeFully(file, bytes, 0)
    await file.sync()
  } finally {
    await file.close()
  }
  manifest.epochs = [...manifest.epochs, epoch]
  manifest.newestId = header.id
  manifest.recoveryPoint = recoveryPointAt(header.id, emptyEnd(header, bytes.length))
}

/** Those that the segments name; of a log that is restored to its newest entry also what its manifest knew. */
function epochsOf({ fs, format, state, plan }: RestoredConfig, segments: readonly Segment[]): Epoch[] {
  const named = readEpochs(fs, format, segments)
  const newest = Math.max(...named.map(({ counter }) => counter))
  const known = state.log.epochs.filter(({ counter }) => plan.cut === undefined || counter <= newest)
  return mergeEpochs(known, named)
}

async function storeCheckpoints({
  fs,
  directory,
  logId,
  state,
}: Pick<RestoredConfig, 'fs' | 'directory' | 'logId' | 'state'>): Promise<void> {
  const stored = new CheckpointDirectory(fs, `${directory}/${CONSUMERS_NAME}`)
  for (const [name, [index, epochCounter, epochId]] of Object.entries(state.consumers)) {
    await stored.store(name, { logId, position: { index, epochCounter, epochId } }, { replace: true })
    await stored.release(name)
  }
}

function unfit(path: string, found: string): WalError {
  const message = `What was restored does not fit together: ${path} ${found}. Nothing was left under the directory's name. See verifyArchive, and the option 'salvage'.`
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', segment: path })
}
