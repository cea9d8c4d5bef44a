import { WalError } from '../../../common/errors.js'
import type { Clock } from '../../../util/clock.js'
import { type Archive, BLOCK_WIDTHS, DeleteDenied, hasEntries, type ObjectRef } from '../archive/archive.js'
import { compact } from '../archive/compaction.js'
import { unrepairedLosses } from '../archive/plan.js'
import { ignoreJump, planPrune, prune } from '../archive/prune.js'
import { iso } from '../archive/setbacks.js'
import { ignoreCold, reasonWithRemedy } from '../stores/store-client.js'
import type { Uploader } from './uploader.js'

export interface MaintenanceConfig {
  archive: Archive
  uploader: Uploader
  clock: Clock
  maxAgeMs: number | undefined
  /** Whether pruning has to meet the deadline for erased entries. */
  hasDeadline: boolean
  /** The archive's newest recorded time at startup, or 0. */
  resumedFrom: number
  objectMaxBytes: number
  /** The lowest index that can still be uploaded again. */
  localFirstIndex: () => number
  log: (level: 'warn' | 'error', fields: object, message: string) => void
  onRetained: (retained: { object: number; error: unknown }) => void
  onFenced: (error: WalError) => void
}

const [BLOCK_WIDTH] = BLOCK_WIDTHS
const HOUR_MS = 3_600_000

/** A shipper's background work: auditing, pruning and compaction. It never delays uploads. */
export class Maintenance {
  /**
   * See `Archive.oldestCopyTime()`. Advances only after a prune has deleted everything that it selected. Unknown while that
   * copy is in cold storage.
   */
  oldestCopyAt: number | undefined
  /** Why a run has failed since the last complete prune. */
  #failure: string | undefined
  readonly #config: MaintenanceConfig
  readonly #uploaded: ObjectRef[] = []
  /** Wall clock minus monotonic clock at startup and at each prune, back to the start of the retention window. */
  readonly #clockOffsets: { at: number; offset: number }[] = []
  #running: Promise<void> | undefined
  #prunedAt: number | undefined
  #nextBlockEnd: number
  /** Set after a failure until the next audit. Compacting without being able to delete would only add data. */
  #isCompactionPaused = false
  #loss: string | undefined

  constructor(config: MaintenanceConfig) {
    this.#config = config
    // The time since the last upload cannot be told from a forward clock step, so it counts as one.
    if (config.resumedFrom > 0) this.#recordClockOffset(config.resumedFrom)
    this.#recordClockOffset()
    this.#nextBlockEnd = Math.max(1, Math.ceil(config.archive.lastSequence / BLOCK_WIDTH) - 1) * BLOCK_WIDTH
  }

  get problems(): string[] {
    const { archive, uploader } = this.#config
    const { futureTime } = uploader.timeline
    const future =
      futureTime === undefined
        ? undefined
        : `The archive ${archive.name} has states recorded in the future (${iso(futureTime)}), so restores by time can fail and pruning is delayed. Check this host's clock. If it is right, wait for that time or ship to a new archive.`
    return [this.#loss, this.#failure, future].filter(problem => problem !== undefined)
  }

  uploaded(object: ObjectRef): void {
    this.#uploaded.push(object)
  }

  /** Starts whatever is due, unless a run is in progress. Never rejects. */
  run(): Promise<void> {
    this.#running ??= this.#run()
      .catch(error => this.#handleError(error))
      .finally(() => {
        this.#running = undefined
      })
    return this.#running
  }

  async #run(): Promise<void> {
    const { archive, uploader, clock, maxAgeMs = Infinity, hasDeadline, objectMaxBytes } = this.#config
    this.#addUploads()

    // The time since the last restore point counts as a clock step after a restart, and delays pruning. With a deadline,
    // an idle log therefore gets a point in every period. Both that delay and the period must fit in one hour.
    const periodMs = Math.min(HOUR_MS, maxAgeMs / 4) / (hasDeadline ? 2 : 1)
    if (clock.monotonic() - (this.#prunedAt ?? -Infinity) >= periodMs) {
      if (hasDeadline && this.#prunedAt !== undefined) uploader.requestPoint()
      await this.#auditAndPrune()
    }

    const limits = { maxBytes: objectMaxBytes, maxSpanMs: Math.min(24 * HOUR_MS, maxAgeMs / 4) }
    // The newest block stays uncompacted, so that readers with a lagging listing can find its objects by number.
    while (!this.#isCompactionPaused && this.#nextBlockEnd + BLOCK_WIDTH <= archive.lastSequence) {
      const blockEnd = this.#nextBlockEnd
      this.#nextBlockEnd += BLOCK_WIDTH
      await compact(archive, blockEnd, limits).catch(ignoreCold)
      this.#addUploads()
    }
  }

  #addUploads(): void {
    const { archive } = this.#config
    for (const object of this.#uploaded.splice(0)) if (object.first > archive.lastSequence) archive.add(object)
  }

  async #auditAndPrune(): Promise<void> {
    const { archive, uploader, clock, maxAgeMs, log } = this.#config
    // Taken before the audit checks the fence, so that a fenced shipper cannot advance the window afterward.
    const window = maxAgeMs === undefined ? undefined : { start: this.#windowStart(maxAgeMs), maxAgeMs }
    const isFirstRun = this.#prunedAt === undefined
    this.#prunedAt = clock.monotonic()

    // Startup has just done the equivalent of an audit.
    const segments = isFirstRun ? 0 : await uploader.audit()
    if (segments > 0) log('warn', { segments }, 'archived segments are missing or corrupt, uploading them again')

    try {
      const windowStart = window && (await ignoreJump(archive, window.start, window.maxAgeMs))
      const plan = await planPrune(archive, windowStart)
      await prune(archive, plan)
      if (!isFirstRun || plan.objects.length > 0) await this.findOldestCopy()
    } finally {
      await this.findLosses()
    }

    this.#failure = undefined
    this.#isCompactionPaused = false
  }

  /**
   * A forward clock step makes earlier restore points look older than they are. It therefore counts only after
   * `maxAgeMs`, when all of them have expired. Ignoring it for good would keep the later points too long.
   */
  #windowStart(maxAgeMs: number): number {
    this.#recordClockOffset()
    const offsets = this.#clockOffsets
    const start = offsets.at(-1)!.at - maxAgeMs
    while (offsets.length > 1 && offsets[1]!.at <= start) offsets.shift()
    return start + offsets.reduce((min, { offset }) => Math.min(min, offset), Infinity)
  }

  #recordClockOffset(now = this.#config.clock.now()): void {
    const at = this.#config.clock.monotonic()
    this.#clockOffsets.push({ at, offset: now - at })
  }

  async findOldestCopy(): Promise<void> {
    const { archive, clock } = this.#config
    const find = async () => (await archive.oldestCopyTime()) ?? clock.now()
    this.oldestCopyAt = await archive.withRetry(find).catch(ignoreCold)
  }

  /** Records the entries that the archive has lost and the log cannot upload again. */
  async findLosses(): Promise<void> {
    const { archive, localFirstIndex, log } = this.#config
    const losses = await archive.withRetry(() => unrepairedLosses(archive))
    const [first, ...more] = losses
      .map(loss => ({ ...loss, lastIndex: Math.min(loss.lastIndex, localFirstIndex() - 1) }))
      .filter(loss => hasEntries(loss))
    const others = more.length > 0 ? ` ${more.length} more ranges are affected.` : ''
    const loss =
      first &&
      `${archive.describe(first.hole, first)}${others} The log no longer has them. Check for bucket lifecycle rules.`
    if (first !== undefined && loss !== this.#loss)
      log(
        'error',
        { object: first.hole.name, firstIndex: first.firstIndex, lastIndex: first.lastIndex },
        'archived entries are lost',
      )
    this.#loss = loss
  }

  #handleError(error: unknown): void {
    const { archive, maxAgeMs, log, onRetained, onFenced } = this.#config
    if (error instanceof WalError && error.code === 'WAL_FENCED') {
      onFenced(error)
      return
    }
    this.#isCompactionPaused = true
    log('warn', { error }, 'archive maintenance failed')
    const denied = error instanceof DeleteDenied
    if (denied) onRetained({ object: error.sequence, error: error.cause })
    // Write-only credentials are a valid setup as long as no retention is configured.
    if (denied && maxAgeMs === undefined) return
    this.#failure = `Cannot prune or compact the archive ${archive.name}: ${reasonWithRemedy(error)}`
  }
}
