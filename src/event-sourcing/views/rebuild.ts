import { dirname } from 'node:path'
import type { SnapshotMedium } from '../../core/backend/snapshot-medium.js'
import { WalError } from '../../core/errors.js'
import { viewsOfHolds } from '../../core/hold-kind.js'
import { internalsOf, type ViewHold } from '../../core/internals.js'
import { isListed } from '../../core/options.js'
import type { WalBase } from '../../core/types/log.js'
import { CONSUMER_NAME } from '../../core/validate.js'
import { VIEW_RECOVERY, VIEWS_GUIDE } from '../../core/view-advice.js'
import { nodeFileSystem } from '../../file-system/node.js'
import { findLastErased } from '../../log/reading/last-erased.js'
import { canRebuildView, hasLostState } from '../../segments/snapshots/can-rebuild.js'
import { snapshotFiles } from '../../segments/snapshots/snapshot-medium.js'
import type { LoadResult } from '../snapshots/store.js'
import { isClaimedForDeletion, type View } from './options.js'

const LATE_START = `view starts without the deleted entries. If it is not new, see ${VIEW_RECOVERY}`
const JETSTREAM_RECOVERY = 'walrus-wal/docs/reference/jetstream.md#recovering-a-view'

/** Refuses to start a view whose replay would give too low a state. `canRebuildView()` has the rule. */
export class RebuildCheck<T, State> {
  readonly #wal: WalBase<T>
  readonly #view: View<T, State>
  readonly #hold: ViewHold
  readonly #medium: SnapshotMedium

  constructor(wal: WalBase<T>, view: View<T, State>, hold: ViewHold) {
    this.#wal = wal
    this.#view = view
    this.#hold = hold
    const { fileSystem = nodeFileSystem, snapshots } = internalsOf(wal)!
    const inLog = view.directory === undefined ? snapshots : undefined
    this.#medium = inLog ?? snapshotFiles(fileSystem)
  }

  async assertCanStart({ snapshot, hasOtherRevision }: LoadResult<State>): Promise<void> {
    const { log, history, logger } = internalsOf(this.#wal)!
    const snapshotIndex = snapshot?.index
    // Without a hold, as on a follower, the snapshot of another revision shows that the view has had a state.
    const holdIndex = this.#hold.storedIndex ?? (hasOtherRevision ? Infinity : undefined)
    if (snapshotIndex === undefined && !history.hasFirstEntry) {
      await this.#assertMayStartLate(holdIndex !== undefined)
      const fields = { log: log.name, view: this.#view.name, index: log.firstIndex }
      logger?.warn(fields, LATE_START)
    }

    const remaining = { snapshotIndex, holdIndex }
    if (!hasLostState(remaining)) return
    const { firstIndex } = log
    const lastErasedIndex = await findLastErased(log, snapshotIndex === undefined ? firstIndex : snapshotIndex + 1)
    if (!canRebuildView({ firstIndex, epochs: history.epochs, lastErasedIndex }, remaining))
      throw this.#erasedError(lastErasedIndex, snapshotIndex)
  }

  async #assertMayStartLate(hasRun: boolean): Promise<void> {
    const { log } = internalsOf(this.#wal)!
    // A follower has no hold that would tell a lost view from a new one, and must agree with its writer.
    if (this.#view.from !== 'start' || hasRun || log.follower !== undefined)
      throw this.#trimmedError(await this.#adviceForMissingState(hasRun))

    const unlisted = this.#unlistedViews()
    if (unlisted.length === 0) return
    throw this.#trimmedError(
      `from: 'start' is refused while the log has views that retention.holdForConsumers does not list: ${quoted(unlisted)}. If you have renamed one, give it its old name again. List each one that you still need. Only for a retired one, call deleteView() before you subscribe to the new view.`,
    )
  }

  /** Each may be this view under an earlier name. */
  #unlistedViews(): string[] {
    const { log, consumers } = internalsOf(this.#wal)!
    if (!log.hasRetention) return []
    const views = viewsOfHolds(consumers.ownInfos())
    return views.filter(view => !isListed(consumers.retention, view) && !isClaimedForDeletion(this.#wal, view))
  }

  #trimmedError(advice: string): WalError {
    const { name, snapshots } = this.#view
    const { directory, firstIndex, committedIndex: lastIndex } = this.#wal
    const message = `The view '${name}' has no snapshot in ${snapshots.directory}, and the log in ${directory} no longer has the entries that a new view needs: it starts at index ${firstIndex}. ${advice}`
    return new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index: 0, firstIndex, lastIndex })
  }

  async #adviceForMissingState(hasRun: boolean): Promise<string> {
    const others = await this.#otherViews()
    const ifRenamed = `The existing views are ${quoted(others)}. If you have renamed one of them, give it its old name again.`
    const ifLost = this.#adviceForLostSnapshots()
    const ifNew = hasRun
      ? 'It has run before, so only a new name can start without those entries.'
      : `Only if the view has never run, and may leave out the deleted entries, ${this.#howToStartLate()}`
    return others.length > 0 ? `${ifRenamed} ${ifLost} ${ifNew}` : `${ifLost} ${ifNew}`
  }

  #adviceForLostSnapshots(): string {
    if (this.#view.directory !== undefined)
      return 'No backup of the log includes that folder. Copy it from another host or process that runs this view, or from your own backup.'
    if (this.#isOnJetStream)
      return `One server may be damaged, and the others still have it. If its bucket was deleted or purged, take only its snapshot from a backup. ${JETSTREAM_RECOVERY} has the steps for both.`
    return `If its files are lost, see ${VIEW_RECOVERY} before you restore a backup, which lacks the newer entries.`
  }

  get #isOnJetStream(): boolean {
    return internalsOf(this.#wal)!.log.spansHosts
  }

  #howToStartLate(): string {
    if (this.#view.isReplica)
      return "run it on the writer with from: 'start', and subscribe here again once it has saved."
    if (this.#view.directory !== undefined)
      return `save its initial state in that folder at index ${this.#wal.firstIndex - 1}, with a snapshotStore() that has its revision and encoding. from: 'start' has no effect on a follower.`
    return `pass from: 'start', as ${VIEWS_GUIDE}#adding-a-view-later shows.`
  }

  async #otherViews(): Promise<string[]> {
    // The list only adds to the message of another error.
    const folders = await this.#medium.list(dirname(this.#view.snapshots.directory)).catch(() => [])
    const saved = this.#wal.consumers().filter(({ checkpointIndex }) => checkpointIndex > 0)
    const names = new Set([...folders, ...viewsOfHolds(saved)])
    return [...names].filter(name => name !== this.#view.name && CONSUMER_NAME.test(name)).sort()
  }

  #erasedError(index: number, snapshotIndex: number | undefined): WalError {
    const problem = `The view '${this.#view.name}' has lost its newest snapshot or cannot use it, and the log in ${this.#wal.directory} cannot rebuild it: entry ${index}, which it may have counted, was erased.`
    const ifChanged = `If its revision has changed, add a migration, or give the view a new name to rebuild it without the erased entries: see ${VIEWS_GUIDE}#changing-a-view.`
    const message = `${problem} ${ifChanged} ${this.#adviceAfterErasure(snapshotIndex)} See ${VIEW_RECOVERY}`
    return new WalError('WAL_ERASED', message, { index })
  }

  #adviceAfterErasure(snapshotIndex: number | undefined): string {
    const { name, snapshots, isReplica, directory } = this.#view
    if (isReplica) return 'Otherwise, recover the view on the writer.'
    if (directory !== undefined)
      return `Otherwise, copy ${snapshots.directory} from another process that runs this view, or from your own backup.`
    if (this.#isOnJetStream)
      return `Otherwise, take its snapshot from a backup, as ${JETSTREAM_RECOVERY} shows. Only if the view may leave out the erased entries, give it a new name, and call deleteView(wal, '${name}').`

    // The older snapshot may be the only record of earlier entries.
    const ifOlder =
      snapshotIndex === undefined ? '' : ` Then move that folder back, to continue from index ${snapshotIndex}.`
    return `Otherwise, take the view from a backup or the archive. Only if the view may leave out the erased entries, move ${snapshots.directory} out of the log, and delete the consumer '${this.#hold.name}'.${ifOlder}`
  }
}

function quoted(names: readonly string[]): string {
  return names.map(name => `'${name}'`).join(', ')
}
