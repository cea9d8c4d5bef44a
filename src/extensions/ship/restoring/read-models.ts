/*
 * Restores read models from the entries that only the archive still has.
 *
 * The archived entries are restored, one part at a time, into a temporary log beside the real one. Each part has the
 * entry ids of the original, so a read model continues from one part to the next, and then in the log, as after a restart.
 *
 * 1. Mark the read model in its database. The archive can have entries that the log has erased.
 * 2. Apply the parts, and then the log, which together have the deletions of those entries.
 * 3. Remove SQLite's copies of the deleted rows, and then the mark.
 *
 * Invariant: all progress is in the databases. After a crash, the next call deletes the part, continues at the positions,
 * and finishes every read model that is marked, even if it no longer needs the archive.
 */

import { basename, dirname, join } from 'node:path'
import type { ConsumerPosition } from '../../../common/backend/checkpoint-store.js'
import type { FileSystem } from '../../../common/backend/file-system.js'
import { logClosed, WalError } from '../../../common/errors.js'
import { internalsOf, type WalInternals } from '../../../common/internals.js'
import { isLostBefore, originIndex, parsePosition } from '../../../common/position.js'
import type { EntryMetadata } from '../../../common/types/entries.js'
import { checkArgument, checkOptions, invalidOption, type OptionRule, rules } from '../../../common/validate.js'
import { VIEW_RECOVERY } from '../../../common/view-advice.js'
import type { ReadModel } from '../../../event-sourcing/read-models/read-model.js'
import { isRestorable, type RestorableView } from '../../../event-sourcing/read-models/restorable.js'
import { followWal } from '../../../file-backend/follow.js'
import { ioError, withIoErrors } from '../../../file-system/io-error.js'
import { effectiveUid } from '../../../file-system/node/chown.js'
import { privilegedIfReal, SCRATCH_NAME } from '../../../file-system/root.js'
import { createScratch, removeScratch } from '../../../file-system/scratch.js'
import { lockStaging, type StagingLock } from '../../../segments/backup/staging-lock.js'
import { readManifest } from '../../../segments/catalog/load.js'
import { onAbort } from '../../../util/abort.js'
import { pauseOrAbort, systemClock } from '../../../util/clock.js'
import { keepAliveUntil } from '../../../util/keep-alive.js'
import { withoutOverrides } from '../../../util/overrides.js'
import { bestEffort, orUndefined, withClosing } from '../../../util/promises.js'
import { storedChunks } from '../../admin/stored-entries.js'
import { Archive, archiveRules, storeRule } from '../archive/archive.js'
import type { RestorePoint } from '../archive/object.js'
import { commonHistory, type Plan, planFullHistory, truncatePlan } from '../archive/plan.js'
import type { ArchiveStore } from '../stores/store.js'
import { wrapStoreError } from '../stores/store-client.js'
import type { RestoreReadModelsOptions } from '../types.js'
import { assertComplete } from './download.js'
import { restore } from './restore.js'

/** A part ends with the segment that takes it to this size. The whole archive may be far larger than the disk. */
const PART_BYTES = 256 << 20
const LOCK_POLL_MS = 100
const HELP = `See ${VIEW_RECOVERY}`

const modelsRule: OptionRule = {
  must: 'be an array of read models of one log',
  isType: value => Array.isArray(value) && value.every(isRestorable),
  isValid: value => new Set(viewsOf(value as ReadModel[]).map(({ wal }) => wal.log)).size <= 1,
}

/**
 * Brings read models up to date that need entries which the log has deleted, as after the loss of a machine or when one is
 * added. Call it at each start, after `shipWal()` and before `run()` or any query. If every read model can continue from
 * the log, it makes no request. It only reads the archive, and the next call continues one that was interrupted.
 * A read model that was lost is also brought up to date if the log still has every entry.
 *
 * It needs room beside the log's directory for 256 MiB and one more segment, which it keeps **unencrypted** in
 * `<directory>.history.tmp`. Appends can continue meanwhile. On a shared log, call it in every process that has read models.
 *
 * The archive can have the entries of erased keys. So a new read model without `onDelete` is refused if one of its keys was
 * ever deleted. That check downloads the archived entries one more time.
 *
 * A new read model with `from: 'start'` stays without the deleted entries. The call in the process that writes the log
 * records where it starts, and if it is lost, it is built from there again. One that has run without such a record is built
 * from the log's very first entry.
 *
 * @example
 * await restoreReadModels(store, [totals, buyers])
 * const running = Promise.all([totals.run(), buyers.run()])
 *
 * @throws `WAL_TRUNCATED` if the archive lacks entries that a read model needs, or a read model is of another history,
 * `WAL_MISMATCH` if the archive is of another log or needs another key, `WAL_INVALID_OPTION` for a missing `onDelete`,
 * `WAL_UNSUPPORTED` if the log has no files, and the errors of `restoreWal()` and `catchUp()`
 */
export function restoreReadModels(
  store: ArchiveStore,
  models: readonly ReadModel[],
  options: RestoreReadModelsOptions = {},
): Promise<void> {
  return restoreInParts(store, models, options, PART_BYTES)
}

/** `restoreReadModels()` with another size of the parts. */
export async function restoreInParts(
  store: ArchiveStore,
  models: readonly ReadModel[],
  options: RestoreReadModelsOptions,
  partBytes: number,
): Promise<void> {
  checkArgument('restoreReadModels()', 'store', store, storeRule)
  checkArgument('restoreReadModels()', 'models', models, modelsRule)
  checkOptions('restoreReadModels()', options, { ...archiveRules, onProgress: rules.function })
  options.signal?.throwIfAborted()
  const views = viewsOf(models)
  if (views.length === 0) return
  const { wal } = views[0]!
  const { log } = wal
  if (wal.fileSystem === undefined)
    throw new WalError(
      'WAL_UNSUPPORTED',
      `Cannot restore the read models of ${log.name}, which cannot have an archive.`,
    )

  const stop = new AbortController()
  const onEnd = (failure?: WalError) => stop.abort(failure ?? logClosed(log.name))
  const cleanups = [log.onEnd(onEnd), options.signal && onAbort(options.signal, reason => stop.abort(reason))]
  try {
    const recovery = new Recovery(wal, store, { ...options, signal: stop.signal, partBytes })
    for (const { name } of views)
      cleanups.push(
        log.retention?.hold({ name, kind: 'consumer', heldFrom: () => recovery.heldFrom, isRunning: () => true }),
      )
    await keepAliveUntil(recovery.run(views))
  } catch (error) {
    throw stop.signal.aborted ? stop.signal.reason : error
  } finally {
    for (const cleanup of cleanups) cleanup?.()
  }
}

function viewsOf(models: readonly ReadModel[]): RestorableView[] {
  return models.filter(isRestorable).map(model => model.asRestorable())
}

type RecoveryOptions = RestoreReadModelsOptions & { signal: AbortSignal; partBytes: number }

/** A view, and the first entry that it lacks. */
interface Need {
  view: RestorableView
  next: number
}

class Recovery {
  /**
   * A restored checkpoint is ahead of a view that was lost, so it holds nothing for it. Retention is free while the views
   * are more than a part away, because that can take hours, and the archive gets what it deletes.
   */
  heldFrom: number | undefined
  readonly #wal: WalInternals
  readonly #fs: FileSystem
  readonly #options: RecoveryOptions
  readonly #archive: Archive
  #scratch: string
  /** By name, where the views were when the log last stored their checkpoints. */
  #checkpoints = new Map<string, ConsumerPosition>()
  /** For the views with `from: 'start'`, the index after which they begin. */
  readonly #starts = new Map<RestorableView, number>()
  /** The first index that the log ever had. */
  #origin: number

  constructor(wal: WalInternals, store: ArchiveStore, options: RecoveryOptions) {
    this.#wal = wal
    this.#fs = privilegedIfReal(wal.fileSystem!)
    this.#options = options
    this.#archive = new Archive(store, { ...options, clock: systemClock })
    this.#scratch = `${wal.log.name}.history.tmp`
    this.#origin = originIndex(wal.history.epochs)
    this.heldFrom = wal.log.firstIndex
  }

  async run(views: readonly RestorableView[]): Promise<void> {
    const { log, consumers } = this.#wal
    await log.writer?.removal
    await this.#resolveScratch()
    await this.#removeLeftovers()
    this.#checkpoints = new Map((await consumers.storedPositions()).map(position => [position.name, position]))
    const unrecorded: RestorableView[] = []
    for (const view of views) {
      if ((await consumers.viewStarts.load(view.name)) === undefined) unrecorded.push(view)
      else view.confirmName()
    }
    // The record silences every later start, and this one may end before run().
    for (const view of unrecorded) view.checkName(this.#wal.shared?.owned() ?? this.#wal)
    for (const view of views) if (view.mayStartLater) this.#starts.set(view, await this.#settleStart(view))

    // At an ordinary start there are none.
    const behind: RestorableView[] = []
    for (const view of views) if (!(await this.#isReadyToRun(view))) behind.push(view)

    for (const view of behind) while (!(await this.#applyLog(view))) await this.#applyArchive(behind)
    for (const view of behind) if (await view.isRestoring()) await this.#finish(view)
    // This comes last, because a view that was refused may come back with `from: 'start'`.
    for (const view of unrecorded) if (!view.mayStartLater) await this.#recordName(view)
  }

  /** Only a read model has a recorded start. After a restore, that tells its checkpoint from another consumer's. */
  async #recordName({ name }: RestorableView): Promise<void> {
    const { log, consumers } = this.#wal.shared?.owned() ?? this.#wal
    if (log.follower !== undefined) return
    // A missing record costs only a warning, so a full disk must not fail the start. The next call tries again.
    await bestEffort(consumers.viewStarts.record(name, 0))
  }

  /**
   * Resolves to the index after which a view with `from: 'start'` begins, and records it in the log before the view gets an
   * entry. An empty database cannot show whether it is new or lost, and a view that only calls catchUp() has no checkpoint.
   * If the start is unknown or of another history, it is 0, because totals must never be low.
   */
  async #settleStart(view: RestorableView): Promise<number> {
    const { log, consumers, shared, logger } = this.#wal
    const recorded = await consumers.viewStarts.load(view.name)
    if (recorded !== undefined && recorded.loss === undefined) return recorded.index
    // An unreadable record stays. A diverged one would look valid again once the log has forgotten its epoch.
    const code = recorded?.loss?.code
    if (code !== undefined && code !== 'WAL_TRUNCATED') {
      const fields = { log: log.name, consumer: view.name, code }
      logger?.warn(fields, "cannot read a read model's start, so a rebuild begins with the log's very first entry")
      return 0
    }

    const isNew = recorded === undefined && (await view.readPosition()) === undefined && !this.#hasRun(view)
    const index = isNew ? log.firstIndex - 1 : 0
    await (shared?.owned() ?? this.#wal).consumers.viewStarts.record(view.name, index)
    return index
  }

  /** Any other view is brought up to date, or refused, before the application serves it. */
  async #isReadyToRun(view: RestorableView): Promise<boolean> {
    const { log, history } = this.#wal
    const next = await this.#nextIndex(view)
    if (next < log.firstIndex || (await view.isRestoring())) return false
    const position = await view.readPosition()
    if (position !== undefined && !history.isValidPosition(position)) return false
    // A restored log can have entries before the view's recorded start, and run() would apply them.
    if (position === undefined && next > log.firstIndex) return false

    const checkpoint = this.#checkpoints.get(view.name)
    // Retention could overtake a new view before its run(). A follower does not know whether there is any.
    if (checkpoint === undefined) return log.follower === undefined && !log.hasRetention
    // A view that is behind its checkpoint was lost, or replaced by an older copy.
    return checkpoint.loss === undefined && checkpoint.index < next
  }

  #hasRun({ name }: RestorableView): boolean {
    const checkpoint = this.#checkpoints.get(name)
    return checkpoint !== undefined && (checkpoint.index > 0 || checkpoint.loss !== undefined)
  }

  async #nextIndex(view: RestorableView): Promise<number> {
    const index = parsePosition((await view.readPosition()) ?? '')?.index
    if (index !== undefined) return index + 1
    const start = this.#starts.get(view)
    return start === undefined ? 1 : Math.max(start + 1, this.#origin)
  }

  /** A replicator always has a query open, which must not keep the application from starting. The next call tries again. */
  async #finish(view: RestorableView): Promise<void> {
    const { log, logger } = this.#wal
    try {
      await view.finishRestore()
    } catch (error) {
      if (!(error instanceof WalError && error.code === 'WAL_TIMEOUT')) throw error
      logger?.error({ log: log.name, consumer: view.name, error }, 'cannot compact a restored read model')
    }
  }

  /** Resolves to false if the view needs entries that precede the log. */
  async #applyLog(view: RestorableView): Promise<boolean> {
    const next = await this.#nextIndex(view)
    try {
      await this.#apply(view, this.#wal, next)
      return true
    } catch (error) {
      if (isLostBefore(error) && next < this.#wal.log.firstIndex) return false
      throw error
    }
  }

  async #apply(view: RestorableView, source: WalInternals, next: number): Promise<void> {
    const { log } = this.#wal
    const { signal, onProgress } = this.#options
    signal.throwIfAborted()
    await view.catchUp(source, next, done => {
      signal.throwIfAborted()
      onProgress?.({ name: view.name, done, total: log.committedIndex, unit: 'entries' })
    })
  }

  /** Processes take turns. If they share a database, the second one finds nothing left to do. */
  async #applyArchive(views: readonly RestorableView[]): Promise<void> {
    const { log, logger } = this.#wal
    let lock = await this.#lock()
    for (; lock === undefined; lock = await this.#lock())
      await pauseOrAbort(systemClock, LOCK_POLL_MS, this.#options.signal)
    try {
      let needy = await this.#neediest(views)
      if (needy.next >= log.firstIndex) return
      const fields = { log: log.name, archive: this.#archive.name, consumer: needy.view.name, index: needy.next }
      logger?.warn(fields, 'restoring read models from the archive, which can take a while')
      await this.#assertNoErasedKeys(views)
      while (needy.next < log.firstIndex) {
        const { view, next } = needy
        await this.#withPart(
          () => this.#neediest(views),
          part => this.#applyPart(views, part),
        )
        needy = await this.#neediest(views)
        if (needy.next <= next) throw this.#refusal(view, next, 'does not have it')
      }
    } finally {
      await this.#removeScratch().finally(() => lock.release())
    }
  }

  async #neediest(views: readonly RestorableView[]): Promise<Need> {
    const all = await Promise.all(views.map(async view => ({ view, next: await this.#nextIndex(view) })))
    return all.reduce((a, b) => (b.next < a.next ? b : a))
  }

  async #applyPart(views: readonly RestorableView[], part: WalInternals): Promise<void> {
    for (const view of views) {
      const next = await this.#nextIndex(view)
      if (next <= part.log.committedIndex) await this.#apply(view, part, next)
    }
  }

  /**
   * A new view without `onDelete` would keep the erased entries that the archive still has. Their deletion comes after
   * them, so the whole history is searched before the view gets any. A view that has run before is restored as it was.
   */
  async #assertNoErasedKeys(views: readonly RestorableView[]): Promise<void> {
    const { log } = this.#wal
    const unguarded: RestorableView[] = []
    for (const view of views) {
      // One that is being restored has passed this check.
      if (view.hasOnDelete || this.#hasRun(view) || (await view.isRestoring())) continue
      if ((await this.#nextIndex(view)) < log.firstIndex) unguarded.push(view)
    }
    if (unguarded.length === 0) return

    let { view, next } = await this.#neediest(unguarded)
    const search = async (source: WalInternals) => {
      next = await assertNoDeletion(unguarded, source, next, this.#options.signal)
    }
    for (const last = log.committedIndex; next <= Math.min(last, log.committedIndex); ) {
      if (next < log.firstIndex) await this.#withPart(async () => ({ view, next }), search)
      else await search(this.#wal).catch(error => (isLostBefore(error) ? undefined : Promise.reject(error)))
    }
  }

  /** Restores the part that starts with the needed entry, and opens it for `use`. */
  async #withPart<R>(need: () => Promise<Need>, use: (part: WalInternals) => Promise<R>): Promise<R> {
    const { log, logger } = this.#wal
    const { signal } = this.#options
    // The overrides would give the log's user all but the staging directory, which root then refuses. See SCRATCH_NAME.
    const fileSystem = effectiveUid() === 0 ? withoutOverrides(this.#fs) : this.#fs
    const directory = `${this.#scratch}/${SCRATCH_NAME}/part`
    await this.#removeScratch()
    try {
      await createScratch(fileSystem, this.#scratch)
      await restore(this.#archive, directory, { fileSystem, signal, plan: point => this.#planPart(need, point) })
    } catch (error) {
      throw ioError('restoring', directory, wrapStoreError(this.#archive.client.store, error))
    }

    const { encoding } = log
    return withClosing(await followWal(directory, { encoding, fileSystem, logger }), part => use(internalsOf(part)!))
  }

  /** Checks that the archive has every entry up to the log's first one, so that a refusal changes no view. */
  async #planPart(need: () => Promise<Need>, point: RestorePoint): Promise<Plan> {
    const archive = this.#archive
    const { log, history } = this.#wal
    // An empty view would accept the entries of any log.
    if (archive.logId !== history.logId) {
      const message = `The archive ${archive.name} belongs to another log than ${log.name}. Check its location. ${HELP}`
      throw new WalError('WAL_MISMATCH', message)
    }

    // The log's beginning is where its first epoch starts. After many restarts, only the archive may still know that.
    if (history.epochs[0]!.counter > 1)
      this.#origin = originIndex((await archive.findPoint(archive.firstSequence, 'forward'))!.epochs)

    const end = log.firstIndex - 1
    const full = await planFullHistory(archive, point, end)
    const { view, next } = await need()
    const commonIndex = commonHistory(point, history.epochs)?.lastIndex ?? 0
    if (next < full.firstIndex) throw this.#refusal(view, next, `is complete only from entry ${full.firstIndex} on`)
    if (commonIndex < end) throw this.#refusal(view, next, `has this log's history only up to entry ${commonIndex}`)

    // Another process may have advanced the view past `end` by now.
    const segments = full.segments.filter(({ lastIndex }) => lastIndex >= Math.min(next, end))
    const firstIndex = Math.max(full.firstIndex, segments[0]!.segment.lowestIndex)
    const missing = full.missing.filter(range => range.lastIndex >= Math.min(next, firstIndex))
    const rest = { ...full, firstIndex, segments, missing }
    // No log can end inside the gap of a repair, so the last part takes all of it.
    const afterGap = segments.find(({ segment }) => segment.lowestIndex <= end && end < segment.firstIndex)
    const restEnd = afterGap === undefined ? end : afterGap.segment.firstIndex - 1
    assertComplete(archive, truncatePlan(rest, restEnd))

    let bytes = 0
    const partEnd = segments.find(({ offset }) => (bytes += offset) >= this.#options.partBytes)?.lastIndex ?? Infinity
    this.heldFrom = partEnd < end ? undefined : end + 1
    return truncatePlan(rest, Math.min(partEnd, restEnd))
  }

  #refusal({ name }: RestorableView, index: number, problem: string): WalError {
    const { log } = this.#wal
    const message = `The view '${name}' needs entry ${index}, but ${log.name} starts at ${log.firstIndex}, and the archive ${this.#archive.name} ${problem}. Use a newer copy of its database. ${HELP}`
    return new WalError('WAL_TRUNCATED', message, {
      lost: 'before',
      index,
      firstIndex: index,
      lastIndex: log.firstIndex - 1,
    })
  }

  /**
   * A follower's path can have links that root's file system refuses, as on a container's volume. They are followed once,
   * and only if they still lead to this log. Otherwise the path stays as it is, and using it fails with ELOOP.
   */
  async #resolveScratch(): Promise<void> {
    const { log, history } = this.#wal
    const logFs = this.#wal.fileSystem!
    if (this.#fs === logFs) return

    const parent = await withIoErrors('resolving', log.name, () => logFs.realPath!(dirname(log.name)))
    const manifest = await orUndefined(readManifest(this.#fs, join(parent, basename(log.name))))
    if (manifest?.logId === history.logId) this.#scratch = join(parent, basename(this.#scratch))
  }

  /** A part can have erased entries, and is not encrypted, so it must go even if no view needs the archive any more. */
  async #removeLeftovers(): Promise<void> {
    const paths = [this.#scratch, `${this.#scratch}.lock`]
    // Looking is harmless, so an ordinary start may follow any link that the log does.
    const fs = this.#wal.fileSystem!
    const found = await withIoErrors('checking', this.#scratch, () => Promise.all(paths.map(path => fs.stat(path))))
    const lock = found.some(Boolean) ? await this.#lock() : undefined
    if (lock !== undefined) await this.#removeScratch().finally(() => lock.release())
  }

  /** Resolves to undefined if another call has the lock. */
  async #lock(): Promise<StagingLock | undefined> {
    const lock = await withIoErrors('locking', this.#scratch, () => lockStaging(this.#fs, this.#scratch))
    if (lock === 'occupied') throw new WalError('WAL_IO', `${this.#scratch}.lock is not an empty file. Move it away.`)
    return lock === 'held' ? undefined : lock
  }

  #removeScratch(): Promise<void> {
    return withIoErrors('removing', this.#scratch, () => removeScratch(this.#fs, this.#scratch))
  }
}

/** Searches the entries from `from` on, and resolves to the index after them. */
async function assertNoDeletion(
  views: readonly RestorableView[],
  { log }: WalInternals,
  from: number,
  signal: AbortSignal,
): Promise<number> {
  const ownerOf = ({ key, firstVersion }: EntryMetadata) =>
    firstVersion === undefined ? undefined : views.find(({ keyPrefix }) => key!.startsWith(keyPrefix))
  const to = log.committedIndex
  const filterMetadata = (entry: EntryMetadata) => ownerOf(entry) !== undefined
  for await (const [deletion] of storedChunks(log, { from, to, skipGaps: true, filterMetadata })) {
    signal.throwIfAborted()
    if (deletion === undefined) continue
    throw invalidOption(
      `The new read model '${ownerOf(deletion)!.name}' has no 'onDelete', but entry ${deletion.index} deletes a key whose data the archive may still have. Pass onDelete(key) to readModel(), and delete the key's rows there. Only if its tables keep nothing that must be erased, pass a function that does nothing`,
    )
  }
  return to + 1
}
