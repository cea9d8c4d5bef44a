import { shipperName } from '../../../common/hold-kind.js'
import type { StoredHold, WalInternals } from '../../../common/internals.js'
import { survivingIndex } from '../../../common/position.js'
import type { Clock } from '../../../util/clock.js'
import type { ShipEvents, ShipOptions } from '../types.js'

interface ArchiveHoldConfig {
  wal: WalInternals
  /** Location of the archive. */
  archive: string
  options: Pick<ShipOptions, 'retention' | 'retentionGraceMs'>
  clock: Clock
  /** It is known only from resume() on. */
  shippedIndex: () => number
  /** Called when a write lacks space, which an upload could free. */
  flush: () => void
  onHeld: (held: ShipEvents['held'][0]) => void
}

interface Upload {
  /** Monotonic. */
  readonly at: number
  readonly index: number
  /** That of the log's epoch. */
  readonly counter: number
}

/**
 * Keeps a writer's retention from deleting an entry until `retentionGraceMs` after its upload: with a hold in memory while
 * the shipper runs, and with a checkpoint that outlasts it. A separate shipper has a `FollowerMark` for that.
 */
export class ArchiveHold {
  readonly #config: ArchiveHoldConfig
  /** Uploads within `retentionGraceMs`, preceded by at most one older upload. */
  readonly #recentUploads: Upload[] = []
  /** Undefined for a follower, and until the log has claimed this archive for the first time. */
  #checkpoint: StoredHold | undefined
  /** After close(), settles once the checkpoint is stored or removed. */
  closed: Promise<void> | undefined
  #release: (() => void) | undefined
  #hasResumed = false

  constructor(config: ArchiveHoldConfig) {
    this.#config = config
  }

  /** Invariant: only a log that has claimed the archive has the checkpoint, so it proves that the log is no stranger. */
  get hasCheckpoint(): boolean {
    return this.#checkpoint !== undefined
  }

  /** Whether the archive never forgets erased entries. */
  get keepsErased(): boolean {
    const { retention } = this.#config.options
    return retention?.maxAgeMs === undefined || retention.refreshMs === undefined
  }

  /** Holds every entry until resume(). */
  start(): void {
    const { wal, flush, onHeld } = this.#config
    if (this.#findsCheckpoint()) this.#attachCheckpoint()
    this.#release = wal.log.retention?.hold({
      name: 'archive',
      kind: 'running-shipper',
      keepsErased: this.keepsErased,
      heldFrom: () => this.releasedIndex() + 1,
      neededFrom: () => this.#archivedIndex + 1,
      flush,
      onHeld,
    })
  }

  /** Must be called only after the archive is claimed. */
  storeCheckpoint(): Promise<void> | undefined {
    this.#attachCheckpoint()
    return this.#checkpoint?.takeOver()
  }

  /**
   * Called once the archive has been read. It can have more or less than the checkpoint says. What both have is released
   * at once, or a job that ends within the grace period would never apply retention. What only the archive has may have
   * been uploaded a moment ago.
   */
  resume(): void {
    const { wal, clock } = this.#config
    const shippedIndex = this.#config.shippedIndex()
    this.#hasResumed = true
    this.#addUpload(Math.min(this.#checkpoint?.index() ?? 0, shippedIndex), -Infinity)
    this.#addUpload(shippedIndex, clock.monotonic())
    this.#checkpoint?.moveTo(shippedIndex)
    wal.log.retention?.holdAdvanced()
  }

  noteUpload(index: number): void {
    this.#addUpload(index, this.#config.clock.monotonic())
    this.moveCheckpoint()
  }

  /** The checkpoint also observes the grace period, because one power loss can hit both this process and the store. */
  moveCheckpoint(): void {
    const checkpoint = this.#checkpoint
    checkpoint?.moveTo(Math.max(checkpoint.index(), this.releasedIndex()))
  }

  /** The last index that the log's retention may delete. */
  releasedIndex(): number {
    const upload = this.#expireUploads()
    return upload === undefined ? 0 : Math.min(upload.index, survivingIndex(upload, this.#config.wal.history.epochs))
  }

  /**
   * Idempotent. The checkpoint stays for the next shipper, unless the archive was never usable. It outlasts a fence too,
   * which may come from another shipper of the same log, and always leaves entries unshipped.
   */
  close(hasStarted: boolean): void {
    // The checkpoint takes over before the hold in memory is released.
    this.closed ??= this.#checkpoint?.close({ remove: this.#checkpoint.isNew && !hasStarted })
    this.#release?.()
    this.#release = undefined
  }

  /** Like the shipped index, but relies on the checkpoint until the archive has been read. */
  get #archivedIndex(): number {
    return this.#hasResumed ? this.#config.shippedIndex() : (this.#checkpoint?.index() ?? 0)
  }

  // A first shipWal() that has failed on a failing disk can leave a checkpoint that counts here. The next one can then start
  // before it has checked who owns the archive. flush() shows whether it has another owner.
  #findsCheckpoint(): boolean {
    const { wal, archive } = this.#config
    try {
      return wal.consumers.checkpointIndex(shipperName(archive), undefined) !== undefined
    } catch {
      return true // It is unusable, or this is a follower, to which nothing is attached.
    }
  }

  #attachCheckpoint(): void {
    const { wal, archive } = this.#config
    this.#checkpoint ??= wal.consumers.attachShipper(shipperName(archive), () => this.#archivedIndex)
  }

  #addUpload(index: number, at: number): void {
    this.#recentUploads.push({ at, index, counter: this.#config.wal.history.epochs.at(-1)!.counter })
    this.#expireUploads()
  }

  /** Returns the newest upload whose grace period has passed, and forgets older ones. */
  #expireUploads(): Upload | undefined {
    const { clock, options } = this.#config
    const uploads = this.#recentUploads
    const deadline = clock.monotonic() - (options.retentionGraceMs ?? 5000)
    while (uploads.length > 1 && uploads[1]!.at <= deadline) uploads.shift()
    return uploads.length > 0 && uploads[0]!.at <= deadline ? uploads[0] : undefined
  }
}
