import { dirname, resolve } from 'node:path'
import { inspectWal } from '../admin/inspect.js'
import { createFormat } from '../codec/create-format.js'
import { WalError } from '../core/errors.js'
import { fileModeRule } from '../core/options.js'
import type { IndexRange } from '../core/types.js'
import { checkArgument, checkOptions, integerOf, invalidOption, millisecondsOf, rules } from '../core/validate.js'
import { withFileMode } from '../file-system/file-mode.js'
import { withIoErrors } from '../file-system/io-error.js'
import { nodeFileSystem } from '../file-system/node.js'
import type { FileSystem } from '../file-system/types.js'
import { repairUntil } from '../integrity/repair.js'
import { StagingDirectory } from '../segments/backup/staging-directory.js'
import { readSegmentFile } from '../segments/catalog/load.js'
import { segmentName } from '../segments/model/name.js'
import { type Clock, systemClock } from '../util/clock.js'
import { Archive, type Newest } from './archive.js'
import { type DamagedObject, damagedArchive, storeFailure } from './archive-errors.js'
import { fetchParts } from './fetch-parts.js'
import { type Moment, planRestore, planUpTo, type RestorePlan } from './restore-plan.js'
import type { RestoreOptions, RestoreReport } from './restore-types.js'
import { completeRestored, describeDamaged } from './restored-log.js'
import { storeRule } from './ship-wal.js'
import type { ArchiveState } from './state.js'
import type { ArchiveStore } from './store.js'
import { StoreCaller } from './store-caller.js'

const optionRules = {
  at: rules.timestamp,
  index: integerOf(0),
  salvage: rules.boolean,
  key: rules.function,
  concurrency: integerOf(1, 256),
  requestTimeoutMs: rules.duration,
  signal: rules.signal,
  onProgress: rules.function,
  fileMode: fileModeRule,
  fileSystem: rules.fileSystem,
}
/** A request is made so often before its error ends the restore. */
const ATTEMPTS = 8

/**
 * Brings a log back from an archive into `directory`, which must not be there, or be empty: the log that was shipped, with its id, its
 * history and its consumers, up to the newest entry, a time or an index. Everything is verified as it arrives. Consumers, stored positions
 * and followers go on in it, or hear `lost: 'after'` where they were further than it is. Its first write begins a new epoch. Can be killed
 * and run again: nothing stands under the directory's name before all of it is durable.
 *
 * Rejects with WAL_NOT_FOUND (no archive there, or nothing shipped yet), WAL_CORRUPT (an object is missing or damaged: `firstIndex` and
 * `lastIndex` are what is lost), WAL_INDEX_OUT_OF_RANGE, WAL_TRUNCATED (the archive begins later), WAL_MISMATCH (another key), WAL_IO (also
 * for a mount point, and a directory that is not empty), WAL_NO_SPACE, WAL_INVALID_OPTION, or the signal's reason; misuse by type is a TypeError.
 */
export async function restoreWal(
  store: ArchiveStore,
  directory: string,
  options: RestoreOptions = {},
): Promise<RestoreReport> {
  checkArgument('restoreWal()', 'store', store, storeRule)
  checkArgument('restoreWal()', 'directory', directory, rules.directory)
  checkOptions('restoreWal()', options, optionRules)
  options.signal?.throwIfAborted()
  const fs = (options.fileSystem as FileSystem | undefined) ?? nodeFileSystem
  const restore: Restore = {
    fs: options.fileMode === undefined ? fs : withFileMode(fs, options.fileMode, () => undefined),
    clock: systemClock,
    target: resolve(directory),
    archive: new Archive(callerFor(store, options), options.key),
    moment: momentOf(options),
    options,
  }
  const fromStore = (error: unknown) => {
    throw storeFailure(store.name, `restoring ${restore.target}`, error)
  }
  try {
    return await withIoErrors('restoring', restore.target, () => run(restore).catch(fromStore))
  } catch (error) {
    throw options.signal?.aborted ? options.signal.reason : error
  }
}

interface Restore {
  fs: FileSystem
  clock: Clock
  target: string
  archive: Archive
  moment: Moment
  /** The last entry in front of those that are lost at the end. */
  lastWhole?: number
  options: RestoreOptions
}

function callerFor(store: ArchiveStore, { signal, requestTimeoutMs = 10_000 }: RestoreOptions): StoreCaller {
  return new StoreCaller({
    store,
    clock: systemClock,
    signal: signal ?? new AbortController().signal,
    deadlineMs: requestTimeoutMs,
    minBytesPerSecond: 128 << 10,
    attempts: ATTEMPTS,
  })
}

function momentOf({ at, index }: RestoreOptions): Moment {
  if (at !== undefined && index !== undefined)
    throw invalidOption("Options 'at' and 'index' of restoreWal() exclude each other: give one of them")
  if (index !== undefined) return { kind: 'index', index }
  if (at === undefined) return { kind: 'newest' }
  const ms = millisecondsOf(at)
  if (!Number.isFinite(ms)) throw invalidOption(`Option 'at' of restoreWal() must be a time, got ${String(at)}`)
  return { kind: 'time', at: Number(ms) }
}

async function run(restore: Restore): Promise<RestoreReport> {
  const { fs, target, archive, clock, options } = restore
  const startedAt = clock.monotonic()
  await assertVacant(fs, target)
  await archive.marker()
  const lostAtEnd: DamagedObject[] = []
  const newest = await archive.newestOrThrow(options.salvage === true ? damage => lostAtEnd.push(damage) : undefined)
  const draft = await StagingDirectory.begin(fs, target, { what: 'restore', refusal: 'WAL_IO' })
  const damages: DamagedObject[] = []
  try {
    const made = await fill(restore, newest, draft.path, damages)
    if (damages.length > 0) {
      await draft.discard()
      const report = await salvage(restore, newest, damages)
      return { ...report, lostRanges: mergedRanges([...report.lostRanges, ...lostAtEnd]) }
    }
    await assertVacant(fs, target)
    await draft.publish()
    return {
      directory: target,
      ...made,
      lostRanges: mergedRanges(lostAtEnd),
      durationMs: clock.monotonic() - startedAt,
    }
  } catch (error) {
    await draft.discard()
    throw error
  }
}

/** Fetches a log into a directory; what turns out to be damaged is noted with `salvage`, and else ends it. */
async function fill(
  restore: Restore,
  newest: Newest,
  directory: string,
  damages: DamagedObject[],
): Promise<Omit<RestoreReport, 'directory' | 'durationMs' | 'lostRanges'>> {
  const { fs, archive, options, clock } = restore
  const { state, header } = newest
  const plan = planOf(restore, state)
  const fetched = await fetchParts({
    archive,
    fs,
    directory,
    segments: plan.segments,
    objects: state.objects,
    concurrency: options.concurrency ?? 6,
    onDamaged: damage => {
      if (options.salvage !== true) throw damagedArchive(archive.storeName, damage, SALVAGE_ADVICE)
      damages.push(damage)
    },
    onProgress: bytes => options.onProgress?.({ ...bytes, unit: 'bytes' }),
  })
  if (damages.length > 0) return { firstIndex: 0, lastIndex: 0, ...fetched }
  const format = createFormat(state.log.format, header.logId)
  const ends = await completeRestored({ fs, directory, format, logId: header.logId, state, plan, now: clock.now() })
  return { ...ends, ...fetched }
}

function planOf({ archive, moment, lastWhole }: Restore, state: ArchiveState): RestorePlan {
  const plan = planRestore(state, moment, archive.storeName)
  return lastWhole === undefined ? plan : planUpTo(plan, lastWhole)
}

const SALVAGE_ADVICE =
  "The option 'salvage' keeps what is whole; a copy of the object, put back into the store, loses nothing."

async function assertVacant(fs: FileSystem, target: string): Promise<void> {
  const parent = dirname(target)
  if ((await fs.stat(parent)) === undefined)
    throw new WalError('WAL_IO', `There is no directory ${parent} to restore into. Create it first.`)
  const found = await fs.stat(target)
  if (found === undefined) return
  const [own, above] = (await fs.identify?.([target, parent])) ?? []
  if (found.kind === 'directory' && own?.device !== above?.device) {
    const why = 'A log is restored beside its place and then renamed, which cannot be done to a mount point'
    throw new WalError('WAL_IO', `${target} is a mount point. ${why}: give a directory in it, such as ${target}/log.`)
  }
  if (found.kind === 'directory' && (await fs.list(target)).length === 0) return
  const message = `${target} is there already and not empty. A log is restored into a new directory: give another path, or move that away.`
  throw new WalError('WAL_IO', message)
}

/** Where only the end is lost, the log ends before it; else what is whole becomes a log of its own. */
async function salvage(restore: Restore, newest: Newest, damages: readonly DamagedObject[]): Promise<RestoreReport> {
  const { state } = newest
  const plan = planOf(restore, state)
  const lost = mergedRanges(damages)
  const lastIndex = Math.max(...plan.segments.flatMap(({ parts }) => parts.map(part => part.lastIndex)))
  const isAtEnd = lost.length === 1 && lost[0]!.lastIndex >= lastIndex && lost[0]!.firstIndex > plan.firstIndex
  if (isAtEnd) {
    const report = await run({ ...restore, lastWhole: lost[0]!.firstIndex - 1 })
    return { ...report, lostRanges: lost }
  }
  const report = await salvageParts(restore, newest, plan)
  return { ...report, lostRanges: mergedRanges([...damages, ...report.lostRanges]) }
}

/** What could be fetched, with holes, in a directory aside; the repaired log is made of that. */
async function salvageParts(restore: Restore, newest: Newest, plan: RestorePlan): Promise<RestoreReport> {
  const { fs, target, clock, options } = restore
  const startedAt = clock.monotonic()
  const draft = await StagingDirectory.begin(fs, `${target}.damaged`, { what: 'restore', refusal: 'WAL_IO' })
  try {
    const { bytes, objects } = await fill(restore, newest, draft.path, [])
    await removeHeadless(restore, newest, { directory: draft.path, plan })
    await describeDamaged({ fs, directory: draft.path, logId: newest.header.logId, state: newest.state, plan })
    // A repair takes no directory that is there, and an empty one may be.
    await assertVacant(fs, target)
    if ((await fs.stat(target)) !== undefined) await fs.removeDirectory?.(target)
    const { lostRanges } = await repairUntil(isBehind(plan), draft.path, {
      strategy: 'salvage',
      dryRun: false,
      output: target,
      ...(options.signal && { signal: options.signal }),
      ...(options.fileSystem === undefined ? {} : { fileSystem: options.fileSystem }),
    })
    const { firstIndex, lastIndex } = await inspectWal(target, { fileSystem: fs })
    const durationMs = clock.monotonic() - startedAt
    return { directory: target, firstIndex, lastIndex, bytes, objects, lostRanges, durationMs }
  } finally {
    await draft.discard()
  }
}

/** Whether an entry is the first one behind the moment. */
function isBehind({ cut }: RestorePlan): (entry: { index: number; timestamp: number }) => boolean {
  if (cut === undefined) return () => false
  return 'index' in cut ? ({ index }) => index > cut.index : ({ timestamp }) => timestamp > cut.after
}

/** Of a segment whose header is lost nothing can be told apart from chance. */
async function removeHeadless(
  { fs }: Restore,
  { state, header }: Newest,
  { directory, plan }: { directory: string; plan: RestorePlan },
): Promise<void> {
  const format = createFormat(state.log.format, header.logId)
  for (const { record } of plan.segments) {
    const path = `${directory}/${segmentName(record.id, record.firstIndex)}`
    if ((await fs.stat(path)) === undefined) continue
    try {
      readSegmentFile(fs, path, format)
    } catch (error) {
      if (!(error instanceof WalError)) throw error
      await fs.unlink(path)
    }
  }
}

function mergedRanges(damages: readonly Pick<IndexRange, 'firstIndex' | 'lastIndex'>[]): IndexRange[] {
  const ranges: IndexRange[] = []
  for (const { firstIndex, lastIndex } of [...damages].sort((a, b) => a.firstIndex - b.firstIndex)) {
    const before = ranges.at(-1)
    if (lastIndex < firstIndex) continue
    if (before === undefined || firstIndex > before.lastIndex + 1)
      ranges.push({ firstIndex, lastIndex, count: lastIndex - firstIndex + 1 })
    else {
      before.lastIndex = Math.max(before.lastIndex, lastIndex)
      before.count = before.lastIndex - before.firstIndex + 1
    }
  }
  return ranges
}
