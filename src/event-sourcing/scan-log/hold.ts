import { markView, NOT_WRITABLE, viewMarkEnd } from '../../checkpoints/marks.js'
import { viewHoldName, viewMarkName } from '../../common/hold-kind.js'
import { internalsOf, type ViewHold } from '../../common/internals.js'
import { parsePosition } from '../../common/position.js'
import type { WalBase } from '../../common/types/log.js'
import { isNoSpace } from '../../file-system/errno.js'
import { withAccessOf } from '../../file-system/file-mode.js'
import { withIoErrors } from '../../file-system/io-error.js'
import { makeDirectory } from '../../file-system/sync-parent.js'
import { CONSUMERS_NAME, MANIFEST_NAME } from '../../segments/model/name.js'
import { systemClock } from '../../util/clock.js'
import type { View } from './options.js'

/** Returns what keeps the entries after a view's snapshot. */
export function openHold<T, State>(wal: WalBase<T>, view: View<T, State>): ViewHold {
  const { log, consumers } = internalsOf(wal)!
  return log.follower === undefined ? consumers.attachView(view.name) : new FollowerHold(wal, view)
}

/** False for an unusable checkpoint, which holds every entry. */
export function isStoredAfter({ storedIndex = 0 }: ViewHold, index: number): boolean {
  return storedIndex > index && storedIndex !== Infinity
}

/** A follower cannot store a checkpoint. It keeps a mark, or moves a hold of the writer through the option `moveHold`. */
class FollowerHold<T, State> implements ViewHold {
  /** `moveHold` moves an ordinary consumer of the writer, which should have the name of the view. */
  readonly name: string
  readonly #wal: WalBase<T>
  readonly #view: View<T, State>
  /** Set by the first start. */
  #markName = ''
  #hasWarned = false
  #markEnd = Infinity

  constructor(wal: WalBase<T>, view: View<T, State>) {
    this.name = view.name
    this.#wal = wal
    this.#view = view
  }

  get storedIndex(): number | undefined {
    const { isReplica, moveHold } = this.#view
    if (!isReplica && moveHold === undefined) return undefined
    const held = isReplica ? viewHoldName(this.name) : this.name
    const hold = this.#wal.consumers().find(({ name, checkpointIndex }) => name === held && checkpointIndex > 0)
    return hold?.checkpointIndex
  }

  /** A deletion that has missed the mark takes only entries that the view then reads before its first save. */
  async startAt(position: string): Promise<void> {
    const { hasMark, snapshots } = this.#view
    if (!hasMark) return
    const { log, fileSystem } = internalsOf(this.#wal)!
    // Each release of a program may reach the directory through another link.
    await withIoErrors('creating', snapshots.directory, async () => {
      await makeDirectory(fileSystem!, snapshots.directory)
      const path = await fileSystem!.realPath?.(snapshots.directory)
      this.#markName = viewMarkName(this.name, path ?? snapshots.directory)
    })
    await this.#mark(position, false)
    await log.follower!.reachWriter()
  }

  get needsRenewal(): boolean {
    return this.#markEnd < viewMarkEnd(systemClock.now())
  }

  async move(position: string): Promise<void> {
    await (this.#view.hasMark ? this.#mark(position, true) : this.#view.moveHold?.(position))
  }

  #mark(position: string, replace: boolean): Promise<void> {
    const { log, fileSystem, logger } = internalsOf(this.#wal)!
    const directory = `${log.name}/${CONSUMERS_NAME}`
    this.#markEnd = viewMarkEnd(systemClock.now())
    const mark = { name: this.#markName, position: parsePosition(position)!, until: this.#markEnd, replace }
    return withIoErrors('storing the hold of a view in', directory, async () => {
      await markView(await withAccessOf(fileSystem!, `${log.name}/${MANIFEST_NAME}`), directory, mark).catch(cause => {
        if (!NOT_WRITABLE.has(cause.code) && !isNoSpace(cause)) throw cause
        const error = `This process may not write to ${directory}, so a deletion can end the view '${this.name}' for good. Make that directory writable, or pass hold: false`
        if (!this.#hasWarned) logger?.warn({ log: log.name, view: this.name, error }, 'view holds no entries')
        this.#hasWarned = true
      })
    })
  }

  recordProgress(): void {
    if (this.#view.moveHold !== undefined) internalsOf(this.#wal)!.consumers.recordProgress(this.name)
  }

  // Without a checkpoint of its own, the view has nothing to load, and no status to report.
  retryLoad(): void {}
  watch(): void {}
  unwatch(): void {}
  setRunning(): void {}
  async setFailure(): Promise<void> {}
}
